use std::collections::{BTreeMap, BTreeSet};

use rung_api::soft::CopyState;
use rung_api::soft::{InstanceState, InstanceStatus};
use rung_api::{BackupChange, Change, OperationState};
use rung_bundle::Instances;
use rung_proto::Digest;
use rung_proto::Role;

use super::*;
use crate::apply::Machine;
use crate::decisions::databases::tests::copies_follow;
use crate::plans::Prepared;
use crate::reconcile::Action;
use crate::samples::{Applies, cluster, kill, view, with_workers};
use crate::state::WorkerRecord;
use crate::state::command::DatabaseCommand;
use crate::state::command::{Answer, Command};
use crate::state::operation::OperationRecord;
use crate::state::restore::{BackedUpStore, Restore, RestoreJob};
use crate::state::staging::{Staging, StagingCommand};

const POINT_MS: u64 = 1_790_000_000_007;
const HOUR_MS: u64 = 3_600_000;

struct World {
    machine: Machine,
    view: View,
    /// The key of the job that fails.
    damaged: Option<&'static str>,
    /// The code of its failure.
    damage: Code,
    /// Whether nodes carry out jobs.
    is_working: bool,
    is_app_healthy: bool,
}

/// An app with a database, a queue, a worker, a cron job and a release command.
fn backup() -> Restore {
    let text = "name = 'shop'\ndomain = 'shop.test'\n[web]\ncommand = 'x'\n[db]\n\
        [release]\ncommand = 'migrate'\n[cron.mail]\ncommand = 'x'\nschedule = '* * * * *'";
    let manifest = rung_bundle::parse_manifest(text).unwrap();
    let release = ReleaseRecord::new(Digest([7; 32]), 1, manifest, 1);
    let app = AppRecord {
        name: "shop".to_owned(),
        releases: [(7, with_workers(release, Instances::fixed(1)))].into(),
        current: Some(7),
        web: 2,
        workers: [("resize".to_owned(), WorkerRecord { want: 3, ..Default::default() })].into(),
        ..AppRecord::default()
    };
    let store = |kind| BackedUpStore {
        further: None,
        kind,
        replica_count: None,
        has_bare_url: false,
        folder: String::new(),
        postgres: Default::default(),
    };
    Restore {
        original: "shop".to_owned(),
        name: "shop".to_owned(),
        at_ms: None,
        app: Some(app),
        stores: [StoreKind::Database, StoreKind::Queue].map(store).into(),
        bundles: [Digest([7; 32])].into(),
        accept_data_loss: false,
        confirm_fenced: false,
        only_lost: false,
        points: BTreeMap::new(),
        notes: Vec::new(),
        missing: Vec::new(),
    }
}

#[test]
fn restored_stores_have_the_redis_urls_of_their_backup() {
    for (redis, cache) in [(true, false), (false, true)] {
        let mut request = backup();
        let store = request.stores[0].clone();
        request.stores.push(BackedUpStore { kind: StoreKind::Redis, has_bare_url: redis, ..store });
        request.app.as_mut().unwrap().has_bare_cache_url = cache;
        let roles = [Role::Db, Role::Queue, Role::Redis, Role::Cache];
        let verifiers = roles.map(|role| (role, "v".to_owned())).into();
        let prepared = Prepared { verifiers, ..Prepared::default() };
        let mut world = World::new();
        let new =
            crate::plans::restore(&request, None, prepared, &world.machine.state, &world.view);
        world.apply(Command::StartOperation(Box::new(new.unwrap())));
        world.settle();
        let is_bare = |role| world.machine.state.has_bare_url("shop", role);
        assert_eq!((is_bare(Role::Redis), is_bare(Role::Cache)), (Some(redis), Some(cache)));
    }
}

fn in_place() -> Restore {
    Restore { accept_data_loss: true, ..backup() }
}

