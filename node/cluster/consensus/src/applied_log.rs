//! Reading what is applied here again from the log, for as long as the log has it.

use std::io;

use openraft::EntryPayload;

use crate::entry;
use crate::group::Group;
use crate::state_machine::Committed;
use crate::status::Position;

const SEARCH_BYTES: usize = 1 << 20;

/// A piece of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AppliedLog {
    /// What was proposed, in the order of the log; what belongs to the protocol is left
    /// out. It may be empty.
    Entries {
        /// The entries.
        entries: Vec<Committed>,
        /// Where to go on.
        next: u64,
    },
    /// The log begins later than what was asked for.
    Purged,
}

impl Group {
    /// Commits a follower's log up to the first entry of `term` whose payload `is_committed`
    /// accepts. The caller must have the leader's word for that. It delays an election as a
    /// heartbeat does, and does nothing once this node has left that term.
    ///
    /// # Errors
    /// The log cannot be read.
    pub async fn commit_acknowledged(
        &self,
        term: u64,
        is_committed: impl Fn(&[u8]) -> bool,
    ) -> io::Result<()> {
        let log = &self.0.log;
        let ballot = log.ballot().filter(|it| it.term == term && it.node != self.0.node);
        let Some((ballot, last)) = ballot.zip(log.last()) else { return Ok(()) };
        let mut next = log.committed().map(|committed| committed.index + 1);
        while let Some(from) = next.take() {
            for one in log.read(from, last.index + 1, SEARCH_BYTES).await? {
                let index = one.log_id.index;
                if let EntryPayload::Normal(payload) = &one.payload
                    && one.log_id.leader_id.term == term
                    && is_committed(&entry::proposed(payload))
                {
                    self.learn_commit(ballot.node, Position { term, index }).await;
                    return Ok(());
                }
                next = Some(index + 1);
            }
        }
        Ok(())
    }

    /// The entries that are applied on this node, from an index of the log on: about
    /// so many bytes of them, one entry at least.
    ///
    /// # Errors
    /// The log cannot be read.
    pub async fn read_applied(&self, from: u64, max_bytes: usize) -> io::Result<AppliedLog> {
        let applied = self.status().borrow().applied;
        let Some(end) = applied.map(|applied| applied.index + 1).filter(|end| from < *end) else {
            return Ok(AppliedLog::Entries { entries: Vec::new(), next: from });
        };
        let read = self.0.log.read(from, end, max_bytes).await?;
        if read.first().is_none_or(|first| first.log_id.index != from) {
            return Ok(AppliedLog::Purged);
        }
        let next = read.last().map_or(from, |last| last.log_id.index + 1);
        let entries = read.into_iter().filter_map(|one| match one.payload {
            EntryPayload::Normal(payload) => Some(Committed {
                index: one.log_id.index,
                term: one.log_id.leader_id.term,
                payload: entry::proposed(&payload),
            }),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        Ok(AppliedLog::Entries { entries: entries.collect(), next })
    }
}
