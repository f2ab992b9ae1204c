use std::collections::BTreeMap;

use rung_api::probation::ProbationReport;
use rung_api::soft::{InstanceStatus, QueueStatus};
use rung_api::{Change, OperationState};
use rung_bundle::manifest::project::{Project, Service};
use rung_proto::{Digest, NodeId};

use super::*;
use crate::apply::Machine;
use crate::plans::{Prepared, plan};
use crate::reconcile::{Action, reconcile};
use crate::samples::{cluster, ids, proposal, view};
use crate::state::ReleaseRecord;
use crate::state::command::Command;
use crate::state::operation::Work;
use crate::state::sealed::ClusterKey;

/// An app with the worker `clock`, on nodes that report once a second.
struct World {
    machine: Machine,
    view: View,
    /// The time from a worker's signal to its exit.
    job_ms: u64,
    signaled_ms: BTreeMap<InstanceId, u64>,
    is_consumer: bool,
    /// The releases whose workers keep crashing.
    broken: Vec<u32>,
    /// Whether two workers have taken work at the same time.
    has_overlapped: bool,
    /// For each worker that started while another was exiting: the time since that one's signal.
    waits_ms: Vec<u64>,
}

impl World {
    fn new(keys: &str) -> Self {
        let machine = cluster(&["east", "east", "west"]);
        let view = View { voters: ids(&[1]), ..view(&machine.state) };
        let mut world = Self {
            machine,
            view,
            job_ms: 3_000,
            signaled_ms: BTreeMap::new(),
            is_consumer: false,
            broken: Vec::new(),
            has_overlapped: false,
            waits_ms: Vec::new(),
        };
        assert_eq!(world.deploy(keys), OperationState::Done);
        world.has_overlapped = false;
        world
    }

    fn deploy(&mut self, keys: &str) -> OperationState {
        let text = format!("name = 'shop'\n[worker.clock]\ncommand = 'tick'\n{keys}");
        let bundle = Digest([self.machine.state.index.to_le_bytes()[0]; 32]);
        let release = ReleaseRecord::new(bundle, 1, rung_bundle::parse_manifest(&text).unwrap(), 0);
        let verifiers = [Role::Queue, Role::Redis].map(|it| (it, "verifier".to_owned())).into();
        let prepared = Prepared { release: Some(release), verifiers, ..Prepared::default() };
        self.run(&Change::Deploy { bundle }, prepared)
    }

    fn set_env(&mut self) -> OperationState {
        let (app, set, unset) = ("shop".to_owned(), [].into(), Vec::new());
        let env = Some((ClusterKey::from_bytes([1; 32]).seal("env/shop", b"x"), Vec::new()));
        let change = Change::SetEnv { app, set, unset, no_rollback: false };
        self.run(&change, Prepared { env, ..Prepared::default() })
    }

    fn run(&mut self, change: &Change, prepared: Prepared) -> OperationState {
        let mut new = plan(change, prepared, &self.machine.state, &self.view).unwrap().unwrap();
        // No store runs here.
        new.steps.retain(|it| {
            !matches!(it.work, Work::DatabaseServes { .. } | Work::ReplicasVote { .. })
        });
        self.settle(Command::StartOperation(Box::new(new)));
        self.machine.state.operations.values().next_back().unwrap().state
    }

    fn settle(&mut self, first: Command) {
        let mut commands = vec![first];
        for _ in 0..150 {
            for command in commands.drain(..) {
                let entry = proposal(self.view.now_ms, command);
                let _ = self.machine.apply(self.machine.state.index + 1, &entry);
            }
            self.view.now_ms += 1_000;
            self.report();
            for action in reconcile(NodeId(1), &self.machine.state, &self.view) {
                if let Action::Propose(command) = action {
                    commands.push(command);
                }
            }
        }
    }