impl World {
    fn new() -> Self {
        let machine = cluster(&["a", "a", "a"]);
        let mut view = View { leader: Some(NodeId(1)), ..view(&machine.state) };
        view.soft.values_mut().for_each(|soft| soft.platform = "here".to_owned());
        Self {
            machine,
            view,
            damaged: None,
            damage: Code::DiskFull,
            is_working: true,
            is_app_healthy: true,
        }
    }

    /// With the app of [`backup`], restored and resumed.
    fn running() -> Self {
        let mut world = Self::new();
        world.restore(&backup()).unwrap();
        world.resume();
        world
    }

    fn restore(&mut self, request: &Restore) -> Result<OperationRecord, Failure> {
        let verifiers = [Role::Db, Role::Queue].map(|role| (role, "v".to_owned())).into();
        let prepared = Prepared { verifiers, ..Prepared::default() };
        let new = crate::plans::restore(request, None, prepared, &self.machine.state, &self.view)?;
        let Answer::Operation(id) = self.machine.done(Command::StartOperation(Box::new(new)))
        else {
            panic!("no operation was started");
        };
        self.settle();
        Ok(self.machine.state.operations[&id].clone())
    }

    fn resume(&mut self) {
        self.resume_app(None);
    }

    fn resume_app(&mut self, app: Option<&str>) {
        let change = Change::Backup { change: BackupChange::Resume { app: app.map(Into::into) } };
        let new = crate::plans::plan(&change, Prepared::default(), &self.machine.state, &self.view);
        if let Some(new) = new.unwrap() {
            self.apply(Command::StartOperation(Box::new(new)));
        }
        self.settle();
    }

    fn apply(&mut self, command: Command) {
        let proposal = crate::samples::proposal(self.view.now_ms, command);
        self.machine.apply(self.machine.state.index + 1, &proposal).0.unwrap();
    }

    fn settle(&mut self) {
        for _ in 0..300 {
            self.follow();
            let actions = crate::reconcile::reconcile(NodeId(1), &self.machine.state, &self.view);
            let next = actions.into_iter().find_map(|action| match action {
                Action::Propose(command) => Some(command),
                _ => None,
            });
            let Some(command) = next else { return };
            self.apply(command);
        }
        panic!("the leader never rests");
    }

    /// The nodes do what the state specifies.
    fn follow(&mut self) {
        copies_follow(&self.machine, &mut self.view);
        let state = &self.machine.state.clone();
        let health =
            if self.is_app_healthy { InstanceState::Healthy } else { InstanceState::Failed };
        for (node, soft) in &mut self.view.soft {
            let here = state.instances.values().filter(|it| it.node == *node && !it.drain);
            soft.instances =
                here.map(|it| InstanceStatus::new(it.id, &it.app, it.release, health)).collect();
        }
        let is_working = self.is_working;
        for operation in state.operations.values().filter(|_| is_working) {
            let Some(RestoreJob { task, .. }) = operation.restore_job() else { continue };
            let Some(node) = task.executor(state, &self.view) else { continue };
            if matches!(task, RestoreTask::Store(_)) {
                assert_eq!(state.instances.len(), 0, "a process runs while its data is replaced");
            }
            let outcome = match self.damaged == Some(&task.key()) {
                true => Err(Failure::new(self.damage, "damaged")),
                false => Ok(POINT_MS),
            };
            if outcome.is_ok() && state.deferring_restore(&task.key()).is_some() {
                self.stage(node, &task.key());
            }
            let report = RestoreStatus {
                operation: operation.id,
                store: task.key(),
                outcome: Some(outcome),
                note: None,
            };
            self.view.soft.get_mut(&node).unwrap().restores = vec![report];
        }
    }

