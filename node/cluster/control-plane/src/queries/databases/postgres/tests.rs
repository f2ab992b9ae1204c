use rung_api::soft::CopyKind;
use rung_api::soft::{CopyState, CopyStatus, LoadedSettings, Restart};
use rung_api::{Change, Engine, Locale};
use rung_proto::{Code, Role};

use super::*;
use crate::apply::Machine;
use crate::decisions::databases::MemberStep;
use crate::decisions::databases::postgres::{Group, next_step};
use crate::plans::{Planned, Prepared, Verifiers, plan};
use crate::queries::progress::Progress;
use crate::samples::{Applies, cluster, ids, kill, view};
use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::NewOperation;

mod citus;
mod unlogged;
mod updates;
mod upgrade;

const N2: NodeId = NodeId(2);

fn planned(change: &Change, machine: &Machine, view: &View) -> Result<Planned, Failure> {
    let verifiers = Verifiers::from([(Role::Db, "a verifier".to_owned())]);
    plan(change, Prepared { verifiers, ..Prepared::default() }, &machine.state, view)
}

fn create(name: &str, engine: Engine) -> Change {
    Change::CreateDatabaseOn { name: name.to_owned(), engine }
}

fn run(new: NewOperation, machine: &mut Machine) {
    machine.run(Command::StartOperation(Box::new(new))).unwrap();
}

/// What the leader would do about databases.
fn changes(machine: &Machine, view: &View) -> Vec<DatabaseCommand> {
    let changes = crate::decisions::databases::changes(&machine.state, view)
        .into_iter()
        .chain(crate::decisions::databases::removals(&machine.state, view));
    let of = |command| match command {
        Command::Database { change, .. } => Some(change),
        _ => None,
    };
    changes.filter_map(of).collect()
}

