use rung_api::{Change, Consent, OperationState, ShardChange};
use rung_proto::NodeId;

use super::*;
use crate::apply::Machine;
use crate::decisions::databases::tests::{copies_follow, last_operation, settle, with_database};
use crate::plans::{Prepared, plan};
use crate::reconcile::operation::advance;
use crate::samples::{Applies, kill, proposal};

/// Shard 0 and shard 1 of the only database say that they have these slots.
fn say(slots: [&str; 2], view: &mut View) {
    let told = slots.iter().zip(0..).map(|(slots, shard)| ShardStatus {
        database: "photos".to_owned(),
        shard,
        slots: (*slots).to_owned(),
        ..ShardStatus::default()
    });
    view.soft.get_mut(&NodeId(1)).unwrap().shards = told.collect();
}

/// They say so at that time, and the leader goes on as far as it can.
fn tell(slots: [&str; 2], at_ms: u64, machine: &mut Machine, view: &mut View) {
    say(slots, view);
    run_leader(at_ms, machine, view);
}

fn run_leader(at_ms: u64, machine: &mut Machine, view: &mut View) {
    view.now_ms = at_ms;
    for _ in 0..20 {
        let operation = last_operation(machine).clone();
        let Some(update) = advance(&operation, &machine.state, view) else { return };
        let command = Command::AdvanceOperation { id: operation.id, update: Box::new(update) };
        let index = machine.state.index + 1;
        machine.apply(index, &proposal(at_ms, command)).0.unwrap();
    }
    panic!("the operation never rests");
}

fn with_split() -> (Machine, View) {
    with_split_on(&["east"])
}

fn with_split_on(dcs: &[&str]) -> (Machine, View) {
    let (mut machine, mut view) = with_database(dcs);
    let change = ShardChange::Split { shard: None };
    let change = Change::Shards { database: "photos".to_owned(), change };
    let new = plan(&change, Prepared::default(), &machine.state, &view).unwrap().unwrap();
    machine.run(Command::StartOperation(Box::new(new))).unwrap();
    // They have not yet heard which slots are to move. It is the time of the sample's changes.
    view.now_ms = 1_000_000;
    say(["0-16383", ""], &mut view);
    settle(&mut machine, &mut view);
    (machine, view)
}

/// A split on three nodes, whose new shard has a primary but no other voter yet.
fn with_one_voter() -> (Machine, View, NodeId) {
    let (mut machine, mut view) = with_database(&["east", "east", "east"]);
    let change = ShardChange::Split { shard: None };
    let change = Change::Shards { database: "photos".to_owned(), change };
    let new = plan(&change, Prepared::default(), &machine.state, &view).unwrap().unwrap();
    machine.run(Command::StartOperation(Box::new(new))).unwrap();
    view.now_ms = 1_000_000;
    settle(&mut machine, &mut view);
    let shard = &machine.state.databases["photos"].shards[&1];
    let (group, founder) = (shard.group, shard.founder.unwrap());
    let replicas = view.soft.values_mut().flat_map(|soft| &mut soft.databases);
    replicas.filter(|it| it.group == group).for_each(|it| it.voters = vec![founder]);
    tell(["0-16383", ""], view.now_ms, &mut machine, &mut view);
    (machine, view, founder)
}

#[test]
fn no_row_moves_to_a_shard_before_its_replicas_vote() {
    let (mut machine, mut view, _) = with_one_voter();
    assert!(!last_operation(&machine).has_moved_rows());
    copies_follow(&machine, &mut view);
    run_leader(view.now_ms, &mut machine, &mut view);
    assert!(last_operation(&machine).has_moved_rows());
}

fn assert_moves_with_warning(machine: &Machine, votes: &str) {
    let split = last_operation(machine);
    assert!(split.has_moved_rows() && !split.undoing, "{split:?}");
    let note = &split.steps[1].note;
    assert!(note.starts_with(&format!("warning: photos has {votes} voters")), "{note}");
}

#[test]
fn a_split_warns_if_a_replica_stalls() {
    let (mut machine, mut view, _) = with_one_voter();
    run_leader(view.now_ms + 121_000, &mut machine, &mut view);
    assert_moves_with_warning(&machine, "1 of 3");
}

#[test]
fn a_split_warns_at_once_if_a_replica_is_down() {
    let (mut machine, mut view, founder) = with_one_voter();
    copies_follow(&machine, &mut view);
    // Node 1 reports the shards.
    kill(&mut view, if founder == NodeId(3) { 2 } else { 3 });
    run_leader(view.now_ms, &mut machine, &mut view);
    assert_moves_with_warning(&machine, "2 of 3");
}

#[test]
fn a_split_whose_new_shard_is_lost_rolls_back_after_one_timeout() {
    let (mut machine, mut view, founder) = with_one_voter();
    view.soft.get_mut(&founder).unwrap().databases.retain(|it| it.voters != [founder]);
    view.soft.get_mut(&NodeId(1)).unwrap().shards.truncate(1);
    run_leader(view.now_ms + 121_000, &mut machine, &mut view);
    assert_eq!(last_operation(&machine).state, OperationState::RolledBack);
    assert_eq!(machine.state.databases["photos"].shards.len(), 1);
}

