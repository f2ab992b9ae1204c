//! Separates the events of a group, which cause a reconcile pass at once, from its positions.

use std::time::Duration;

use rung_consensus::GroupStatus;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::embedded::manager::{ACTIVE_PERIOD, POSITION_INTERVAL};
use crate::local::replicas::Storage;
use crate::supervisor::INTERVAL;

/// A primary without a response from a quorum for this long may have to report its loss soon.
const QUORUM_DOUBT: Duration = Duration::from_secs(1);

/// Whether the change from `before` to `now` is more than the progress of healthy writes.
fn is_event(before: &GroupStatus, now: &GroupStatus) -> bool {
    let has_moved = (before.last, &before.matched) != (now.last, &now.matched);
    let doubts_quorum = now.is_leader()
        && now.voters.len() > 1
        && now.quorum_acknowledged.is_none_or(|at| at.elapsed() > QUORUM_DOUBT);
    (&before.role, before.term, before.leader) != (&now.role, now.term, now.leader)
        || (&before.voters, &before.learners, before.changing) != (&now.voters, &now.learners, now.changing)
        || doubts_quorum
        // A learner becomes a voter when it has caught up.
        || has_moved && !now.learners.is_empty()
}

/// Signals the changes of a group to the manager, and to the replica's actor through `wake`.
pub async fn report(
    storage: Storage,
    mut status: watch::Receiver<GroupStatus>,
    wake: watch::Sender<()>,
) {
    let mut before = GroupStatus::default();
    let (mut changed_at, mut woken_at) = (Instant::now(), Instant::now());
    loop {
        let now = status.borrow_and_update().clone();
        before.quorum_acknowledged = now.quorum_acknowledged;
        if before != now {
            changed_at = Instant::now();
            storage.progress.send_replace(());
        }
        let is_event = is_event(&before, &now);
        if is_event {
            storage.activity.send_replace(());
        }
        if is_event || changed_at > woken_at && woken_at.elapsed() >= POSITION_INTERVAL {
            woken_at = Instant::now();
            wake.send_replace(());
        }
        before = now;
        rung_sched::tick(INTERVAL).await;
        // The loss of a quorum does not notify, so it is polled for a while after a write.
        if changed_at.elapsed() > ACTIVE_PERIOD && status.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use rung_consensus::GroupRole;
    use rung_proto::NodeId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_an_event_only_for_a_learner_or_without_a_quorum() {
        let before = GroupStatus {
            role: GroupRole::Leader,
            voters: (1..=3).map(NodeId).collect(),
            quorum_acknowledged: Some(Instant::now()),
            ..GroupStatus::default()
        };
        let written = |it: &GroupStatus| GroupStatus { last: Some(7), ..it.clone() };
        assert!(!is_event(&before, &written(&before)));
        assert!(is_event(&before, &GroupStatus { term: 2, ..before.clone() }));
        let joining = GroupStatus { learners: [NodeId(4)].into(), ..before.clone() };
        assert!(is_event(&before, &joining) && is_event(&joining, &written(&joining)));
        assert!(!is_event(&joining, &joining));
        tokio::time::advance(2 * QUORUM_DOUBT).await;
        assert!(is_event(&before, &before));
    }
}