    /// Builds a staged store.
    fn stage(&mut self, node: NodeId, store: &str) {
        let state = self.machine.state.clone();
        let staging = Staging {
            operation: state.deferring_restore(store),
            ..Staging::new(node, state.nodes[&node].incarnation, 0, &state.databases[store])
        };
        let command =
            |database: &str, change| Command::Database { database: database.to_owned(), change };
        let (name, begin) =
            (staged_name(store), DatabaseCommand::Staging(StagingCommand::Begin(staging)));
        if !state.databases.contains_key(&name) {
            self.apply(command(store, begin));
            self.apply(command(&name, DatabaseCommand::Founded { shard: 0, node }));
            let switch = StagingCommand::Switch(self.machine.state.databases[&name].groups());
            self.apply(command(store, DatabaseCommand::Staging(switch)));
        }
    }

    /// Web processes and workers.
    fn processes(&self) -> [usize; 2] {
        [None, Some("resize")].map(|kind| self.machine.state.processes_of("shop", kind).count())
    }
}

#[test]
fn maintenance_mode_is_restored_only_to_a_cluster_without_the_app() {
    let mut saved = Restore { accept_data_loss: true, ..backup() };
    saved.app.as_mut().unwrap().maintenance = true;
    let mut world = World::new();
    world.restore(&saved).unwrap();
    assert!(world.machine.state.apps["shop"].maintenance);
    for on in [false, true] {
        let change = Change::SetMaintenance { app: "shop".to_owned(), on };
        let new =
            crate::plans::plan(&change, Prepared::default(), &world.machine.state, &world.view);
        world.apply(Command::StartOperation(Box::new(new.unwrap().unwrap())));
        world.settle();
        saved.app.as_mut().unwrap().maintenance = !on;
        assert_eq!(world.restore(&saved).unwrap().state, OperationState::Done);
        assert_eq!(world.machine.state.apps["shop"].maintenance, on);
    }
}

#[test]
fn a_restored_app_serves_without_a_release_command_and_is_paused_until_resumed() {
    let mut world = World::new();
    let operation = world.restore(&backup()).unwrap();
    assert_eq!(operation.state, OperationState::Done);
    let points = operation.steps.iter().filter(|it| it.note == "as of 2026-09-21T14:13:20.007Z");
    assert_eq!(points.count(), 2);
    world.view.now_ms += HOUR_MS;
    world.settle();
    assert_eq!((world.processes(), world.machine.state.runs.len()), ([2, 0], 0));
    assert!(warnings(&world.machine.state)[0].contains("ctl backup resume shop"));

    world.resume();
    assert_eq!((world.processes(), world.machine.state.runs.len()), ([2, 3], 0));
    assert!(warnings(&world.machine.state).is_empty());
    world.view.now_ms += 60_000;
    world.settle();
    assert_eq!(world.machine.state.runs.len(), 1);
}

#[test]
fn a_failed_restore_leaves_neither_the_app_nor_empty_stores() {
    for damaged in ["fetch:bundles", "shop", "queue/shop"] {
        let mut world = World { damaged: Some(damaged), ..World::new() };
        let operation = world.restore(&backup()).unwrap();
        assert_eq!(operation.state, OperationState::RolledBack, "{damaged}");
        assert_eq!(operation.failure.unwrap().code, Code::DiskFull);
        assert!(!world.machine.state.has_app_or_store("shop"));
    }
}

#[test]
fn an_app_that_does_not_start_keeps_its_restored_data() {
    let mut world = World { is_app_healthy: false, ..World::new() };
    assert_eq!(world.restore(&backup()).unwrap().state, OperationState::Failed);
    assert_eq!(world.machine.state.databases.len(), 2);
    assert_eq!(world.machine.state.apps["shop"].current, Some(7));
}

#[test]
fn replacing_data_needs_consent_and_a_verified_backup() {
    let mut world = World::running();
    assert_eq!(world.restore(&backup()).unwrap_err().code, Code::DataLoss);
    let before = world.machine.state.clone();
    (world.damaged, world.damage) = (Some("verify:queue/shop"), Code::DataCorrupt);
    assert_eq!(world.restore(&in_place()).unwrap().state, OperationState::Failed);
    let after = &world.machine.state;
    assert_eq!((&after.apps, &after.instances), (&before.apps, &before.instances));

    world.damaged = None;
    assert_eq!(world.restore(&in_place()).unwrap().state, OperationState::Done);
    assert_eq!(world.processes(), [2, 3]);
    assert_eq!(world.machine.state.apps["shop"].releases.len(), 1);
}

