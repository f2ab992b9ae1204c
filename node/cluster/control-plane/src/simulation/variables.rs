//! A change of variables that makes the app crash is rolled back.

use rung_api::OperationState;

use super::operations::{deploy, set_env};
use super::*;

fn run(world: &mut World, (change, prepared): (Change, Prepared), crashes: bool) -> OperationId {
    let id = world.begin(&change, prepared).unwrap();
    let version = world.state().apps["notes"].env_version;
    for node in world.nodes.values_mut() {
        node.bad_env_version = crashes.then_some(version);
    }
    world.settle();
    id
}

#[test]
fn bad_variables_are_rolled_back_and_the_old_processes_keep_running() {
    for seed in 0..seeds(4) {
        let mut world = World::five(seed);
        run(&mut world, deploy("notes", 1, 4), false);
        world.floors.insert("notes".to_owned(), 4);
        if seed % 2 == 0 {
            run(&mut world, set_env("notes"), false);
            assert!(world.machine.secrets.saved_env.is_empty());
        }
        let before = world.machine.clone();
        let id = run(&mut world, set_env("notes"), true);
        let operation = world.operation(id);
        assert_eq!(operation.state, OperationState::RolledBack, "{operation:#?}");
        // The bad variables are retained only to be masked.
        let mut secrets = world.machine.secrets.clone();
        assert!(!std::mem::take(&mut secrets.former_env).is_empty());
        assert_eq!(secrets, before.secrets);
        assert_eq!(world.state().apps, before.state.apps);
        assert_eq!(world.state().instances, before.state.instances);
    }
}

#[test]
fn a_restart_replaces_every_instance_unless_the_new_ones_fail() {
    let mut world = World::five(1);
    run(&mut world, deploy("notes", 1, 4), false);
    world.floors.insert("notes".to_owned(), 4);
    let restart = (Change::Restart { app: "notes".to_owned() }, set_env("notes").1);
    for (crashes, outcome, survivors) in
        [(false, OperationState::Done, 0), (true, OperationState::RolledBack, 4)]
    {
        let before = world.state().instances.clone();
        let id = run(&mut world, restart.clone(), crashes);
        assert_eq!(world.operation(id).state, outcome);
        let after = &world.state().instances;
        assert_eq!(after.len(), 4);
        assert_eq!(after.keys().filter(|id| before.contains_key(*id)).count(), survivors);
    }
    assert!(world.machine.secrets.former_env.is_empty());
}

#[test]
fn an_app_does_not_become_the_owner_of_imported_policies_by_dropping_its_own_url() {
    let mut world = World::five(1);
    run(&mut world, deploy("notes", 1, 1), false);
    let verifiers = [(Role::Db, "v".to_owned())].into();
    let create = Change::CreateDatabase { name: "notes".to_owned() };
    run(&mut world, (create, Prepared { verifiers, ..Prepared::default() }), false);
    let unset = |world: &World, name: &str| {
        let (app, set, unset) = ("notes".to_owned(), BTreeMap::new(), vec![name.to_owned()]);
        let change = Change::SetEnv { app, set, unset, no_rollback: false };
        world.plan(&change, set_env("notes").1).map(drop).map_err(|it| it.code)
    };
    assert_eq!(unset(&world, "DATABASE_URL"), Ok(()));
    let change = crate::state::command::DatabaseCommand::RequireLogin { roles: "web".to_owned() };
    world.commit(Command::Database { database: "notes".to_owned(), change }, None).unwrap();
    assert_eq!(unset(&world, "DATABASE_URL"), Err(rung_proto::Code::Precondition));
    assert_eq!(unset(&world, "COLOR"), Ok(()));
}
