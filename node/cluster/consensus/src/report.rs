//! What the protocol reports of a group, as the group's users see it.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::{Raft, RaftMetrics, ServerState};
use rung_proto::NodeId;
use tokio::sync::{Notify, watch};

use crate::contacts::Contacts;
use crate::group::known_leader;
use crate::raft_types::{Types, position};
use crate::replica::Replica;
use crate::returning::Return;
use crate::sleep::Sleep;
use crate::status::{GroupRole, GroupStatus, Leadership};

/// Allocates only if the set changes.
fn assign<I: Iterator<Item = NodeId>>(set: &mut BTreeSet<NodeId>, ids: impl Fn() -> I) {
    if !set.iter().copied().eq(ids()) {
        *set = ids().collect();
    }
}

/// What the protocol reports, as our users see it.
pub(crate) fn status_of(metrics: &RaftMetrics<Types>, contacts: &Contacts) -> GroupStatus {
    let mut status = GroupStatus::default();
    update(&mut status, metrics, contacts);
    status
}

/// Overwrites every field, and reuses the collections: a commit changes only indexes.
fn update(status: &mut GroupStatus, metrics: &RaftMetrics<Types>, contacts: &Contacts) {
    let membership = metrics.membership_config.membership();
    let (mut voters, mut learners) = (take(&mut status.voters), take(&mut status.learners));
    let is_voter = |id: &NodeId| membership.get_joint_config().iter().any(|it| it.contains(&id.0));
    assign(&mut voters, || membership.nodes().map(|(id, _)| NodeId(*id)).filter(is_voter));
    assign(&mut learners, || {
        membership.nodes().map(|(id, _)| NodeId(*id)).filter(|id| !is_voter(id))
    });
    let mut matched = take(&mut status.matched);
    matched.retain(|id, _| metrics.replication.as_ref().is_some_and(|it| it.contains_key(&id.0)));
    let replication = metrics.replication.iter().flatten();
    matched.extend(replication.map(|(id, at)| (NodeId(*id), at.as_ref().map(|it| it.index))));
    let role = match (&metrics.running_state, metrics.state) {
        (Err(fatal), _) => GroupRole::Stopped(fatal.to_string()),
        (Ok(()), ServerState::Leader) => GroupRole::Leader,
        (Ok(()), ServerState::Candidate) => GroupRole::Candidate,
        (Ok(()), ServerState::Follower) => GroupRole::Follower,
        (Ok(()), ServerState::Learner) => GroupRole::Learner,
        (Ok(()), ServerState::Shutdown) => GroupRole::Stopped("it was closed".to_owned()),
    };
    *status = GroupStatus {
        role,
        term: metrics.current_term,
        leader: known_leader(metrics.current_leader),
        learners,
        voters,
        changing: is_changing(metrics),
        last: metrics.last_log_index,
        committed: metrics.local_committed.as_ref().map(position),
        applied: metrics.last_applied.as_ref().map(position),
        snapshot: metrics.snapshot.as_ref().map(position),
        purged: metrics.purged.as_ref().map(position),
        matched,
        quorum_acknowledged: contacts.quorum_time(metrics),
    };
}

/// Whether the membership is joint or uncommitted.
pub(crate) fn is_changing(metrics: &RaftMetrics<Types>) -> bool {
    metrics.membership_config.membership().get_joint_config().len() > 1
        || metrics.membership_config != metrics.committed_membership_config
}

/// Waits until this node leads. Returns false when the group has stopped.
pub(crate) async fn until_leader(leadership: &mut watch::Receiver<Leadership>) -> bool {
    let matters = |it: &Leadership| matches!(it.role, GroupRole::Leader | GroupRole::Stopped(_));
    leadership.wait_for(matters).await.is_ok_and(|it| it.role == GroupRole::Leader)
}

/// Has a leader tell its followers that it lives, until the group ends.
pub(crate) async fn keep_beating(
    raft: Raft<Types, Replica>,
    mut leadership: watch::Receiver<Leadership>,
    sleep: Sleep,
    every: Duration,
) {
    while until_leader(&mut leadership).await {
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
        rung_sched::sleep_until(rung_sched::tick_within(every)).await;
        sleep.until_awake().await;
    }
}

/// Translates the protocol's reports, asks for snapshots and sees the replica
/// return, until the group ends.
pub(crate) async fn watch_group(
    raft: Raft<Types, Replica>,
    mut returns: Return,
    status: Arc<watch::Sender<GroupStatus>>,
    leadership: watch::Sender<Leadership>,
    snapshot_due: Arc<Notify>,
    contacts: Arc<Contacts>,
) {
    let publish_leadership = || {
        let now = status.borrow().leadership();
        leadership.send_if_modified(|known| std::mem::replace(known, now) != *known);
    };
    let (mut metrics, mut now) = (raft.metrics(), GroupStatus::default());
    loop {
        let complete = {
            let report = metrics.borrow_and_update();
            update(&mut now, &report, &contacts);
            returns.is_due(&report)
        };
        contacts.state().follow_membership(&now);
        let stopped = matches!(now.role, GroupRole::Stopped(_));
        if complete && let Err(error) = returns.finish().await {
            // The protocol meets the same error and stops.
            tracing::warn!(%error, "cannot re-enable elections on a replica");
        }
        status.send_if_modified(|status| {
            // A shared heartbeat may have been confirmed meanwhile.
            if now.is_leader() && now.term == status.term && !now.changing {
                now.quorum_acknowledged = now.quorum_acknowledged.max(status.quorum_acknowledged);
            }
            status.quorum_acknowledged = now.quorum_acknowledged;
            std::mem::swap(status, &mut now);
            now != *status
        });
        publish_leadership();
        if stopped {
            return;
        }
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() {
                let why = "it was closed".to_owned();
                status.send_modify(|status| status.role = GroupRole::Stopped(why));
                publish_leadership();
                return;
            },
            () = snapshot_due.notified() => {
                let asked: Result<(), Fatal<Types>> = raft.trigger().snapshot().await;
                if let Err(error) = asked {
                    tracing::debug!(%error, "the group stopped before its snapshot was taken");
                }
            }
        }
    }
}