fn copy(machine: &Machine, kind: CopyKind) -> CopyStatus {
    CopyStatus {
        database: "shop".to_owned(),
        shard: 0,
        group: machine.state.databases["shop"].shards[&0].group,
        kind,
        state: CopyState::Serving,
        generation: 1,
        epoch: 1,
        sequence: 1,
        lag_ms: Some(0),
        voters: vec![N2],
        learners: Vec::new(),
        problem: None,
        snapshot_bytes: 0,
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

/// Three nodes of which the second has PostgreSQL and has made a database. It has no placement
/// yet, which the scheduler's tests cover.
fn with_shop() -> (Machine, View) {
    let mut machine = cluster(&["east", "east", "east"]);
    let mut view = view(&machine.state);
    view.soft.get_mut(&N2).unwrap().postgres = vec![15];
    let new = planned(&create("shop", Engine::Postgres), &machine, &view).unwrap().unwrap();
    run(new, &mut machine);
    let found = DatabaseCommand::Found { shard: 0, node: N2 };
    machine.run(Command::Database { database: "shop".to_owned(), change: found }).unwrap();
    (machine, view)
}

#[test]
fn a_database_needs_a_node_that_has_postgresql() {
    let machine = cluster(&["east", "east"]);
    let mut view = view(&machine.state);
    let refused = planned(&create("shop", Engine::Postgres), &machine, &view).unwrap_err();
    assert_eq!(refused.code, Code::NoCandidate);
    assert!(refused.next.contains(INSTALL), "{refused:?}");
    view.soft.get_mut(&N2).unwrap().postgres = vec![15];
    assert!(planned(&create("shop", Engine::Postgres), &machine, &view).unwrap().is_some());
    for taken in ["postgres", "public"] {
        let refused = planned(&create(taken, Engine::Postgres), &machine, &view).unwrap_err();
        assert_eq!(refused.code, Code::Usage);
        assert!(planned(&create(taken, Engine::Embedded), &machine, &view).unwrap().is_some());
    }
}

#[test]
fn it_is_made_once_and_keeps_its_node() {
    let (mut machine, mut view) = with_shop();
    assert_eq!(changes(&machine, &view), [], "it is being made");
    let made = copy(&machine, CopyKind::Replica);
    view.soft.get_mut(&N2).unwrap().databases = vec![made];
    assert_eq!(changes(&machine, &view), []);
    view.soft.get_mut(&N2).unwrap().databases = vec![copy(&machine, CopyKind::Primary)];
    let founded = DatabaseCommand::Founded { shard: 0, node: N2 };
    assert_eq!(changes(&machine, &view), std::slice::from_ref(&founded));
    machine.run(Command::Database { database: "shop".to_owned(), change: founded }).unwrap();
    kill(&mut view, N2.0);
    view.now_ms += 3_600_000;
    assert_eq!(changes(&machine, &view), [], "nobody else has what is in it");
}

#[test]
fn a_founder_that_is_lost_before_it_has_made_it_is_replaced() {
    let (mut machine, mut view) = with_shop();
    view.soft.get_mut(&NodeId(3)).unwrap().postgres = vec![16];
    kill(&mut view, N2.0);
    view.now_ms += 3_600_000;
    let shard = machine.state.databases.get_mut("shop").unwrap().shards.get_mut(&0).unwrap();
    shard.placement.replicas = [N2, NodeId(3)].into();
    let found = DatabaseCommand::Found { shard: 0, node: NodeId(3) };
    assert_eq!(changes(&machine, &view), [found]);
}

#[test]
fn what_cannot_be_done_is_refused_in_its_words() {
    let (mut machine, mut view) = with_shop();
    view.soft.get_mut(&N2).unwrap().databases = vec![copy(&machine, CopyKind::Primary)];
    let node = "n2".to_owned();
    let changes = [
        Change::Drain { node: node.clone() },
        Change::RemoveNode { node: node.clone(), consent: Default::default() },
        Change::RemoveRole { node: node.clone(), role: Role::Db },
        create("shop", Engine::Embedded),
    ];
    for change in changes {
        let refused = planned(&change, &machine, &view).unwrap_err();
        assert_eq!(refused.code, Code::Precondition, "{change:?}: {refused:?}");
    }
    assert_eq!(planned(&create("shop", Engine::Postgres), &machine, &view), Ok(None));
    assert_eq!(planned(&Change::CreateDatabase { name: "shop".into() }, &machine, &view), Ok(None));
    // Another node can have it: it moves there.
    view.soft.get_mut(&NodeId(3)).unwrap().postgres = vec![15];
    let new = planned(&Change::Drain { node }, &machine, &view).unwrap().unwrap();
    run(new, &mut machine);
}

#[test]
fn owners_that_have_postgresql_have_copies() {
    let (mut machine, mut view) = with_shop();
    view.soft.get_mut(&N2).unwrap().databases = vec![copy(&machine, CopyKind::Primary)];
    let now = |machine: &Machine, view: &View| {
        copies(&machine.state.databases["shop"].shards[&0], &machine.state, view)
    };
    assert_eq!(now(&machine, &view), ids(&[2]), "nobody owns the role yet");
    for node in 1..=3 {
        machine.done(Command::AssignRole { role: Role::Db, node: NodeId(node) });
    }
    assert_eq!(now(&machine, &view), ids(&[2]));
    view.soft.get_mut(&NodeId(3)).unwrap().postgres = vec![15];
    assert_eq!(now(&machine, &view), ids(&[2]), "two would be worse than one");
    view.soft.get_mut(&NodeId(1)).unwrap().postgres = vec![15];
    assert_eq!(now(&machine, &view), ids(&[1, 2, 3]));

    // One that dies stays until another one takes its place; one that is drained does not.
    let primary = CopyStatus {
        voters: ids(&[1, 2, 3]).into_iter().collect(),
        ..copy(&machine, CopyKind::Primary)
    };
    view.soft.get_mut(&N2).unwrap().databases = vec![primary];
    machine.done(Command::SetRoleWant { role: Role::Db, want: 3 });
    machine.done(Command::ReleaseRole { role: Role::Db, node: NodeId(3) });
    kill(&mut view, 3);
    assert_eq!(now(&machine, &view), ids(&[1, 2, 3]));
    machine.done(Command::SetDraining { node: NodeId(3), on: true });
    assert_eq!(now(&machine, &view), ids(&[1, 2]), "no copy is given up for the sake of a number");
}

#[test]
fn with_one_replica_a_third_node_has_a_copy_too() {
    let (mut machine, mut view) = with_shop();
    for node in 1..=3 {
        view.soft.get_mut(&NodeId(node)).unwrap().postgres = vec![15];
    }
    machine.done(Command::SetRoleWant { role: Role::Db, want: 2 });
    for node in 1..=2 {
        machine.done(Command::AssignRole { role: Role::Db, node: NodeId(node) });
    }
    let now = |machine: &Machine, view: &View| {
        copies(&machine.state.databases["shop"].shards[&0], &machine.state, view)
    };
    assert_eq!(now(&machine, &view), ids(&[1, 2, 3]));
    machine.done(Command::SetDraining { node: NodeId(3), on: true });
    assert_eq!(now(&machine, &view), ids(&[2]), "two would be worse than one");
}

/// Takes steps as the group would, until nothing is left to do.
fn settle(wanted: &[u64], group: &mut Group) -> Vec<usize> {
    let mut sizes = vec![group.voters.len()];
    while let Some(step) = next_step(&ids(wanted), group) {
        match step {
            MemberStep::AddLearner(node) => drop(group.learners.insert(node)),
            MemberStep::RemoveLearner(node) => drop(group.learners.remove(&node)),
            MemberStep::ChangeVoters(voters) => {
                let before = std::mem::replace(&mut group.voters, voters);
                let changed = before.symmetric_difference(&group.voters).copied();
                assert_eq!(changed.count(), 1, "their majorities must meet");
                group.learners.extend(before);
                group.learners.retain(|node| !group.voters.contains(node));
                assert_eq!(next_step(&ids(wanted), group), None, "commits wait for others");
                group.waited_for.clone_from(&group.voters);
                sizes.push(group.voters.len());
            }
            MemberStep::HandOver(node) => group.primary = Some(node),
        }
    }
    sizes
}

#[test]
fn a_group_grows_and_shrinks_and_moves_by_one_copy_at_a_time() {
    let all = ids(&[1, 2, 3, 4]);
    let mut group = Group {
        primary: Some(NodeId(1)),
        voters: ids(&[1]),
        waited_for: ids(&[1]),
        open: all.clone(),
        following: all,
        ..Group::default()
    };
    assert_eq!(settle(&[1, 2, 3], &mut group), [1, 2, 3]);
    assert_eq!(settle(&[2, 3, 4], &mut group), [3, 4, 3]);
    assert_eq!((group.voters.clone(), group.primary), (ids(&[2, 3, 4]), Some(NodeId(2))));
    assert!(group.learners.is_empty());
    // A copy that is not there yet costs none of those that are.
    group.following.remove(&NodeId(1));
    assert_eq!(settle(&[1, 2, 3], &mut group), [3]);
    assert_eq!(settle(&[3], &mut group), [3, 2, 1]);
}

#[test]
fn a_change_of_copies_that_was_interrupted_is_ended_before_any_other() {
    let all = ids(&[1, 2, 3]);
    let group = Group {
        primary: Some(NodeId(1)),
        voters: ids(&[1, 2]),
        learners: ids(&[3]),
        changing: true,
        waited_for: ids(&[1, 2]),
        open: all.clone(),
        following: all.clone(),
    };
    for wanted in [all, ids(&[1])] {
        assert_eq!(next_step(&wanted, &group), Some(MemberStep::ChangeVoters(ids(&[1, 2]))));
    }
}

/// Three nodes that serve the database with version 15; the second one has the primary.
fn with_replicas() -> (Machine, View) {
    let (mut machine, mut view) = with_shop();
    machine.state.operations.clear();
    for node in ids(&[1, 2, 3]) {
        machine.done(Command::AssignRole { role: Role::Db, node });
        let kind = if node == N2 { CopyKind::Primary } else { CopyKind::Replica };
        let voters = ids(&[1, 2, 3]).into_iter().collect();
        let copy = CopyStatus { voters, ..copy(&machine, kind) };
        let settings = Some(LoadedSettings::default());
        let soft = view.soft.get_mut(&node).unwrap();
        soft.postgres = vec![15];
        soft.postgres_servers =
            vec![PostgresServer { group: copy.group, major: 15, settings, immovable: None }];
        soft.databases = vec![copy];
        soft.host.memory_total = 4 << 30;
    }
    (machine, view)
}

fn set(name: &str, value: &str) -> Change {
    let set = [(name.to_owned(), value.to_owned())].into();
    Change::ConfigureDatabase { database: "shop".to_owned(), set, reset: Vec::new() }
}

#[test]
fn replicas_are_placed_only_on_nodes_with_the_same_major_version() {
    let (mut machine, mut view) = with_shop();
    let primary = copy(&machine, CopyKind::Primary);
    let server =
        PostgresServer { group: primary.group, major: 15, settings: None, immovable: None };
    let soft = view.soft.get_mut(&N2).unwrap();
    (soft.databases, soft.postgres_servers) = (vec![primary], vec![server]);
    for node in ids(&[1, 2, 3]) {
        machine.done(Command::AssignRole { role: Role::Db, node });
        view.soft.get_mut(&node).unwrap().postgres.push(16);
    }
    let shard = &machine.state.databases["shop"].shards[&0];
    assert_eq!(copies(shard, &machine.state, &view), ids(&[2]));
    let drain = Change::Drain { node: "n2".to_owned() };
    assert!(planned(&drain, &machine, &view).unwrap_err().to_string().contains("shop"));
    assert_eq!(best_major(N2, &machine.state, &view), Some((3, 16)));
    for node in ids(&[1, 3]) {
        view.soft.get_mut(&node).unwrap().postgres = vec![15];
    }
    assert_eq!(copies(shard, &machine.state, &view), ids(&[1, 2, 3]));
    assert_eq!(best_major(N2, &machine.state, &view), Some((3, 15)));
}

#[test]
fn a_locale_is_set_at_creation_and_never_changes() {
    let (mut machine, view) = with_replicas();
    let create = |name: &str, locale| Change::CreatePostgresDatabase { name: name.into(), locale };
    let new = planned(&create("chat", Locale::C), &machine, &view).unwrap().unwrap();
    run(new, &mut machine);
    assert_eq!(machine.state.databases["chat"].postgres.locale, Some(Locale::C));
    assert_eq!(planned(&create("chat", Locale::C), &machine, &view), Ok(None));
    for change in [create("chat", Locale::CUtf8), create("shop", Locale::C)] {
        assert_eq!(planned(&change, &machine, &view).unwrap_err().code, Code::Precondition);
    }
}

#[test]
fn settings_are_validated_before_anything_changes() {
    let (machine, mut view) = with_replicas();
    let last_step = |change: &Change, machine: &Machine, view: &View| {
        let new = planned(change, machine, view).map_err(|failure| failure.what)?;
        Ok::<_, String>(new.unwrap().steps.pop().unwrap().name)
    };
    let (reload, restart) = (set("work_mem", "64MB"), set("shared_buffers", "1GB"));
    assert!(last_step(&reload, &machine, &view).unwrap().starts_with("reload"));
    assert!(last_step(&restart, &machine, &view).unwrap().starts_with("restart"));
    assert!(
        last_step(&set("shared_buffers", "3GB"), &machine, &view).unwrap_err().contains("memory")
    );
    assert!(last_step(&set("fsync", "off"), &machine, &view).unwrap_err().contains("cannot be"));
    kill(&mut view, 3);
    assert!(last_step(&restart, &machine, &view).unwrap_err().contains("majority"));
    assert!(last_step(&reload, &machine, &view).is_ok());
}

#[test]
fn servers_restart_one_at_a_time_and_the_primary_after_the_replicas_that_can() {
    use Restart::{AfterPrimary, NotNeeded, Ready};

    let (machine, mut view) = with_replicas();
    let mut turns = |restarts: [Option<Restart>; 3]| {
        for (node, restart) in ids(&[1, 2, 3]).into_iter().zip(restarts) {
            view.soft.get_mut(&node).unwrap().postgres_servers[0].settings =
                restart.map(|restart| LoadedSettings { restart, ..LoadedSettings::default() });
        }
        let database = &machine.state.databases["shop"];
        let has_turn = |node: &u64| {
            rollout::may_restart(
                NodeId(*node),
                database,
                database.shards[&0].group,
                &machine.state,
                &view,
            )
        };
        let is_done = rollout::progress("shop", true, &machine.state, &view) == Progress::Reached;
        ((1..=3).filter(has_turn).collect::<Vec<_>>(), is_done)
    };
    assert_eq!(turns([Ready, Ready, Ready].map(Some)), (vec![1], false));
    assert_eq!(turns([None, Some(Ready), Some(Ready)]), (vec![], false));
    assert_eq!(turns([NotNeeded, Ready, Ready].map(Some)), (vec![3], false));
    assert_eq!(turns([AfterPrimary, Ready, AfterPrimary].map(Some)), (vec![2], false));
    assert_eq!(turns([AfterPrimary, NotNeeded, NotNeeded].map(Some)), (vec![], false));
    assert_eq!(turns([NotNeeded; 3].map(Some)), (vec![], true));
}