    fn report(&mut self) {
        let (state, now_ms) = (&self.machine.state, self.view.now_ms);
        let mut statuses = Vec::new();
        for record in state.instances.values() {
            let mut status =
                InstanceStatus::new(record.id, "shop", record.release, InstanceState::Healthy);
            if record.drain {
                status.since_ms = *self.signaled_ms.entry(record.id).or_insert(now_ms);
                let runs = now_ms < status.since_ms + self.job_ms;
                status.state = if runs { InstanceState::Draining } else { InstanceState::Stopped };
            } else if self.view.instance(record.node, record.id).is_none() {
                let exiting = state.instances.keys().filter_map(|id| self.signaled_ms.get(id));
                self.waits_ms.extend(exiting.map(|at_ms| now_ms - at_ms));
            }
            if self.broken.contains(&record.release) {
                let report =
                    ProbationReport { crashes: 2, was_healthy: true, ..Default::default() };
                (status.probation, status.is_crash_looping) = (Some(report), true);
            }
            statuses.push((record.node, status));
        }
        let working = state.instances.values().filter(|it| !it.drain);
        let working = Vec::from_iter(working.map(|it| it.id));
        self.has_overlapped |= working.len() > 1;
        let consumed_by = if self.is_consumer { working } else { Vec::new() };
        let queue = QueueStatus { app: "shop".to_owned(), consumed_by, ..QueueStatus::default() };
        for (node, soft) in &mut self.view.soft {
            let here = statuses.iter().filter(|it| it.0 == *node);
            soft.instances = here.map(|it| it.1.clone()).collect();
            (soft.queues, soft.applied_index) = (vec![queue.clone()], state.index);
        }
    }

    fn worker(&self) -> InstanceRecord {
        assert_eq!(self.machine.state.instances.len(), 1, "{:?}", self.machine.state.instances);
        self.machine.state.instances.values().next().unwrap().clone()
    }
}

#[test]
fn a_singleton_exits_before_its_successor_starts() {
    let changes: [fn(&mut World); 5] = [
        |world| assert_eq!(world.deploy(""), OperationState::Done),
        |world| assert_eq!(world.set_env(), OperationState::Done),
        |world| {
            let app = "shop".to_owned();
            world.settle(Command::All(Vec::from_iter(["east", "west"].map(|dc| {
                Command::SetTarget { app: app.clone(), dc: dc.to_owned(), release: 1 }
            }))));
        },
        |world| world.settle(Command::SetDraining { node: world.worker().node, on: true }),
        |world| world.settle(Command::SetDraining { node: world.worker().node, on: true }),
    ];
    let mut world = World::new("");
    for change in changes {
        let before = world.worker().id;
        change(&mut world);
        assert_ne!(world.worker().id, before);
        assert_eq!((world.has_overlapped, &world.waits_ms[..]), (false, &[][..]));
    }
}

#[test]
fn a_successor_waits_only_ten_seconds_for_a_long_job() {
    let mut world = World::new("");
    world.job_ms = 60_000;
    assert_eq!(world.deploy(""), OperationState::Done);
    assert!(!world.has_overlapped);
    assert!(matches!(world.waits_ms[..], [10_000..=12_000]), "{:?}", world.waits_ms);
}

#[test]
fn a_singleton_stays_while_no_node_can_take_its_successor() {
    let mut world = World::new("");
    let before = world.worker();
    let cordon = |node| Command::SetCordoned { node: NodeId(node), on: true };
    world.settle(Command::All((1..=3).map(cordon).collect()));
    world.settle(Command::SetDraining { node: before.node, on: true });
    assert_eq!(world.worker(), before);
}

#[test]
fn workers_that_share_their_work_overlap() {
    let backlog = "backlog = 'rq'\n[redis]";
    for keys in ["", "queue = 'clock'", backlog, "instances = '1..2'", "strategy = 'rolling'"] {
        let mut world = World::new(keys);
        world.is_consumer = keys.is_empty();
        assert_eq!(world.deploy(keys), OperationState::Done, "{keys}");
        assert!(world.has_overlapped, "{keys}");
    }
}

#[test]
fn compose_services_overlap_only_if_they_are_servers() {
    let proxy = Service {
        port: Some(80),
        depends_on: [("api".to_owned(), false)].into(),
        ..Service::default()
    };
    let services = [("proxy", proxy), ("api", Service::default()), ("clock", Service::default())];
    let services = services.map(|(name, service)| (name.to_owned(), service)).into();
    let mut manifest = crate::samples::manifest("shop", 1);
    manifest.project = Some(Box::new(Project { services, ..Project::default() }));
    let overlaps = ["proxy", "api", "clock"].map(|name| allows_overlap(&manifest, name));
    assert_eq!(overlaps, [true, true, false]);
}

#[test]
fn a_singleton_that_fails_its_probation_is_rolled_back() {
    let mut world = World::new("");
    world.broken = vec![2];
    assert_eq!(world.deploy(""), OperationState::RolledBack);
    assert_eq!((world.worker().release, world.has_overlapped), (1, false));
}

#[test]
fn a_singleton_that_was_crashing_before_blocks_no_deploy() {
    let mut world = World::new("");
    world.broken = vec![1, 2];
    world.report();
    assert_eq!(world.deploy(""), OperationState::Done);
    assert_eq!(world.worker().release, 2);
}
