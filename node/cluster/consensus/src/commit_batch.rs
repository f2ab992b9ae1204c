//! Limits how many commits a leader withholds from a follower that serves no reads.
//!
//! The follower still syncs each entry at once. It applies them later, in one transaction.

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use crate::raft_types::Types;

/// These bound what a follower has left to apply when it is elected.
const MAX_ENTRIES: usize = 8;
const MAX_BYTES: usize = 16 << 10;

/// The entries that were sent to one follower since a message last carried the commit.
#[derive(Default)]
pub(crate) struct CommitBatch {
    entries: usize,
    bytes: usize,
}

impl CommitBatch {
    /// Removes the commit from `request`, unless the batch ends with it.
    pub(crate) fn add(&mut self, request: &mut AppendEntriesRequest<Types>) {
        for entry in &request.entries {
            self.entries += 1;
            self.bytes += match &entry.payload {
                EntryPayload::Normal(payload) => payload.0.len(),
                EntryPayload::Blank | EntryPayload::Membership(_) => MAX_BYTES,
            };
        }
        // No announcement follows entries that are already committed.
        let is_uncommitted = request.entries.last().map(|it| it.log_id) > request.leader_commit;
        if is_uncommitted && self.entries < MAX_ENTRIES && self.bytes < MAX_BYTES {
            request.leader_commit = None;
        } else {
            *self = Self::default();
        }
    }
}
