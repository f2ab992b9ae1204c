use rung_api::soft::{InstanceState, InstanceStatus};
use rung_api::{Change, NodeState};
use rung_proto::run::Usage;
use rung_proto::{Digest, InstanceId};

use super::*;
use crate::apply::Machine;
use crate::decisions::autoscale::Autoscaler;
use crate::plans::{Prepared, plan};
use crate::queries::view::Liveness;
use crate::reconcile::{Action, reconcile};
use crate::samples::{Random, cluster, kill, proposal, view};
use crate::state::command::{Command, PlacementCommand};
use crate::state::{AppRecord, NodeRecord, ReleaseRecord};

const WEB: &str = "[web]\ncommand = 'web'\n";
const WORKER: &str = "[worker.w]\ncommand = 'work'\n";

/// Nodes with 8 GiB and 4 cores, on which processes start within one pass.
struct World {
    machine: Machine,
    view: View,
    /// Adjusts the status of an instance, which is healthy and idle by default.
    report: Report,
}

type Report = Box<dyn FnMut(&InstanceRecord, &mut InstanceStatus)>;

impl World {
    /// Only the first `up` nodes are running.
    fn new(dcs: &[&str], up: u64) -> Self {
        let machine = cluster(dcs);
        let mut view = view(&machine.state);
        for soft in view.soft.values_mut() {
            (soft.host.memory_total, soft.host.cores) = (8 << 30, 4);
        }
        (up + 1..=dcs.len() as u64).for_each(|node| kill(&mut view, node));
        Self { machine, view, report: Box::new(|_, _| ()) }
    }

    fn start_nodes(&mut self) {
        let alive = Liveness { state: NodeState::Alive, since_ms: self.view.now_ms };
        self.view.members.values_mut().for_each(|member| *member = alive);
    }

    fn apply(&mut self, command: Command) {
        let index = self.machine.state.index + 1;
        self.machine.apply(index, &proposal(self.view.now_ms, command)).0.unwrap();
    }

    /// Returns the names of the steps.
    fn begin_deploy(&mut self, name: &str, sections: &str) -> String {
        let text = format!("name = '{name}'\ndomain = '{name}.test'\n{sections}");
        let bundle = Digest([self.machine.state.index as u8; 32]);
        let release = ReleaseRecord::new(bundle, 1, rung_bundle::parse_manifest(&text).unwrap(), 0);
        let prepared = Prepared { release: Some(release), ..Prepared::default() };
        let planned = plan(&Change::Deploy { bundle }, prepared, &self.machine.state, &self.view);
        let operation = planned.unwrap().unwrap();
        let steps: Vec<_> = operation.steps.iter().map(|step| step.name.clone()).collect();
        self.apply(Command::StartOperation(Box::new(operation)));
        steps.join("\n")
    }

    /// Adds apps without an operation.
    fn add(&mut self, count: usize, sections: &str) {
        for _ in 0..count {
            let app = format!("a{}", self.machine.state.apps.len());
            let text = format!("name = '{app}'\ndomain = '{app}.test'\n{sections}");
            let manifest = Box::new(rung_bundle::parse_manifest(&text).unwrap());
            let (release, digest) = (1, Digest([1; 32]));
            self.apply(Command::PutRelease {
                app: app.clone(),
                release,
                digest,
                size: 1,
                manifest,
            });
            self.apply(Command::SetCurrent { app, release });
        }
        self.run(10);
    }

    /// Runs a pass every five seconds. Returns the number of processes that were started.
    fn run(&mut self, seconds: u64) -> u64 {
        let first_id = self.machine.state.next_id;
        for _ in 0..seconds / 5 {
            self.view.now_ms += 5_000;
            for action in reconcile(NodeId(1), &self.machine.state, &self.view) {
                if let Action::Propose(command) = action {
                    self.apply(command);
                }
            }
            let state = &self.machine.state;
            for (node, soft) in &mut self.view.soft {
                soft.applied_index = state.index;
                soft.instances.clear();
                for it in state.instances.values().filter(|it| it.node == *node && !it.drain) {
                    let mut status = InstanceStatus::new(it.id, &it.app, 1, InstanceState::Healthy);
                    (self.report)(it, &mut status);
                    soft.instances.push(status);
                }
            }
        }
        self.machine.state.next_id - first_id
    }

    fn counts(&self) -> Vec<usize> {
        let state = &self.machine.state;
        let on = |node| state.instances.values().filter(|it| it.node == node && !it.drain).count();
        state.nodes.keys().copied().map(on).collect()
    }

    fn ids(&self) -> Vec<InstanceId> {
        self.machine.state.instances.keys().copied().collect()
    }
}

#[test]
fn apps_fill_nodes_in_proportion_to_their_memory() {
    let mut world = World::new(&["east"; 3], 3);
    world.view.soft.get_mut(&NodeId(3)).unwrap().host.memory_total = 32 << 30;
    world.add(12, &format!("{WEB}memory = '2GB'\n{WORKER}memory = '2GB'"));
    assert_eq!(world.counts(), [4, 4, 16]);
    assert_eq!(shortages(&world.machine.state, &world.view), [""; 0]);
    assert_eq!(world.run(120), 0);
}

