//! What autoscaling needs to know of a queue beyond its length: which workers consume it, and
//! which jobs are not due yet.

use std::collections::{BTreeSet, HashMap};

use rung_proto::InstanceId;

use crate::job::Job;

/// How a header `eta` with a string value begins in encoded properties. Celery delivers a job
/// with a countdown at once, and the worker holds it until this time.
const ETA_HEADER: &[u8] = b"\x03etaS";
/// Maximum number of polling instances that are remembered for one queue.
const MAX_POLLERS: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// The due times of delivered jobs that have one, by place.
    due: HashMap<i64, i64>,
    /// The newest instances that have used `basic.get`.
    pub pollers: BTreeSet<InstanceId>,
}

impl Demand {
    /// A consumer now holds the job at `place`.
    pub fn delivered(&mut self, place: i64, job: &Job) {
        if let Some(due) = due_ms(&job.message.properties) {
            self.due.insert(place, due);
        }
    }

    /// The job at `place` is ready again, or gone.
    pub fn released(&mut self, place: i64) {
        self.due.remove(&place);
    }

    pub fn polled_by(&mut self, instance: Option<InstanceId>) {
        self.pollers.extend(instance);
        if self.pollers.len() > MAX_POLLERS {
            self.pollers.pop_first();
        }
    }

    /// Counts the delivered jobs that are due after `now`.
    pub fn scheduled(&self, now: i64) -> u64 {
        self.due.values().filter(|due| **due > now).count() as u64
    }
}

/// Reads the `eta` header, in milliseconds since 1970.
///
/// It searches the bytes, because decoding all headers would slow every delivery down. A false
/// match only affects the number of workers.
pub(crate) fn due_ms(properties: &[u8]) -> Option<i64> {
    let at = properties.windows(ETA_HEADER.len()).position(|bytes| bytes == ETA_HEADER)?;
    let (length, rest) = properties[at + ETA_HEADER.len()..].split_first_chunk()?;
    let value = rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    Some(unix_seconds(std::str::from_utf8(value).ok()?)? * 1_000)
}

/// Reads an RFC 3339 time, without its fraction of a second.
fn unix_seconds(text: &str) -> Option<i64> {
    text.parse().ok().map(jiff::Timestamp::as_second)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header(length: u32, value: &[u8]) -> Vec<u8> {
        [b"\x20\0", ETA_HEADER, &length.to_be_bytes(), value].concat()
    }

    #[test]
    fn a_due_time_is_read_with_its_offset() {
        let value = b"1970-01-01T02:00:01.250000+02:00";
        assert_eq!(due_ms(&header(32, value)), Some(1_000));
        assert_eq!(unix_seconds("2024-02-29T23:59:59Z"), Some(1_709_251_199));
        assert_eq!(unix_seconds("2100-03-01T00:00:00-05:30"), Some(4_107_562_200));
        assert_eq!(due_ms(&header(33, value)), None);
        assert_eq!(due_ms(&header(19, value)), None, "a time without an offset is ambiguous");
    }

    proptest! {
        #[test]
        fn no_numbers_overflow(
            text in "[0-9]{1,5}(-[0-9]{1,5}){2}T[0-9]{1,5}(:[0-9]{1,5}){2}[Z+-][0-9]{1,5}:[0-9é]{1,5}",
        ) {
            let due = due_ms(&header(text.len() as u32, text.as_bytes()));
            prop_assert_eq!(due.map(|ms| ms / 1_000), unix_seconds(&text));
        }

        #[test]
        fn a_value_that_is_no_time_is_ignored(
            length in prop_oneof![0..20_u32, any::<u32>()],
            value in prop::collection::vec(any::<u8>(), 0..20),
            cut in 0..40_usize,
        ) {
            let bytes = header(length, &value);
            prop_assert_eq!(due_ms(&bytes[..cut.min(bytes.len())]), None);
        }
    }
}
