//! Changes the voters through a joint membership.
//!
//! openraft's own change skips the joint membership when one voter is added or removed. That is
//! safe only if every leader commits an entry of its term before it changes the membership, which
//! nodes of older releases do not.

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::EmptyNode;
use openraft::raft::Precondition;
use openraft::{EntryPayload, ServerState};

use crate::error::ChangeError;
use crate::group::{Group, known_leader};
use crate::raft_types::RaftMembership;

/// The membership that follows `current` on the way to `goal`. Former voters leave the group.
fn next_step(current: &RaftMembership, goal: &BTreeSet<u64>) -> Result<RaftMembership, String> {
    let sets = current.get_joint_config();
    let kept = sets.last().filter(|_| !sets.contains(goal));
    let next: Vec<_> = kept.into_iter().chain([goal]).cloned().collect();
    let votes = |sets: &[BTreeSet<u64>], id: &u64| sets.iter().any(|set| set.contains(id));
    let nodes: BTreeMap<_, _> = current
        .nodes()
        .filter(|(id, _)| votes(&next, id) || !votes(sets, id))
        .map(|(id, _)| (*id, EmptyNode {}))
        .collect();
    RaftMembership::new(next, nodes).map_err(|error| error.to_string())
}

impl Group {
    pub(crate) async fn change_jointly(&self, goal: &BTreeSet<u64>) -> Result<(), ChangeError> {
        let raft = &self.0.raft;
        let reported = self.0.metrics.borrow_watched().membership_config.clone();
        let (mut at, mut current) = (*reported.log_id(), reported.membership().clone());
        // The metrics can lag behind, so the first step gets a second attempt.
        let mut may_be_stale = true;
        loop {
            match next_step(&current, goal) {
                Ok(next) => {
                    let unchanged =
                        Precondition::LastMembershipLogId { last_membership_log_id: at };
                    match raft
                        .append_membership(next.clone(), EntryPayload::Blank, [unchanged])
                        .await
                    {
                        Ok(joint) if next.get_joint_config().len() > 1 => {
                            (at, current, may_be_stale) = (Some(joint.log_id), next, false);
                            continue;
                        }
                        Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_)))
                            if may_be_stale => {}
                        result => return self.changed(Ok(result)),
                    }
                }
                Err(_) if may_be_stale => {}
                Err(why) => return Err(self.invalid_change(why)),
            }
            let latest = raft.with_raft_state(|state| state.membership_state.effective().clone());
            let latest = latest.await.map_err(|fatal| ChangeError::Stopped(fatal.to_string()))?;
            (at, current, may_be_stale) = (*latest.log_id(), latest.membership().clone(), false);
        }
    }

    /// Only the leader's membership is current enough to reject a change.
    fn invalid_change(&self, why: String) -> ChangeError {
        let metrics = self.0.metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            ChangeError::NotLeader { leader: known_leader(metrics.current_leader) }
        } else if metrics.membership_config != metrics.committed_membership_config {
            ChangeError::InProgress("the previous membership is not committed yet".to_owned())
        } else {
            ChangeError::Invalid(why)
        }
    }
}