#[test]
fn a_deploy_beyond_the_capacity_succeeds_and_names_the_resource() {
    for (limit, resource) in [("memory = '5GB'", "memory"), ("cpu = 3", "CPU")] {
        let mut world = World::new(&["east"], 1);
        let sections = format!("{WEB}{limit}");
        assert!(!world.begin_deploy("first", &sections).contains("warning"));
        world.run(60);
        let expected = format!("not enough {resource} on n1");
        assert!(world.begin_deploy("second", &sections).contains(&expected));
        world.run(60);
        assert_eq!(world.counts(), [2]);
        let (state, view) = (&world.machine.state, &world.view);
        assert!(matches!(&shortages(state, view)[..], [only] if only.starts_with(&expected)));
        assert!(Autoscaler::default().explain(state, view)[0].why.contains(&expected));
    }
}

#[test]
fn a_first_deploy_checks_a_process_that_lands_in_a_finished_data_center() {
    let mut world = World::new(&["east", "west"], 2);
    world.add(1, WEB);
    world.report = Box::new(|_, status| status.state = InstanceState::Starting);
    world.begin_deploy("shop", WEB);
    while !world.machine.state.apps["shop"].targets.contains_key("west") {
        world.run(5);
    }
    world.apply(Command::SetCordoned { node: NodeId(2), on: true });
    world.run(30);
    assert_eq!((world.counts(), world.machine.state.apps["shop"].current), (vec![2, 0], None));
}

#[test]
fn new_nodes_get_their_share_after_a_delay_and_a_few_at_a_time() {
    let mut world = World::new(&["east", "east", "west", "west"], 1);
    world.add(12, WEB);
    world.run(120);
    world.start_nodes();
    let moves = planned_moves(&world.machine.state, &world.view);
    assert_eq!((moves.len(), &*moves[0]), (9, "move a web process of a0 from n1 to n2"));
    assert_eq!(world.run(55), 0);
    world.machine.state.scheduling.paused = true;
    assert_eq!(world.run(60), 0);
    world.machine.state.scheduling.paused = false;
    world.report = Box::new(|record, status| {
        if record.node != NodeId(1) {
            status.state = InstanceState::Starting;
        }
    });
    assert_eq!((world.run(60), world.counts()[0]), (4, 12));
    world.report = Box::new(|_, _| ());
    assert_eq!((world.run(900), world.counts()), (5, vec![3; 4]));
    assert_eq!(planned_moves(&world.machine.state, &world.view), [""; 0]);
}

#[test]
fn a_process_whose_replacement_crashes_stays() {
    for (apps, instances) in [(2, 1), (1, 2)] {
        let mut world = World::new(&["east", "west"], 1);
        world.add(apps, &format!("{WEB}instances = {instances}"));
        let before = world.ids();
        world.report = Box::new(|record, status| {
            if record.node == NodeId(2) {
                (status.state, status.restarts) = (InstanceState::Starting, 1);
            }
        });
        world.start_nodes();
        assert_eq!(world.run(300), apps as u64, "one attempt for each app");
        assert_eq!(world.ids()[..2], before);
    }
}

#[test]
fn only_workers_that_are_known_to_be_idle_move() {
    let start = |queue: &str| {
        let mut world = World::new(&["east"; 2], 1);
        world.add(1, &format!("{WORKER}instances = 2\n{queue}"));
        world.start_nodes();
        world
    };
    let mut world = start("queue = 'jobs'");
    let before = world.ids();
    let busy = || -> Report { Box::new(|_, status| status.held = 1) };
    world.report = busy();
    assert_eq!(world.run(120), 0);
    world.report = Box::new(|_, _| ());
    world.run(5);
    // It takes a job while its successor starts.
    world.report = busy();
    assert_eq!((world.run(120), &world.ids()[..2]), (1, &before[..]));
    world.report = Box::new(|_, _| ());
    assert_eq!((world.run(20), world.counts()), (0, vec![1, 1]));

    let mut world = start("");
    assert_eq!(world.run(120), 0);
    world.machine.state.scheduling.requested_ms = Some(world.view.now_ms);
    assert_eq!((world.run(20), world.counts()), (1, vec![1, 1]));
}

#[test]
fn measured_use_separates_heavy_processes_and_noise_moves_nothing() {
    let mut world = World::new(&["east"; 3], 3);
    world.add(18, WEB);
    let on_first = world.machine.state.instances.values().filter(|it| it.node == NodeId(1));
    let heavy: BTreeSet<String> = on_first.map(|it| it.app.clone()).collect();
    let (apps, mut random) = (heavy.clone(), Random(1));
    world.report = Box::new(move |record, status| {
        let scale = if apps.contains(&record.app) { 6 } else { 1 };
        let millicpus = scale * random.between(85, 115) as u32;
        status.average_usage = Some(Usage { millicpus, ..Usage::default() });
    });
    world.run(900);
    let instances = world.machine.state.instances.values();
    let left = instances.filter(|it| it.node == NodeId(1) && heavy.contains(&it.app)).count();
    assert!((2..=3).contains(&left), "{left}");
    assert_eq!(world.run(1_800), 0);
}

