//! Upgrades, with nodes that do at once whatever the state asks of them.

use rung_api::{DatabaseUpgrade, OperationState};

use super::*;
use crate::decisions::databases::tests::{copies_follow, last_operation};
use crate::reconcile::Action;

const KEEP_MS: u64 = 86_400_000;
const UPGRADE: DatabaseUpgrade =
    DatabaseUpgrade::To { major: 17, keep_ms: KEEP_MS, max_pause_ms: 3_600_000 };
const ROLLBACK: DatabaseUpgrade = DatabaseUpgrade::Rollback {
    accept_data_loss: false,
    keep_ms: KEEP_MS,
    max_pause_ms: 3_600_000,
};

struct World {
    machine: Machine,
    view: View,
}

impl World {
    /// `shop` on PostgreSQL 15, on three nodes that also have 17.
    fn new() -> Self {
        let mut machine = cluster(&["east", "east", "east"]);
        let mut view = view(&machine.state);
        view.now_ms = 1_000_000;
        view.soft.values_mut().for_each(|soft| soft.postgres = vec![15, 17]);
        let new = planned(&create("shop", Engine::Postgres), &machine, &view).unwrap().unwrap();
        run(new, &mut machine);
        let mut world = Self { machine, view };
        world.settle();
        let server = PostgresServer {
            group: world.group("shop"),
            major: 15,
            settings: None,
            immovable: None,
        };
        world.view.soft.values_mut().for_each(|it| it.postgres_servers = vec![server.clone()]);
        world
    }

    fn group(&self, store: &str) -> GroupId {
        self.machine.state.databases[store].shards[&0].group
    }

    fn stores(&self) -> Vec<&str> {
        self.machine.state.databases.keys().map(String::as_str).collect()
    }

    fn plan(&self, change: DatabaseUpgrade) -> Result<Planned, Failure> {
        let change = Change::UpgradeDatabase { database: "shop".to_owned(), change };
        planned(&change, &self.machine, &self.view)
    }

    fn start(&mut self, change: DatabaseUpgrade) {
        run(self.plan(change).unwrap().unwrap(), &mut self.machine);
    }

    /// Lets the current job succeed, and applies one proposal. Returns whether there was one.
    fn step(&mut self) -> bool {
        if let Some((id, _)) = last_operation(&self.machine).upgrade_job() {
            self.view.soft.get_mut(&N2).unwrap().database_upgrades = vec![id.report(Some(Ok(0)))];
        }
        let actions = crate::reconcile::reconcile(NodeId(1), &self.machine.state, &self.view);
        let proposal = actions.into_iter().find(|action| matches!(action, Action::Propose(_)));
        let Some(Action::Propose(command)) = proposal else { return false };
        self.machine.done(command);
        copies_follow(&self.machine, &mut self.view);
        true
    }

    fn settle(&mut self) -> OperationState {
        assert!((0..500).any(|_| !self.step()), "the leader never rests");
        last_operation(&self.machine).state
    }
}

#[test]
fn an_upgrade_retains_the_old_version_for_a_rollback_until_it_expires() {
    let mut world = World::new();
    let before = world.machine.state.databases["shop"].clone();
    assert_eq!(world.plan(ROLLBACK).unwrap_err().code, Code::NotFound);
    world.start(UPGRADE);
    assert_eq!(world.settle(), OperationState::Done);
    assert_eq!(world.stores(), ["pg15/shop", "shop"]);
    let after = &world.machine.state.databases["shop"];
    assert_eq!(
        (after.backup_folder(), &after.verifier),
        (before.backup_folder(), &before.verifier)
    );
    assert_eq!(world.machine.state.sql_databases().count(), 1);
    assert_eq!(world.group("pg15/shop"), before.shards[&0].group);
    assert_eq!(world.plan(UPGRADE), Ok(None));

    world.start(ROLLBACK);
    world.view.now_ms += 2 * KEEP_MS;
    assert_eq!(changes(&world.machine, &world.view), [], "the rollback needs the expired store");
    world.view.now_ms -= 2 * KEEP_MS;
    assert_eq!(world.settle(), OperationState::Done);
    assert_eq!(world.stores(), ["pg17/shop", "shop"]);
    assert_eq!(world.group("shop"), before.shards[&0].group);
    assert!(world.plan(UPGRADE).unwrap_err().next.contains("--finish"));

    world.view.now_ms += 2 * KEEP_MS;
    world.settle();
    assert_eq!(world.stores(), ["shop"]);
}

#[test]
fn a_cancellation_at_any_step_leaves_one_version_serving() {
    let mut outcomes = Vec::new();
    for steps in 0.. {
        let mut world = World::new();
        let old = world.group("shop");
        world.start(UPGRADE);
        (0..steps).for_each(|_| _ = world.step());
        let operation = last_operation(&world.machine);
        if operation.state.is_finished() {
            break;
        }
        let (id, has_switched) = (operation.id, world.group("shop") != old);
        world.machine.done(Command::CancelOperation { id });
        outcomes.push(world.settle());
        assert!(!world.machine.state.databases["shop"].postgres.paused, "{steps}");
        assert_eq!(world.group("shop") != old, has_switched, "{steps}");
        let expected = if has_switched { &["pg15/shop", "shop"][..] } else { &["shop"] };
        assert_eq!(world.stores(), expected, "{steps}");
    }
    outcomes.dedup();
    assert_eq!(outcomes, [OperationState::RolledBack, OperationState::Failed]);
}

#[test]
fn an_upgrade_is_refused_unless_every_replica_can_follow() {
    let mut world = World::new();
    world.view.soft.get_mut(&N2).unwrap().postgres = vec![15];
    assert!(world.plan(UPGRADE).unwrap_err().to_string().contains("not installed on n2"));
    kill(&mut world.view, 3);
    assert!(world.plan(UPGRADE).unwrap_err().to_string().contains("n3 is down"));
}

#[test]
fn removing_a_database_removes_its_retained_version() {
    let mut world = World::new();
    world.start(UPGRADE);
    world.settle();
    let remove = Command::Database { database: "shop".to_owned(), change: DatabaseCommand::Remove };
    world.machine.done(remove);
    assert!(world.stores().is_empty());
    assert_eq!(world.machine.state.dropped.len(), 2);
}