#[test]
fn a_failure_after_the_first_store_leaves_the_app_as_it_was() {
    let mut world = World { damaged: Some("queue/shop"), ..World::running() };
    let before = world.machine.state.databases.clone();
    assert_eq!(world.restore(&in_place()).unwrap().state, OperationState::RolledBack);
    assert_eq!((&world.machine.state.databases, world.processes()), (&before, [2, 3]));
}

#[test]
fn a_new_store_gets_the_replica_count_of_its_backup() {
    let (mut world, mut saved) = (World::new(), backup());
    saved.stores[0].replica_count = Some(1);
    world.restore(&saved).unwrap();
    assert_eq!(world.machine.state.databases["shop"].replica_count, Some(1));
}

#[test]
fn a_half_replaced_app_stays_stopped_until_an_operator_decides() {
    let mut world = World::running();
    // As an old release left it, which replaced the stores one by one.
    world.machine.state.apps.get_mut("shop").unwrap().restoring = true;
    let wanted =
        |it: &World| [None, Some("resize")].map(|kind| it.machine.state.apps["shop"].want(kind));
    assert!(warnings(&world.machine.state)[0].contains("left shop stopped"));
    world.resume();
    assert_eq!(wanted(&world), [0, 0]);
    world.resume_app(Some("shop"));
    assert_eq!(wanted(&world), [2, 3]);
}

#[test]
fn new_stores_are_incomplete_until_their_restore_has_finished() {
    let incomplete = |world: &World| {
        let state = &world.machine.state;
        state.databases.values().filter(|store| state.is_incomplete_restore(store)).count()
    };
    let mut world = World { is_working: false, ..World::new() };
    world.restore(&backup()).unwrap();
    assert_eq!(incomplete(&world), 2);
    world.is_working = true;
    world.settle();
    assert_eq!((incomplete(&world), world.machine.state.databases.len()), (0, 2));
}

#[test]
fn a_release_number_that_was_reused_is_not_overwritten() {
    let (mut world, mut request) = (World::running(), in_place());
    request.app.as_mut().unwrap().releases.get_mut(&7).unwrap().digest = Digest([8; 32]);
    world.restore(&request).unwrap();
    let app = &world.machine.state.apps["shop"];
    assert_eq!((app.current, app.releases[&7].digest), (Some(8), Digest([7; 32])));
}

#[test]
fn a_withdrawn_file_stays_withdrawn() {
    let mut world = World::running();
    let (app, name) = ("shop".to_owned(), "leak.pdf".to_owned());
    world.machine.done(Command::WithdrawFile { app, name, releases: vec![7] });
    world.restore(&in_place()).unwrap();
    let app = &world.machine.state.apps["shop"];
    assert!(app.releases[&app.current.unwrap()].withdrawn.contains("leak.pdf"));
}

#[test]
fn a_copy_cannot_take_the_domain_of_the_original() {
    let request = Restore { name: "copy".to_owned(), ..backup() };
    assert_eq!(World::running().restore(&request).unwrap_err().code, Code::AlreadyExists);
}

#[test]
fn a_release_is_built_only_for_a_platform_without_a_result() {
    for (platform, builds) in [("here", 0), ("elsewhere", 1)] {
        let mut request = backup();
        let release = request.app.as_mut().unwrap().releases.get_mut(&7).unwrap();
        let text = "name = 'a'\ndomain = 'a.test'\n[web]\ncommand = 'x'\n[build]\ncommand = 'make'";
        release.manifest.build = rung_bundle::parse_manifest(text).unwrap().build;
        let result = crate::state::BuildRecord { node: NodeId(99), layers: vec![Digest([9; 32])] };
        release.builds.insert(platform.to_owned(), result);
        let mut world = World::new();
        world.restore(&request).unwrap();
        assert_eq!(world.machine.state.runs.len(), builds, "{platform}");
    }
}