#[test]
fn scaling_one_app_in_moves_no_other() {
    let mut world = World::new(&["east"; 5], 5);
    world.add(4, WEB);
    world.apply(Command::SetWebWant { app: "a0".to_owned(), want: 0 });
    assert_eq!((world.run(120), world.ids().len()), (0, 3));
}

#[test]
fn processes_that_must_not_overlap_are_not_moved() {
    let mut world = World::new(&["east"; 2], 1);
    world.add(4, &format!("{WEB}strategy = 'replace'"));
    world.start_nodes();
    assert_eq!(world.run(120), 0);
}

#[test]
fn autoscaled_processes_grow_and_move_with_the_traffic() {
    let mut world = World::new(&["east", "west"], 2);
    world.add(1, &format!("{WEB}instances = '2..9'"));
    for (east, want, counts) in [(0, 6, [1, 5]), (75, 8, [6, 2]), (75, 2, [1, 1])] {
        let traffic = [("east".to_owned(), east), ("west".to_owned(), 100 - east)].into();
        let app = "a0".to_owned();
        world.apply(Command::Placement(PlacementCommand::SetTraffic { app: app.clone(), traffic }));
        world.apply(Command::SetWant { app, process: None, want });
        world.run(30);
        assert_eq!((world.run(120), world.counts()), (0, counts.to_vec()));
    }
}

#[test]
fn mixed_apps_on_mixed_nodes_come_to_rest() {
    for seed in 0..12 {
        let mut random = Random(seed);
        let dcs: Vec<_> = (0..6).map(|_| random.pick(&["east", "west", "north"])).collect();
        let mut world = World::new(&dcs, 2);
        for soft in world.view.soft.values_mut() {
            (soft.host.memory_total, soft.host.cores) =
                (random.between(2, 16) << 30, random.between(1, 8) as u32);
        }
        let mut wanted = 0;
        for _ in 0..5 {
            let (count, memory) = (random.between(1, 7), random.between(100, 3_000));
            let limits = format!("instances = {count}\nmemory = '{memory}MB'\n");
            world.add(1, &format!("{WEB}{limits}{WORKER}queue = 'q'\ncpu = 1"));
            wanted += count as usize + 1;
        }
        world.start_nodes();
        let mut started = Vec::new();
        for _ in 0..10 {
            world.view.now_ms += 600_000;
            started.push(world.run(40));
        }
        assert_eq!(
            (&started[8..], world.ids().len()),
            (&[0; 2][..], wanted),
            "{seed}: {started:?}"
        );
    }
}

#[test]
fn five_hundred_nodes_are_filled_and_rebalanced_evenly() {
    let mut world = World::new(&["dc1"], 1);
    world.add(1, &format!("{WEB}instances = 3"));
    let mut state = world.machine.state;
    let (first, app) = (state.nodes[&NodeId(1)].clone(), state.apps["a0"].clone());
    let record = std::mem::take(&mut state.instances).into_values().next().unwrap();
    for joined in 1..=500 {
        let (id, name, dc) = (NodeId(joined), format!("n{joined}"), format!("dc{}", joined % 5));
        state.nodes.insert(id, NodeRecord { id, name, dc, joined, ..first.clone() });
    }
    for name in (0..1_000).map(|number| format!("a{number}")) {
        state.apps.insert(name.clone(), AppRecord { name, ..app.clone() });
    }
    let mut view = view(&state);
    let members = view.members.clone();
    (301..=500).for_each(|node| kill(&mut view, node));
    while state.instances.len() < 3_000 {
        let layout = Layout::new(&state, &view);
        let commands: Vec<_> =
            crate::decisions::instances::changes(&layout, &state, &view).collect();
        assert!(!commands.is_empty());
        for command in commands {
            let Command::PlaceInstance { app, node, .. } = command else { panic!("{command:?}") };
            let id = InstanceId(state.instances.len() as u64);
            let status = InstanceStatus::new(id, &app, 1, InstanceState::Healthy);
            view.soft.get_mut(&node).unwrap().instances.push(status);
            state.instances.insert(id, InstanceRecord { id, app, node, ..record.clone() });
        }
    }
    assert_eq!(planned_moves(&state, &view), [""; 0]);
    view.members = members;
    let moves = planned_moves(&state, &view).len();
    assert!((1_200..1_400).contains(&moves), "{moves} moves give 200 nodes six processes each");
}

#[test]
fn an_isolated_app_prefers_nodes_that_enforce_it_but_runs_without_them() {
    let mut world = World::new(&["a", "a", "a"], 3);
    world.view.soft.get_mut(&NodeId(1)).unwrap().sandbox_error = Some("no BPF".to_owned());
    world.add(2, &format!("sandbox = true\n{WEB}instances = 3"));
    world.run(1800);
    assert_eq!(world.counts()[0], 0);
    for node in [2, 3] {
        world.apply(Command::SetDraining { node: NodeId(node), on: true });
    }
    world.run(300);
    assert_eq!(world.counts(), [6, 0, 0]);
}
