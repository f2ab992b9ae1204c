//! Bounds the memory of committed entries that wait for the state machine.
//!
//! openraft reads a whole range before it applies the first entry, and about 1,000 entries ahead,
//! whatever their size. On a replica that catches up, that could be gigabytes. Beyond a limit,
//! large payloads are therefore dropped after reading, and read again when they are applied.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use openraft::EntryPayload;

use crate::log::GroupLog;
use crate::raft_types::{Payload, RaftEntry};

const MAX_PREFETCH_BYTES: usize = 8 << 20;
/// Smaller payloads are not worth a second read.
const MIN_DROPPED_BYTES: usize = 4 << 10;

/// The bytes of large payloads that have been read and not yet applied.
#[derive(Default)]
pub(crate) struct Prefetch(AtomicUsize);

impl Prefetch {
    /// Empties the payload if it exceeds the limit. A real one has at least the byte of its kind.
    pub(crate) fn admit(&self, mut entry: RaftEntry) -> RaftEntry {
        if let EntryPayload::Normal(payload) = &mut entry.payload
            && payload.0.len() >= MIN_DROPPED_BYTES
        {
            let add = |bytes| Some(bytes + payload.0.len()).filter(|it| *it <= MAX_PREFETCH_BYTES);
            if self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
                *payload = Payload::default();
            }
        }
        entry
    }

    /// Returns the complete payload of the admitted entry at `index`.
    pub(crate) async fn take(
        &self,
        log: &GroupLog,
        index: u64,
        payload: Payload,
    ) -> io::Result<Payload> {
        let size = payload.0.len();
        if size >= MIN_DROPPED_BYTES {
            self.0.update(Ordering::Relaxed, Ordering::Relaxed, |it| it.saturating_sub(size));
        }
        if size > 0 {
            return Ok(payload);
        }
        match Box::pin(log.read(index, index + 1, 1)).await?.pop().map(|entry| entry.payload) {
            Some(EntryPayload::Normal(payload)) => Ok(payload),
            _ => Err(io::Error::other(format!(
                "the committed entry {index} is no longer in the log"
            ))),
        }
    }
}
