//! Disks that lose acknowledged writes, as after a revert to a snapshot.
//!
//! A node that learns of its loss abstains until it has caught up; see [`crate::returning`]. If no
//! reachable peer could report the loss, a leader may be elected that lacks committed entries. A
//! replica that has them stops instead of following, so that its owner can save them.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use rung_proto::NodeId;

use crate::error::{ReadError, Refusal};
use crate::group::Group;
use crate::message::{Answer, Ballot, Request};
use crate::raft_types::{RaftEntry, position};
use crate::status::Position;

/// Whether a peer has confirmed that this node has everything that the peer remembers of it.
pub(crate) type IsVerifiedBy = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

/// This replica has committed entries that its leader lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// The last entry that this replica knows to be committed.
    pub committed: Position,
    /// The index of the last entry in both logs, if it is known.
    pub fork: Option<u64>,
}

/// Whether no log can contain both entries. Terms never decrease along a log.
fn exclude_each_other(one: Position, other: Position) -> bool {
    let (older, newer) = (one.min(other), one.max(other));
    older.term < newer.term && older.index >= newer.index
}

impl Group {
    /// Whether this replica stays out of elections until it has caught up.
    pub fn abstains(&self) -> bool {
        self.0.returning.is_true()
    }

    /// Present once the leader's log has contradicted this replica's commits. The group then stops.
    pub fn divergence(&self) -> Option<Divergence> {
        *self.0.divergence.lock()
    }

    /// Whether this is the intact one of two voters. Nothing can be committed without it, not even
    /// another membership, so an abstaining replica may elect it.
    pub(crate) fn has_every_commit(&self) -> bool {
        let membership = self.0.raft.metrics().borrow_watched().membership_config.clone();
        let [voters] = &membership.membership().get_joint_config()[..] else { return false };
        !self.abstains() && voters.len() == 2 && voters.contains(&self.0.node.0)
    }

    pub(crate) async fn candidate_has_every_commit(&self, candidate: NodeId) -> bool {
        let deadline = self.0.config.election_max();
        let answer = self.0.peers.call(candidate, Request::HasEveryCommit, &[], deadline);
        matches!(answer.await, Ok(Answer::Complete(true)))
    }

    pub(crate) fn abstain_until_current(&self) {
        self.0.returning.set(true);
        self.0.raft.runtime_config().elect(false);
        self.0.sleep.revoke_lease();
        let group = self.clone();
        tokio::spawn(async move {
            let (pause, deadline) = group.0.config.election;
            loop {
                match group.read_barrier(deadline * 4).await {
                    Ok(_) if group.0.log.has_returned().await.is_ok() => break,
                    Err(ReadError::Stopped(_)) => return,
                    _ => tokio::time::sleep(pause).await,
                }
            }
            group.0.returning.set(false);
        });
    }

    /// Sends a heartbeat to `node` if it abstains during a leadership transfer, when openraft sends
    /// none. Its barrier needs one, and the election that ends the transfer may need its vote.
    pub(crate) async fn confirm_abstainer(&self, node: NodeId) {
        let is_transferring = |it: &Ballot| {
            it.granted && it.node == self.0.node && self.0.sleep.is_transferring(it.term)
        };
        let Some(ballot) = self.0.log.ballot().filter(is_transferring) else {
            return;
        };
        let call = |request| self.0.peers.call(node, request, &[], self.0.config.election_max());
        // Heartbeats would keep any other replica from campaigning.
        if let Ok(Answer::Complete(false)) = call(Request::IsComplete { deadline_ms: 0 }).await {
            let commit = self.0.log.committed().filter(|it| it.term == ballot.term);
            // The replica retries its barrier.
            let _ = call(Request::Append { ballot, previous: None, commit, entries: 0 }).await;
        }
    }

    /// Whether a leader's `previous` entry contradicts a commit. Such a request is answered with a
    /// conflict, so that the leader searches for the fork. openraft would assume a match.
    ///
    /// # Errors
    /// When the fork was found and the group has stopped.
    pub(crate) async fn contradicts_commits(
        &self,
        ballot: &Ballot,
        previous: Option<Position>,
        entries: &[RaftEntry],
    ) -> Result<bool, Refusal> {
        // In this order: the vote must not be older than the commit.
        let (committed, vote) = (self.0.log.committed(), self.0.log.ballot());
        let Some((committed, vote)) = committed.zip(vote).filter(|it| it.1.term <= ballot.term)
        else {
            return Ok(false);
        };
        let positions =
            || previous.into_iter().chain(entries.iter().map(|it| position(&it.log_id)));
        let contradicts = |at: &Position| exclude_each_other(*at, committed);
        let has_two_leaders = vote.granted && vote.term == ballot.term && vote.node != ballot.node;
        if !has_two_leaders && !positions().any(|at| contradicts(&at)) {
            return Ok(false);
        }
        let common = positions().take_while(|at| !contradicts(at)).last();
        let fork = common.filter(|at| at.term == committed.term && !has_two_leaders);
        let divergence = Divergence { committed, fork: fork.map(|at| at.index) };
        let known = || self.0.divergence.lock();
        known().take_if(|it| it.fork.is_none());
        known().get_or_insert(divergence);
        if previous.is_some_and(|at| contradicts(&at)) {
            return Ok(true);
        }
        Err(self.stop_as_diverged().await)
    }

    pub(crate) async fn stop_as_diverged(&self) -> Refusal {
        let why = "it has committed entries that its leader lacks";
        tracing::error!(group = self.0.config.name, why, "stopping a replica");
        // A panic has stopped it too.
        let _ = self.0.raft.shutdown().await;
        Refusal::Stopped(why.to_owned())
    }
}
