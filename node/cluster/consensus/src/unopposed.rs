//! Linearizable reads on a leader that is part of every quorum, as in a group of two voters.
//!
//! Once the leader has committed an entry of its term, the log of its first successor contains the
//! leader's committed membership, followed at most by its uncommitted one. If both need the
//! leader's vote, it has no successor until it votes for one, also during a leadership transfer.
//! The check runs inside the Raft core, because the published status can lag behind a vote.

use std::time::Duration;

use openraft::{RaftState, ServerState};
use rung_proto::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::error::ReadError;
use crate::group::Group;
use crate::raft_types::Types;

impl Group {
    /// Like [`Group::read_barrier`], but a leader that cannot be replaced without its own vote
    /// contacts no other voter. Success therefore does not prove that a quorum is reachable.
    ///
    /// # Errors
    /// As [`Group::read_barrier`].
    pub async fn freshness_barrier(&self, deadline: Duration) -> Result<u64, ReadError> {
        let (until, me) = (Instant::now() + deadline, self.0.node);
        let may_apply = {
            let status = self.0.status.borrow();
            status.is_leader() && (status.voters.len() == 2 || status.changing)
        };
        if may_apply {
            let check = self.0.raft.with_raft_state(move |state| read_index(me, state));
            if let Ok(Ok(Some(index))) = timeout_at(until, check).await {
                return self.wait_until_applied(index, until).await.map(|()| index);
            }
        }
        self.read_barrier(until.saturating_duration_since(Instant::now())).await
    }
}

/// The commit index, if no other node can have committed anything later.
fn read_index(me: NodeId, state: &RaftState<Types>) -> Option<u64> {
    let committed = state.cluster_committed().max(state.local_committed())?;
    let is_established = state.server_state == ServerState::Leader
        && committed.leader_id.term == state.vote_ref().leader_id.term;
    let memberships = [state.membership_state.committed(), state.membership_state.effective()];
    let is_in_every_quorum = memberships.iter().all(|stored| {
        let mut sets = stored.membership().get_joint_config().iter();
        sets.any(|voters| voters.len() <= 2 && voters.contains(&me.0))
    });
    (is_established && is_in_every_quorum).then_some(committed.index)
}
