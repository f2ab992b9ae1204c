//! Keeps a replica that returns with a lost history from deposing the leader of the live one.
//!
//! After an unnoticed revert, the lost history may have the higher term, and Raft would prefer it.
//! No quorum confirms a leader once another one was elected in the same or a later term, unless a
//! voter has forgotten that election. Such a confirmation therefore proves the revert, and also
//! shows which history is live.

use std::sync::atomic::Ordering;

use rung_proto::NodeId;
use tokio::time::Instant;

use crate::error::Refusal;
use crate::group::Group;
use crate::message::{Answer, Ballot, Request};
use crate::read::{Proof, Read};
use crate::reversion::Divergence;
use crate::status::Position;

impl Group {
    /// Checks the leader that sends `ballot` and `commit` against the leaders known here.
    ///
    /// # Errors
    /// When one of the two belongs to a lost history. If it is this replica, the group has stopped.
    pub(crate) async fn defend_live_history(
        &self,
        ballot: Ballot,
        commit: Option<Position>,
    ) -> Result<(), Refusal> {
        let Some(vote) = self.0.log.ballot().filter(|it| *it != ballot) else { return Ok(()) };
        if let Some(last) = self.0.log.last().filter(|it| it.term > ballot.term) {
            // A stale leader is checked only once, so that it soon receives the higher term.
            if self.0.stale_term.load(Ordering::Relaxed) != ballot.term
                && !self.has_live_leader(vote).await
                && self.is_confirmed(ballot).await
            {
                let committed = self.0.log.committed().unwrap_or(last);
                self.0.divergence.lock().get_or_insert(Divergence { committed, fork: None });
                return Err(self.stop_as_diverged().await);
            }
            self.0.stale_term.store(ballot.term, Ordering::Relaxed);
            return Ok(());
        }
        // A successor's first message has no commit of its own term, so handovers do not wait.
        let is_rival = vote.node != ballot.node
            && vote.term <= ballot.term
            && commit.is_some_and(|it| it.term == ballot.term)
            && self.is_voter(ballot.node);
        if is_rival && self.has_live_leader(vote).await {
            return Err(Refusal::LostHistory);
        }
        Ok(())
    }

    /// A replica whose membership lacks the sender may be the reverted one, and its own quorum.
    fn is_voter(&self, node: NodeId) -> bool {
        self.0.status.borrow().voters.contains(&node)
    }

    async fn has_live_leader(&self, vote: Ballot) -> bool {
        let is_recent = |at: Instant| at.elapsed() < self.0.config.election_max();
        let is_in_contact = vote.node == self.0.node
            || self.0.heard.lock().is_some_and(is_recent)
            || self.vote_refusal().is_some();
        vote.granted && is_in_contact && self.is_confirmed(vote).await
    }

    /// Whether a quorum confirms `leader` in its term now.
    async fn is_confirmed(&self, leader: Ballot) -> bool {
        let deadline = self.0.config.election_max() + rung_sched::allowance();
        if leader.node == self.0.node {
            let (read, until) = (Read::new(Proof::Quorum, None), Instant::now() + deadline);
            return self.confirmed_commit(read, until).await.is_ok_and(|it| it.term == leader.term);
        }
        let deadline_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
        let call = |request| self.0.peers.call(leader.node, request, &[], deadline);
        // Only the first needs a quorum, and only the second returns the term.
        let term =
            Request::LastCommit { deadline_ms, term: None, leased: false, wants_grant: false };
        matches!(call(Request::ReadIndex { deadline_ms }).await, Ok(Answer::ReadAt(_)))
            && matches!(call(term).await, Ok(Answer::LastCommit(it)) if it.term == leader.term)
    }
}
