//! A job, and its place in the order of all jobs.

use serde::{Deserialize, Serialize};

use crate::link::Message;

/// A message in a queue.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub message: Message,
    /// When it came, in milliseconds since 1970.
    pub at: i64,
    /// When it is over.
    pub expires: Option<i64>,
    /// How often it came back.
    pub returns: u32,
    /// It was published again, and may be in the queue twice.
    pub repeated: bool,
    /// What tells duplicates.
    pub key: Option<String>,
}

impl Job {
    /// The memory that it takes, in pieces of a kilobyte.
    pub fn cost(&self) -> usize {
        self.sizes().cost()
    }

    pub fn sizes(&self) -> Sizes {
        Sizes { total: self.size(), body: self.message.body.len() }
    }

    /// In bytes, as queues count it.
    pub fn size(&self) -> usize {
        self.message.body.len() + self.message.properties.len()
    }
}

/// The size of a job in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sizes {
    /// Body and properties.
    pub total: usize,
    /// The part that counts toward `x-max-length-bytes`.
    pub body: usize,
}

impl Sizes {
    /// See [`Job::cost`].
    pub fn cost(self) -> usize {
        1 + self.total / 1_024
    }
}

const SEQUENCE_BITS: u32 = 44;
/// Stored queues from 1 to this number have positive places, with 8 bits for the priority.
pub(crate) const LAST_WIDE_QUEUE: u32 = (1 << (63 - SEQUENCE_BITS - 8)) - 1;
/// The queues after those have negative places, with 4 bits for the priority (format 8).
pub(crate) const LAST_STORED_QUEUE: u32 = LAST_WIDE_QUEUE + (1 << (63 - SEQUENCE_BITS - 4)) - 1;
/// The highest priority that fits into a negative place.
pub(crate) const MAX_NARROW_PRIORITY: u8 = 15;

/// The place of a job: its queue first, then its priority, then when it came. So the jobs of
/// a queue lie together in the order in which they are delivered, and the place is the key
/// that SQLite finds fastest.
pub(crate) fn place(queue: u32, priority: u8, sequence: u64) -> i64 {
    let prefix = if queue <= LAST_WIDE_QUEUE {
        u64::from(queue) << 8 | u64::from(u8::MAX - priority)
    } else {
        let rank = MAX_NARROW_PRIORITY.saturating_sub(priority);
        1 << (63 - SEQUENCE_BITS) | u64::from(queue - LAST_WIDE_QUEUE) << 4 | u64::from(rank)
    };
    (prefix << SEQUENCE_BITS | sequence).cast_signed()
}

/// The first and the last place in a queue.
pub(crate) fn places(queue: u32) -> (i64, i64) {
    (place(queue, u8::MAX, 0), place(queue, 0, (1 << SEQUENCE_BITS) - 1))
}

/// The queue that a place is in.
pub(crate) fn queue_of(place: i64) -> u32 {
    let prefix = ((place & i64::MAX) >> SEQUENCE_BITS) as u32;
    if place < 0 { LAST_WIDE_QUEUE + (prefix >> 4) } else { prefix >> 8 }
}

/// The priority of the job at a place.
pub(crate) fn priority_of(place: i64) -> u8 {
    let max = if place < 0 { MAX_NARROW_PRIORITY } else { u8::MAX };
    max - ((place >> SEQUENCE_BITS) as u8 & max)
}

/// Rises with every job of the store.
pub(crate) fn sequence_of(place: i64) -> u64 {
    place.cast_unsigned() & ((1 << SEQUENCE_BITS) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_order_a_queue_by_priority_and_then_by_time() {
        for queue in [1, 7, 1_024, LAST_WIDE_QUEUE, LAST_WIDE_QUEUE + 1, LAST_STORED_QUEUE] {
            let (first, last) = places(queue);
            let ordered =
                [first, place(queue, 9, 500), place(queue, 9, 501), place(queue, 0, 2), last];
            assert!(ordered.is_sorted(), "{queue}");
            assert!(ordered.iter().all(|place| queue_of(*place) == queue));
            assert_eq!((sequence_of(ordered[2]), priority_of(ordered[2])), (501, 9));
        }
    }

    #[test]
    fn stored_places_keep_their_meaning() {
        assert_eq!(place(2_047, 3, 77), 2_047 << 52 | 252 << 44 | 77);
        assert_eq!(place(2_048, 3, 77), i64::MIN | 1 << 48 | 12 << 44 | 77);
    }
}
