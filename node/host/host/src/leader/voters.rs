//! One step of a change of the control group's voters.

use std::collections::BTreeSet;
use std::time::Duration;

use rung_consensus::{ChangeError, Group};
use rung_proto::NodeId;
use rung_transport::CallError;
use tokio::time::timeout;

use crate::cluster::control::Control;
use crate::cluster::protocol::ControlGroupRequest;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("this voter has no cluster key")]
    NoKey,
    #[error(transparent)]
    Unreachable(#[from] CallError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("adding the voter timed out")]
    Timeout,
}

/// New voters join as learners and catch up, then the set changes, then former voters leave.
#[tracing::instrument(skip_all)]
pub(super) async fn change(control: Control, group: Group, voters: BTreeSet<NodeId>) {
    let status = group.status().borrow().clone();
    let state = control.state();
    let names = |nodes: &BTreeSet<NodeId>| {
        nodes.iter().map(|node| state.node_name(*node)).collect::<Vec<_>>().join(" ")
    };
    let (from, to) = (names(&status.voters), names(&voters));
    tracing::info!(from, to, "changing the control voters");
    for &node in voters.difference(&status.voters) {
        if let Err(why) = join(&control, &group, node, status.learners.contains(&node)).await {
            tracing::warn!(node = state.node_name(node), %why, "a new control voter is not ready");
            return;
        }
    }
    match group.change_voters(&voters, CHANGE_TIMEOUT).await {
        Ok(()) => {}
        Err(error @ (ChangeError::NotLeader { .. } | ChangeError::InProgress(_))) => {
            return tracing::debug!(%error, "the control voters were not changed");
        }
        Err(error) => return tracing::warn!(%error, "the control voters were not changed"),
    }
    for &node in status.voters.difference(&voters) {
        if let Err(error) = control.tell_member(node, &ControlGroupRequest::Leave).await {
            // It finds out when it is back; see `tasks::control_replica`.
            tracing::debug!(%node, %error, "a former voter was not notified");
        }
    }
}

async fn join(
    control: &Control,
    group: &Group,
    node: NodeId,
    is_learner: bool,
) -> Result<(), JoinError> {
    let key = control.cluster_key().ok_or(JoinError::NoKey)?;
    let open = ControlGroupRequest::Open { cluster_key: key.as_bytes().to_vec() };
    control.tell_member(node, &open).await?;
    if !is_learner {
        let added = timeout(CHANGE_TIMEOUT, group.add_learner(node, CHANGE_TIMEOUT)).await;
        added.map_err(|_| JoinError::Timeout)??;
    }
    Ok(group.wait_until_caught_up(node, CATCH_UP_TIMEOUT).await?)
}
