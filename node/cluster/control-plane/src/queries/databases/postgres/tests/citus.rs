//! Plans of sharded PostgreSQL databases.

use rung_api::soft::CitusVersion;
use rung_api::{OperationState, ShardChange};

use super::*;
use crate::decisions::databases::tests::{copies_follow, last_operation};
use crate::reconcile::Action;
use crate::state::citus::CitusJob;
use crate::state::database_upgrades::DatabaseJob;

const SPLIT: ShardChange = ShardChange::Split { shard: None };

fn citus(version: &str) -> Vec<CitusVersion> {
    vec![CitusVersion { major: 15, version: version.to_owned() }]
}

struct World {
    machine: Machine,
    view: View,
    start_error: Option<String>,
}

impl World {
    fn new() -> Self {
        let mut machine = cluster(&["east", "east", "east"]);
        let mut view = view(&machine.state);
        for soft in view.soft.values_mut() {
            soft.postgres = vec![15];
            soft.citus = citus("13.2-1");
        }
        let new = planned(&create("shop", Engine::Postgres), &machine, &view).unwrap().unwrap();
        run(new, &mut machine);
        let mut world = Self { machine, view, start_error: None };
        world.settle(|_| false);
        world
    }

    fn shop(&self) -> &DatabaseRecord {
        &self.machine.state.databases["shop"]
    }

    fn plan(&self, change: ShardChange) -> Result<Planned, Failure> {
        planned(&Change::Shards { database: "shop".to_owned(), change }, &self.machine, &self.view)
    }

    /// Returns the outcome and the shards that exist afterwards.
    fn change(
        &mut self,
        change: ShardChange,
        fails: fn(&CitusJob) -> bool,
    ) -> (OperationState, Vec<u32>) {
        run(self.plan(change).unwrap().unwrap(), &mut self.machine);
        self.settle(fails);
        (last_operation(&self.machine).state, self.shop().shards.keys().copied().collect())
    }

    fn settle(&mut self, fails: fn(&CitusJob) -> bool) {
        for _ in 0..500 {
            let (revision, error) = (self.shop().postgres.revision, self.start_error.clone());
            let settings = Some(LoadedSettings {
                revision,
                error,
                restart: Restart::NotNeeded,
                outdated: None,
            });
            let server = |it: &ShardRecord| PostgresServer {
                group: it.group,
                major: 15,
                settings: settings.clone(),
                immovable: None,
            };
            let servers: Vec<_> = self.shop().shards.values().map(server).collect();
            for soft in self.view.soft.values_mut() {
                soft.postgres_servers.clone_from(&servers);
                if let Some((id, DatabaseJob::Citus { job, .. })) =
                    last_operation(&self.machine).upgrade_job()
                {
                    let outcome =
                        if fails(job) { Err(Failure::new(Code::Internal, "no")) } else { Ok(0) };
                    soft.database_upgrades = vec![id.report(Some(outcome))];
                }
            }
            let actions = crate::reconcile::reconcile(NodeId(1), &self.machine.state, &self.view);
            let proposal = actions.into_iter().find(|action| matches!(action, Action::Propose(_)));
            let Some(Action::Propose(command)) = proposal else { return };
            self.machine.done(command);
            copies_follow(&self.machine, &mut self.view);
        }
        panic!("the leader keeps proposing changes");
    }
}

#[test]
fn a_refusal_names_the_nodes_and_the_package() {
    let mut world = World::new();
    world.view.soft.get_mut(&N2).unwrap().citus.clear();
    world.view.soft.get_mut(&NodeId(3)).unwrap().citus = citus("13.1-1");
    let refusal = format!("{:?}", world.plan(SPLIT).unwrap_err());
    assert!(refusal.contains("n2 does not have it; n3 has Citus 13.1-1"), "{refusal}");
    assert!(refusal.contains("postgresql-15-citus-13.2 "), "{refusal}");
}

#[test]
fn a_shard_is_removed_only_after_it_was_drained() {
    use OperationState::{Done, Failed, RolledBack};

    let mut world = World::new();
    assert_eq!(world.change(SPLIT, |_| false), (Done, vec![0, 1]));
    assert_eq!(
        world.change(SPLIT, |job| matches!(job, CitusJob::Fill { .. })),
        (RolledBack, vec![0, 1])
    );
    assert_eq!(world.change(SPLIT, |job| *job != CitusJob::Install), (Failed, vec![0, 1, 3]));
    assert_eq!(world.change(ShardChange::Merge { shard: 1 }, |_| true), (Failed, vec![0, 1, 3]));
    assert_eq!(world.change(ShardChange::Merge { shard: 1 }, |_| false), (Done, vec![0, 3]));
    assert_eq!(world.plan(ShardChange::Merge { shard: 0 }).unwrap_err().code, Code::Precondition);

    world.view.soft.get_mut(&N2).unwrap().citus.clear();
    assert!(!can_run(N2, &world.shop().shards[&3], &world.view));
    world.view.soft.get_mut(&N2).unwrap().postgres_servers[1].settings = None;
    let progress = rollout::progress("shop", true, &world.machine.state, &world.view);
    assert_eq!(progress, Progress::Waiting("n2 is starting".to_owned()));
}

#[test]
fn a_split_never_replaces_a_restored_shard() {
    let mut world = World::new();
    world.change(SPLIT, |_| false);
    let restored = DatabaseRecord { next_shard: 0, ..world.shop().clone() };
    world.machine.state.databases.insert("shop".to_owned(), restored);
    assert_eq!(world.change(SPLIT, |_| false), (OperationState::Done, vec![0, 1, 2]));
}

#[test]
fn citus_is_unloaded_only_if_the_extension_cannot_exist() {
    let mut world = World::new();
    world.start_error = Some("could not load library".to_owned());
    assert_eq!(world.change(SPLIT, |_| false), (OperationState::RolledBack, vec![0]));
    assert_eq!((&world.shop().postgres.citus, world.shop().shards[&0].citus_major), (&None, None));
    world.start_error = None;
    world.change(ShardChange::Enable, |job| *job == CitusJob::CheckRoles);
    assert_eq!(world.shop().postgres.citus, None);
    let (outcome, _) = world.change(ShardChange::Enable, |job| *job == CitusJob::Install);
    assert_eq!(outcome, OperationState::RolledBack);
    assert!(world.shop().postgres.citus.is_some());
}
