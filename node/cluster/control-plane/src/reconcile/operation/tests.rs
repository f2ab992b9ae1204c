use rung_api::OperationState;
use rung_api::soft::{CopyKind, CopyState, CopyStatus};
use rung_proto::GroupId;
use rung_proto::{NodeId, OperationId, Role};

use super::*;
use crate::queries::progress;
use crate::samples::{cluster, view};
use crate::state::operation::StepRecord;

fn copy_that_has_taken_over(bytes: u64) -> CopyStatus {
    CopyStatus {
        database: "photos".to_owned(),
        shard: 0,
        group: GroupId(7),
        kind: CopyKind::Replica,
        state: CopyState::CatchingUp,
        generation: 1,
        epoch: 1,
        sequence: 0,
        lag_ms: None,
        voters: Vec::new(),
        learners: Vec::new(),
        problem: None,
        snapshot_bytes: bytes,
        last: None,
        sealed: None,
        archive: None,
        scrub: None,
        abstains: false,
        is_unfit: false,
        blocker: None,
        is_changing: false,
    }
}

/// A step that waits for copies, as it was when its work had last got further.
fn waiting(work: Work, reached: u64, reached_ms: u64) -> OperationRecord {
    let mut step = StepRecord::new("wait for copies", work, 1_000);
    (step.state, step.started_ms) = (StepState::Running, 10_000);
    (step.reached, step.reached_ms) = (reached, reached_ms);
    OperationRecord {
        id: OperationId(1),
        kind: "scale".to_owned(),
        summary: String::new(),
        result: String::new(),
        subjects: Vec::new(),
        state: OperationState::Running,
        steps: vec![step].into(),
        compensation: Vec::new().into(),
        undoing: false,
        requested_by: String::new(),
        created_ms: 0,
        finished_ms: None,
        failure: None,
    }
}

#[test]
fn copying_a_large_database_fails_only_when_it_stands_still() {
    let machine = cluster(&["east", "west"]);
    let mut seen = view(&machine.state);
    let copied = |seen: &mut View, bytes: u64| {
        let soft = seen.soft.get_mut(&NodeId(2)).unwrap();
        soft.databases = vec![copy_that_has_taken_over(bytes)];
    };
    let work = || Work::RoleOn { role: Role::Db, node: NodeId(2) };
    seen.now_ms = 100_000;
    copied(&mut seen, 640 << 20);
    // It took long, and has just got further.
    let update = advance(&waiting(work(), 9, 50_000), &machine.state, &seen).unwrap();
    assert_eq!((update.to, update.reached), (StepState::Running, 10));
    // It got further within its budget.
    let update = advance(&waiting(work(), 10, 99_500), &machine.state, &seen);
    assert!(update.is_none_or(|update| update.to == StepState::Running));
    // It stands still, or has fallen behind what it had reached.
    for reached in [10, 11] {
        let update = advance(&waiting(work(), reached, 50_000), &machine.state, &seen).unwrap();
        assert_eq!(update.to, StepState::Failed);
    }
    // Other roles have nothing to copy.
    let web = Work::RoleCount { role: Role::Lb };
    let update = advance(&waiting(web, 0, 0), &machine.state, &seen);
    assert!(update.is_none_or(|update| update.reached == 0));
}

#[test]
fn a_drain_waits_for_the_handover_of_cache_keys() {
    let machine = cluster(&["east", "west"]);
    let mut seen = view(&machine.state);
    assert!(progress::is_empty(NodeId(2), &machine.state, &seen));
    seen.soft.get_mut(&NodeId(2)).unwrap().serving.push(Role::Cache);
    assert!(!progress::is_empty(NodeId(2), &machine.state, &seen));
}

#[test]
fn only_a_successful_operation_reports_its_planned_result() {
    let reported = |state, result: &str| {
        let result = result.to_owned();
        OperationRecord { state, result, ..waiting(Work::Purged, 0, 0) }.to_api().result
    };
    let planned = "photos runs release 5";
    assert_eq!(reported(OperationState::Done, planned).unwrap(), planned);
    assert_eq!(reported(OperationState::Running, planned), None);
    assert_eq!(reported(OperationState::RolledBack, planned).unwrap(), "rolled back");
    assert_eq!(reported(OperationState::Failed, planned).unwrap(), "failed");
    // An older version stores no result.
    assert_eq!(reported(OperationState::Done, "").unwrap(), "operation 1 succeeded");
}