#[test]
fn a_split_waits_for_the_compaction() {
    let (machine, mut view) = with_split();
    say(["0-8191", "8192-16383"], &mut view);
    assert!(matches!(slots_placed("photos", &machine.state, &view), Progress::Reached));
    view.soft.get_mut(&NodeId(1)).unwrap().shards[0].is_compacting = true;
    assert!(matches!(slots_placed("photos", &machine.state, &view), Progress::Waiting(_)));
}

#[test]
fn a_split_takes_as_long_as_it_gets_further_and_no_rows_go_when_it_does_not() {
    let (mut machine, mut view) = with_split();
    let mut now = view.now_ms;
    for last in (8_200..12_000).step_by(500) {
        now += 100_000;
        let (left, moved) = (format!("0-8191 {}-16383", last + 1), format!("8192-{last}"));
        tell([&left, &moved], now, &mut machine, &mut view);
        let operation = last_operation(&machine);
        assert!(!operation.undoing, "{:?}", operation.failure);
    }
    // It stands still until it is given up, and so does the way back.
    for _ in 0..4 {
        now += 200_000;
        tell(["0-8191 12001-16383", "8192-12000"], now, &mut machine, &mut view);
    }
    let operation = last_operation(&machine);
    assert!(operation.undoing && operation.state == OperationState::Running);
    assert!(operation.current_step().unwrap().1.note.contains("shard 1 still has rows"));
    assert!(machine.state.databases["photos"].shards.contains_key(&1));
    tell(["0-16383", ""], now, &mut machine, &mut view);
    assert!(last_operation(&machine).state.is_finished());
    assert!(!machine.state.databases["photos"].shards.contains_key(&1));
}

#[test]
fn a_rollback_drops_a_shard_only_when_the_others_have_all_slots() {
    for (first, problem, is_dropped) in [
        // The new shard cannot read its file.
        ("0-8191 12001-16383", Some("disk I/O error"), false),
        // The last rows have left one shard and have not reached the other.
        ("0-8191 8200-16383", None, false),
        ("0-16383", Some("a table has no shard key"), true),
    ] {
        let (mut machine, mut view) = with_split();
        say([first, ""], &mut view);
        view.soft.get_mut(&NodeId(1)).unwrap().shards[1].problem = problem.map(str::to_owned);
        for _ in 0..6 {
            run_leader(view.now_ms + 200_000, &mut machine, &mut view);
        }
        assert!(last_operation(&machine).undoing, "{first}");
        assert_eq!(machine.state.databases["photos"].shards.len() == 1, is_dropped, "{first}");
        tell(["0-16383", ""], view.now_ms, &mut machine, &mut view);
        assert!(last_operation(&machine).state.is_finished(), "{first}");
    }
}

#[test]
fn a_shard_that_does_not_become_empty_is_retained_and_can_be_merged_later() {
    let (mut machine, mut view) = with_split();
    for _ in 0..20 {
        tell(["0-8191 12001-16383", "8192-12000"], view.now_ms + 200_000, &mut machine, &mut view);
    }
    assert_eq!(last_operation(&machine).state, OperationState::Failed);
    assert_eq!(machine.state.databases["photos"].shards.len(), 2);
    let change = ShardChange::Merge { shard: 1 };
    let change = Change::Shards { database: "photos".to_owned(), change };
    let new = plan(&change, Prepared::default(), &machine.state, &view).unwrap().unwrap();
    machine.run(Command::StartOperation(Box::new(new))).unwrap();
    tell(["0-16383", ""], view.now_ms, &mut machine, &mut view);
    assert_eq!(machine.state.databases["photos"].shards.len(), 1);
}

#[test]
fn another_copy_can_be_made_the_primary_while_rows_move() {
    let (mut machine, view) = with_split_on(&["east", "east", "east"]);
    assert_eq!(last_operation(&machine).state, OperationState::Running);
    let replicas = machine.state.nodes.values().filter_map(|node| {
        let (node, database) = (node.name.clone(), Some("photos".to_owned()));
        let change = Change::Promote { node, database, shard: 0, consent: Consent::default() };
        plan(&change, Prepared::default(), &machine.state, &view).ok().flatten()
    });
    let new = replicas.collect::<Vec<_>>().pop().expect("a replica");
    machine.run(Command::StartOperation(Box::new(new))).unwrap();
    assert_eq!(last_operation(&machine).kind, "promote");
}

#[test]
fn slots_are_counted_where_they_belong() {
    let (mut machine, mut view) = with_split();
    tell(["0-16383", ""], view.now_ms, &mut machine, &mut view);
    for (told, count) in [
        (["0-16383", ""], 8192),
        (["0-8191 8193-16383", "8192"], 8193),
        (["5-8191", "0-4 8192-16383"], 16_379),
        (["x", "0-8191"], 0),
    ] {
        tell(told, view.now_ms, &mut machine, &mut view);
        assert_eq!(slots_in_place("photos", &machine.state, &view), count, "{told:?}");
    }
}