#[test]
fn a_step_waits_for_every_live_run_and_ignores_dead_nodes() {
    let mut world = World { is_working: false, ..World::new() };
    let id = world.restore(&backup()).unwrap().id;
    assert_eq!(world.machine.state.releases_being_restored().count(), 1);
    let task = RestoreTask::Bundles(BTreeSet::new());
    for (node, outcome) in [(1, Some(Ok(0))), (2, None)] {
        let report = RestoreStatus { operation: id, store: task.key(), outcome, note: None };
        world.view.soft.get_mut(&NodeId(node)).unwrap().restores = vec![report];
    }
    let waiting = Progress::Waiting("on n2".to_owned());
    assert_eq!(outcome(id, &task, &world.machine.state, &world.view), Err(waiting));
    kill(&mut world.view, 2);
    assert_eq!(outcome(id, &task, &world.machine.state, &world.view), Ok(String::new()));
}

#[test]
fn missing_objects_fail_the_operation_and_leave_everything_else_restored() {
    for (request, web) in [(backup(), 2), (Restore { app: None, ..backup() }, 0)] {
        let mut world = World { damaged: Some("shop"), damage: Code::DataLoss, ..World::new() };
        let operation = world.restore(&request).unwrap();
        assert_eq!(operation.state, OperationState::Failed);
        assert_eq!(operation.failure.unwrap().why, "restore the database shop: damaged");
        assert_eq!((world.machine.state.databases.len(), world.processes()[0]), (2, web));
    }
}

#[test]
fn an_app_without_one_of_its_stores_keeps_the_others_and_stays_stopped() {
    let mut world = World { damaged: Some("shop"), damage: Code::DataCorrupt, ..World::new() };
    let failure = world.restore(&backup()).unwrap().failure.unwrap();
    assert!(failure.next.contains("ctl backup resume shop"), "{failure}");
    world.resume();
    assert_eq!((world.machine.state.databases.len(), world.processes()), (2, [0, 0]));
    world.resume_app(Some("shop"));
    assert_eq!(world.processes(), [2, 3]);
}

/// Both stores exist, and the replicas of the database are corrupt.
fn plan_with_lost_database(request: &Restore, down: &[u64]) -> Result<Vec<String>, Failure> {
    let mut world = World::running();
    let replicas = world.view.soft.values_mut().flat_map(|soft| &mut soft.databases);
    let group = world.machine.state.databases["shop"].shards[&0].group;
    replicas.filter(|it| it.group == group).for_each(|it| it.state = CopyState::Broken);
    down.iter().for_each(|node| kill(&mut world.view, *node));
    let verifiers = [Role::Db, Role::Queue].map(|role| (role, "v".to_owned())).into();
    let prepared = Prepared { verifiers, ..Prepared::default() };
    let new = crate::plans::restore(request, None, prepared, &world.machine.state, &world.view)?;
    Ok(new.steps.into_iter().map(|step| step.name).chain([new.result]).collect())
}

#[test]
fn a_lost_store_is_created_anew_and_only_lost_keeps_the_others() {
    let only_lost = Restore { only_lost: true, ..backup() };
    assert_eq!(World::running().restore(&only_lost).unwrap_err().code, Code::Precondition);
    for request in [in_place(), only_lost] {
        let steps = plan_with_lost_database(&request, &[]).unwrap();
        let has = |text: &str| steps.iter().any(|step| step.contains(text));
        assert!(has("switch to the restored data") && !has("create"), "{steps:?}");
        assert_eq!(has("restore the queues of shop"), !request.only_lost);
        assert_eq!(has("its other stores were kept"), request.only_lost);
        let refused = plan_with_lost_database(&request, &[3]).unwrap_err();
        assert!(refused.next.contains("--confirm-fenced"), "{refused}");
        plan_with_lost_database(&Restore { confirm_fenced: true, ..request }, &[3]).unwrap();
    }
}
