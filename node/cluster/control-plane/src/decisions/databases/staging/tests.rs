use rung_api::soft::CopyState;
use rung_proto::NodeId;

use super::*;
use crate::apply::Machine;
use crate::decisions::databases::tests::{settle, with_database};
use crate::queries::databases::staging::{Replication, replication};
use crate::samples::{Applies, kill};
use crate::state::staging::Staging;
use crate::state::staging::StagingCommand::{Abort, Begin, Switch};

const STAGED: &str = "restore/photos";

fn attempt(machine: &Machine, attempt: u64) -> Staging {
    let (node, state) = (NodeId(2), &machine.state);
    let replaces = state.databases["photos"].groups();
    Staging {
        operation: None,
        is_complete: false,
        lost: Vec::new(),
        node,
        incarnation: state.nodes[&node].incarnation,
        attempt,
        replaces,
        layout: None,
    }
}

fn applies(machine: &mut Machine, command: StagingCommand) -> bool {
    let change = DatabaseCommand::Staging(command);
    machine.run(Command::Database { database: "photos".to_owned(), change }).is_ok()
}

/// Three nodes with a staged store that is fully replicated.
fn staged() -> (Machine, View, Staging) {
    let (mut machine, mut view) = with_database(&["a", "b", "c"]);
    let staging = attempt(&machine, 1);
    assert!(applies(&mut machine, Begin(staging.clone())));
    let groups = machine.state.databases[STAGED].groups();
    assert!(!applies(&mut machine, Switch(groups)), "its group does not exist yet");
    crate::decisions::databases::tests::copies_follow(&machine, &mut view);
    settle(&mut machine, &mut view);
    (machine, view, staging)
}

#[test]
fn a_switch_can_be_repeated_and_fences_earlier_attempts() {
    let (mut machine, _, staging) = staged();
    let (delayed, groups) = (attempt(&machine, 2), machine.state.databases[STAGED].groups());
    let switch = Switch(groups.clone());
    for command in [Begin(staging.clone()), switch.clone(), switch, Abort(staging.clone())] {
        assert!(applies(&mut machine, command));
    }
    assert!(!applies(&mut machine, Begin(delayed)));
    let (state, previous) = (&machine.state, staging.replaces[0]);
    let shard = &state.databases["photos"].shards[&0];
    assert_eq!((shard.group, shard.generation, shard.origin), (groups[0], 2, Some(previous)));
    assert!(state.is_dropped(previous, "photos") && !state.databases.contains_key(STAGED));
}

#[test]
fn a_superseded_attempt_changes_nothing() {
    let (mut machine, _, first) = staged();
    let (second, groups) = (attempt(&machine, 2), machine.state.databases[STAGED].groups());
    assert!(applies(&mut machine, Begin(second.clone())));
    assert!(!applies(&mut machine, Switch(groups.clone())) && applies(&mut machine, Abort(first)));
    assert_eq!(machine.state.databases[STAGED].staging, Some(second));
    assert!(machine.state.is_dropped(groups[0], STAGED));
}

#[test]
fn a_switch_needs_the_healthy_replicas_and_a_quorum() {
    let (machine, mut view, _) = staged();
    let (state, store) = (&machine.state, &machine.state.databases[STAGED]);
    assert_eq!(replication(store, state, &view), Replication::Complete);
    for replica in &mut view.soft.get_mut(&NodeId(3)).unwrap().databases {
        replica.state = CopyState::CatchingUp;
    }
    assert_eq!(replication(store, state, &view), Replication::Copying);
    kill(&mut view, 3);
    assert_eq!(replication(store, state, &view), Replication::Complete);
    kill(&mut view, 1);
    assert!(matches!(replication(store, state, &view), Replication::Blocked(_)));
    assert!(abandoned(state, &view).is_empty());
    kill(&mut view, 2);
    assert_eq!(abandoned(state, &view).len(), 1);
}
