//! The simulator: the real plan, apply and reconcile code against modelled nodes.
//!
//! The model is in `nodes`, `stores` and `jobs`. `histories` drives it with random changes and
//! faults, and checks the `invariants`; the other modules are scripted scenarios.
//! `docs/design/simulator.md` describes how to run and replay it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use rung_api::soft::{InstanceState, InstanceStatus, NodeSoftState};
use rung_api::{Change, NodeState, StepState};
use rung_proto::format::FORMAT;
use rung_proto::{Failure, GroupId, Incarnation, InstanceId, NodeId, OperationId, Role};

use crate::apply::Machine;
use crate::decisions::rollout::Verdict;
use crate::plans::{Planned, Prepared, plan};
use crate::queries::view::{Liveness, View};
use crate::reconcile::{Action, reconcile};
use crate::samples::{Random, create_cluster_in, node, proposal};
use crate::state::command::{Answer, Command, Outcome, Proposal};
use crate::state::operation::OperationRecord;
use crate::state::{State, StoreKind};

mod changes;
mod faults;
mod histories;
mod invariants;
mod jobs;
mod losses;
mod name_servers;
mod nodes;
mod operations;
mod pairs;
mod regions;
mod retiring;
mod scheduling;
mod stores;
mod upgrade;
mod variables;

const GIB: u64 = 1 << 30;
const DISK: u64 = 1000 * GIB;

/// A node as it really is.
#[derive(Clone)]
struct Node {
    alive: bool,
    paused: bool,
    started_ms: u64,
    /// When it stopped answering.
    silent_since: Option<u64>,
    /// The last state that it has received.
    follows: Rc<State>,
    /// The part of its report that does not follow from its processes and replicas.
    report: NodeSoftState,
    /// Disk space that other programs use.
    other_bytes: u64,
    /// The complete generations of volumes, with their apps.
    volumes: BTreeMap<u64, (String, stores::Writes)>,
    processes: BTreeMap<InstanceId, Process>,
    broken: BTreeSet<Role>,
    /// Processes with these variables crash.
    bad_env_version: Option<u64>,
    /// The newest format that its program understands.
    format: u32,
}

#[derive(Clone)]
struct Process {
    status: InstanceStatus,
    /// When the next thing happens to it.
    next_ms: u64,
    bad: bool,
}

#[derive(Clone)]
pub(crate) struct World {
    machine: Machine,
    now: u64,
    random: Random,
    nodes: BTreeMap<NodeId, Node>,
    voters: BTreeSet<NodeId>,
    leader: Option<NodeId>,
    /// What the leader's node last heard.
    heard: View,
    tick_ms: u64,
    groups: BTreeMap<GroupId, stores::Group>,
    /// The writes in the backup, by folder.
    backups: BTreeMap<String, stores::Writes>,
    /// The percentage of the jobs of restores and upgrades that fail.
    job_failures: u64,
    /// When the control state or a group last changed.
    changed_ms: u64,
    /// The duration of each reconcile pass.
    passes: Vec<Duration>,
    /// Whether every entry is compared with the state before it, which is slow for large states.
    checks_log: bool,
    /// When a change of voters that is under way takes effect.
    voter_change: Option<(u64, BTreeSet<NodeId>)>,
    next_election_ms: u64,
    /// Digests of releases whose processes crash.
    bad: BTreeSet<rung_proto::Digest>,
    /// Who follows the log by deltas only.
    shadow: Rc<State>,
    /// How often each step was finished: operation, whether undoing, step.
    steps: BTreeMap<(OperationId, bool, usize), u32>,
    /// Healthy instances that an app must have at every moment.
    floors: BTreeMap<String, usize>,
    /// The runner dies after this many more proposals were committed.
    runner_dies_after: Option<usize>,
    runner_died: bool,
    committed: usize,
    /// Another node that also believes it leads and proposes the same.
    two_leaders: bool,
    /// That of the nodes that join.
    format: u32,
}

impl World {
    /// `dcs[i]` is the data center of node i + 1; each joins when the cluster
    /// has come to rest.
    fn launch(seed: u64, dcs: &[&str]) -> Self {
        Self::launch_in(FORMAT, seed, dcs)
    }

    /// The same by a version that knows no newer format.
    fn launch_in(format: u32, seed: u64, dcs: &[&str]) -> Self {
        let mut world = Self {
            machine: Machine::default(),
            now: 1_000_000,
            random: Random(seed),
            nodes: BTreeMap::new(),
            voters: BTreeSet::from([NodeId(1)]),
            leader: Some(NodeId(1)),
            heard: View::default(),
            tick_ms: 100,
            groups: BTreeMap::new(),
            backups: BTreeMap::new(),
            job_failures: 0,
            changed_ms: 0,
            passes: Vec::new(),
            checks_log: true,
            voter_change: None,
            next_election_ms: 0,
            bad: BTreeSet::new(),
            shadow: Rc::default(),
            steps: BTreeMap::new(),
            floors: BTreeMap::new(),
            runner_dies_after: None,
            runner_died: false,
            committed: 0,
            two_leaders: false,
            format,
        };
        for (number, dc) in (1..).zip(dcs) {
            world.join(number, dc);
            world.settle();
        }
        world
    }

    /// The launch's five nodes, alternating between two data centers.
    fn five(seed: u64) -> Self {
        Self::launch(seed, &["east", "west", "east", "west", "east"])
    }

    fn join(&mut self, number: u64, dc: &str) {
        let record = node(number, dc);
        let token = [9; 32];
        let outcome = if number == 1 {
            self.commit(create_cluster_in(self.format, record), None)
                .expect("the cluster is created");
            self.commit(
                Command::CreateToken { hash: token, expires_ms: u64::MAX, uses: 1000 },
                None,
            )
        } else {
            let mut key = [number as u8; 32];
            key[0] = (number >> 8) as u8;
            self.commit(Command::AdmitNode { token, key, node: Box::new(record) }, None)
        };
        outcome.expect("the node joins");
        let node = Node {
            alive: true,
            paused: false,
            started_ms: 0,
            silent_since: None,
            follows: Rc::clone(&self.shadow),
            report: nodes::hardware(NodeId(number)),
            other_bytes: 0,
            volumes: BTreeMap::new(),
            processes: BTreeMap::new(),
            broken: BTreeSet::new(),
            bad_env_version: None,
            format: self.format,
        };
        self.nodes.insert(NodeId(number), node);
    }

    fn state(&self) -> &State {
        &self.machine.state
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node")
    }

    // The log.

    fn commit(&mut self, command: Command, if_index: Option<u64>) -> Outcome {
        let index = self.machine.state.index + 1;
        let entry = Proposal { if_index, ..proposal(self.now, command) };
        if std::env::var_os("RUNG_TRACE").is_some() {
            eprintln!("{} {:?}", self.now, entry.command);
        }
        let before = self.checks_log.then(|| self.machine.clone());
        let (outcome, delta) = self.machine.apply(index, &entry);
        if let Some(mut before) = before {
            self.check_operations(&before.state);
            if outcome.is_err() {
                before.state.index = index;
                assert_eq!(before, self.machine, "a refusal changed something: {entry:?}");
            } else {
                self.count_steps(&entry.command, &before.state);
            }
        }
        Rc::make_mut(&mut self.shadow).follow(delta).expect("the delta is newer");
        if index.is_multiple_of(32) {
            assert_eq!(*self.shadow, self.machine.state, "following by deltas differs");
        }
        self.changed_ms = self.now;
        self.committed += 1;
        outcome
    }

    fn count_steps(&mut self, command: &Command, before: &State) {
        let Command::AdvanceOperation { id, update } = command else { return };
        let ends = matches!(update.to, StepState::Done | StepState::Failed);
        if ends && before.operations.contains_key(id) {
            *self.steps.entry((*id, update.undoing, update.step)).or_default() += 1;
        }
    }

    fn check_operations(&self, before: &State) {
        let after = &self.machine.state;
        for (id, old) in before.operations.iter().filter(|(_, old)| old.state.is_finished()) {
            let new = after.operations.get(id);
            assert!(new.is_none_or(|new| new == old), "a finished operation changed");
        }
        let mut subjects = BTreeSet::new();
        for running in after.operations.values().filter(|o| !o.state.is_finished()) {
            for subject in &running.subjects {
                assert!(subjects.insert(subject), "two operations change {subject}");
            }
        }
    }

    // What nodes do.

    fn answers(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.alive && !node.paused)
    }

    fn die(&mut self, node: NodeId) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.alive = false;
            node.processes.clear();
            node.report.restores.clear();
            node.report.database_upgrades.clear();
            node.report.incarnation.0 += 1;
            node.silent_since.get_or_insert(self.now);
        }
    }

    fn pause(&mut self, node: NodeId) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.paused = true;
            node.silent_since.get_or_insert(self.now);
        }
    }

    fn return_to_life(&mut self, node: NodeId) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.started_ms = node.silent_since.map_or(node.started_ms, |_| self.now);
            (node.alive, node.paused, node.silent_since) = (true, false, None);
        }
    }

    fn run_nodes(&mut self) {
        let now = self.now;
        for (id, node) in &mut self.nodes {
            if !node.alive {
                continue;
            }
            if !node.paused && self.random.chance(70) {
                node.follows = Rc::clone(&self.shadow);
            }
            node.processes.values_mut().for_each(|process| process.step(now, &mut self.random));
            if !node.paused {
                node.reconcile(*id, now, &mut self.random, &self.bad);
            }
        }
    }

    fn hear(&mut self, percent: u64) {
        let mut reports = BTreeMap::new();
        for (id, node) in &self.nodes {
            // Down after two seconds of silence, as membership would say.
            let state = match node.silent_since {
                None => Liveness { state: NodeState::Alive, since_ms: node.started_ms },
                Some(since) if self.now - since < 2_000 => {
                    Liveness { state: NodeState::Suspect, since_ms: since }
                }
                Some(since) => Liveness { state: NodeState::Down, since_ms: since + 2_000 },
            };
            self.heard.members.insert(*id, state);
            if node.silent_since.is_none() && self.random.chance(percent) {
                reports.insert(*id, node.says());
            }
        }
        self.report_stores(&mut reports);
        for (id, report) in reports {
            self.heard.soft.insert(id, report.into());
        }
        let removed: Vec<NodeId> = self.state().removed.keys().copied().collect();
        for id in removed {
            self.heard.members.remove(&id);
            self.heard.soft.remove(&id);
            self.nodes.remove(&id);
        }
    }

    fn view(&self) -> View {
        View {
            now_ms: self.now,
            members: self.heard.members.clone(),
            soft: self.heard.soft.clone(),
            voters: self.voters.clone(),
            leader: self.leader,
            voters_changing: false,
        }
    }

    // What leads.

    fn has_quorum(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|voter| self.answers(**voter)).count() * 2 > voters.len()
    }

    fn elect(&mut self) {
        let fine = |leader: &NodeId| self.voters.contains(leader) && self.answers(*leader);
        if self.leader.as_ref().is_some_and(fine) && self.has_quorum(&self.voters) {
            self.next_election_ms = self.now + 500;
            return;
        }
        self.leader = None;
        if self.now < self.next_election_ms || !self.has_quorum(&self.voters) {
            return;
        }
        let able: Vec<NodeId> =
            self.voters.iter().copied().filter(|voter| self.answers(*voter)).collect();
        self.leader = Some(self.random.pick(&able));
    }

    fn lead(&mut self) {
        let Some(leader) = self.leader else { return };
        let state = Rc::clone(&self.shadow);
        let (view, mut actions) = (self.view(), Vec::new());
        // No app has traffic here, so every release passes its watch.
        for watching in crate::decisions::rollout::watching(&state) {
            if let Verdict::Update(update) = watching.judge(&[], &[], &state, &view) {
                let (id, update) = (watching.operation.id, Box::new(update));
                actions.push(Action::Propose(Command::AdvanceOperation { id, update }));
            }
        }
        let started = Instant::now();
        actions.extend(reconcile(leader, &state, &view));
        self.passes.push(started.elapsed());
        self.check_placements(&actions);
        self.carry_out(actions.clone(), state.index);
        if self.two_leaders {
            self.carry_out(actions, state.index);
        }
    }

    /// As the node's leader loop does: placements together and only upon the
    /// state that they were made from, the rest one by one.
    fn carry_out(&mut self, actions: Vec<Action>, index: u64) {
        let (mut placements, mut steps) = (Vec::new(), Vec::new());
        for action in actions {
            match action {
                Action::Propose(step @ Command::AdvanceOperation { .. }) => steps.push(step),
                Action::Propose(command) => placements.push(command),
                Action::ChangeVoters(voters) => self.begin_voter_change(voters),
                Action::TransferLeadership(to) => {
                    assert!(self.voters.contains(&to), "only a voter leads");
                    if self.answers(to) {
                        self.leader = Some(to);
                    }
                }
            }
        }
        if !placements.is_empty() && !self.runner_died {
            let is_fresh = index == self.state().index;
            let outcome = self.commit(Command::All(placements), Some(index));
            assert!(
                !is_fresh || outcome.is_ok(),
                "the leader's decisions are refused: {outcome:?}"
            );
            self.count_down();
        }
        for step in steps {
            if self.runner_died {
                break;
            }
            let _ = self.commit(step, None);
            self.count_down();
        }
        if std::mem::take(&mut self.runner_died) {
            let others: Vec<NodeId> = self.voters.iter().copied().collect();
            self.leader = Some(self.random.pick(&others));
            self.hear(100);
        }
    }

    fn count_down(&mut self) {
        if let Some(left) = &mut self.runner_dies_after {
            *left = left.saturating_sub(1);
            if *left == 0 {
                self.runner_dies_after = None;
                self.runner_died = true;
            }
        }
    }

    fn check_placements(&self, actions: &[Action]) {
        let view = self.view();
        for action in actions {
            let Action::Propose(Command::PlaceInstance { node, app, .. }) = action else {
                continue;
            };
            let is_bound = self.state().apps[app].uses_volume();
            let record = &self.state().nodes[node];
            assert!(is_bound || !record.cordoned, "an instance was placed on a cordoned node");
            assert!(is_bound || !record.draining, "an instance was placed on a draining node");
            assert!(view.is_up(*node), "an instance was placed on a node that is down");
        }
    }

    fn begin_voter_change(&mut self, voters: BTreeSet<NodeId>) {
        if self.voter_change.is_some() {
            return;
        }
        assert!(!voters.is_empty());
        let view = self.view();
        let possible = crate::queries::roles::candidates(Role::Control, self.state(), &view);
        let may_vote = |node: &&crate::state::NodeRecord| {
            let votes = self.voters.contains(&node.id);
            !node.draining
                && node.pins.get(&Role::Control) != Some(&crate::state::Pin::Exclude)
                && (votes || possible.iter().any(|other| other.id == node.id))
        };
        let eligible = self.state().nodes.values().filter(may_vote).count();
        let want = match eligible.min(self.state().role(Role::Control).want as usize) {
            4 => 3,
            other => other,
        };
        let least = want.min(self.voters.len());
        assert!(voters.len() >= least, "{:?} shrank to {voters:?}", self.voters);
        self.voter_change = Some((self.now + 300, voters));
    }

    fn change_voters(&mut self) {
        let Some((at, voters)) = self.voter_change.clone() else { return };
        if self.now < at {
            return;
        }
        self.voter_change = None;
        let ready = voters.difference(&self.voters).all(|new| self.answers(*new));
        if ready && self.has_quorum(&self.voters) && self.has_quorum(&voters) {
            self.voters = voters;
        }
    }

    fn tick(&mut self) {
        self.tick_hearing(70);
    }

    /// The leader receives this percentage of the reports.
    fn tick_hearing(&mut self, percent: u64) {
        self.now += self.tick_ms;
        self.run_nodes();
        self.run_jobs();
        self.run_groups();
        self.hear(percent);
        self.elect();
        self.change_voters();
        self.lead();
        self.check_floors();
    }

    fn check_floors(&self) {
        for (app, floor) in &self.floors {
            let healthy = self.serving(app);
            assert!(healthy >= *floor, "{app} has {healthy} of {floor} at {}", self.now);
        }
    }

    /// Web processes that really take requests and were not told to stop.
    fn serving(&self, app: &str) -> usize {
        self.serving_by(app, None)
    }

    fn serving_by(&self, app: &str, process: Option<&str>) -> usize {
        let processes = self.state().processes_of(app, process);
        processes.filter(|i| !i.drain && self.is_serving(i.id)).count()
    }

    fn is_serving(&self, id: InstanceId) -> bool {
        let healthy = |node: &Node| {
            node.processes.get(&id).is_some_and(|p| p.status.state == InstanceState::Healthy)
        };
        self.nodes.values().any(|node| node.alive && !node.paused && healthy(node))
    }

    fn is_quiet(&self) -> bool {
        let state = self.state();
        let Some(leader) = self.leader else { return false };
        let seen = |(id, node): (&NodeId, &Node)| {
            // Its silence was noticed and the time of grace is over, too.
            node.silent_since.is_some_and(|since| self.now > since + 6_000)
                || (self.answers(*id) && node.follows.index == state.index && node.reflects())
        };
        self.voter_change.is_none()
            && self.changed_ms < self.now
            && state.operations.values().all(|operation| operation.state.is_finished())
            && self.nodes.iter().all(seen)
            && reconcile(leader, state, &self.view()).is_empty()
    }

    /// Runs until nothing changes any more.
    fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..12_000 {
            self.tick();
            quiet = if self.is_quiet() { quiet + 1 } else { 0 };
            if quiet == 20 {
                assert_eq!(*self.shadow, self.machine.state);
                return;
            }
        }
        let leader = self.leader;
        let next = leader.map(|leader| reconcile(leader, self.state(), &self.view()));
        panic!("the world does not come to rest; leader {leader:?}, next {next:?}");
    }

    // What people do.

    fn plan(&self, change: &Change, prepared: Prepared) -> Result<Planned, Failure> {
        plan(change, prepared, self.state(), &self.view())
    }

    /// Starts an operation; nothing when there is nothing to do.
    fn begin(&mut self, change: &Change, prepared: Prepared) -> Result<OperationId, Failure> {
        let planned = self.plan(change, prepared)?;
        let new = planned.unwrap_or_else(|| panic!("{change:?} does nothing"));
        match self.commit(Command::StartOperation(Box::new(new)), None)? {
            Answer::Operation(id) => Ok(id),
            other => panic!("an operation was started and gave {other:?}"),
        }
    }

    fn operation(&self, id: OperationId) -> &OperationRecord {
        &self.state().operations[&id]
    }

    fn owners(&self, role: Role) -> Vec<u64> {
        match role {
            Role::Control => self.voters.iter().map(|node| node.0).collect(),
            _ => self.state().role(role).owners.keys().map(|node| node.0).collect(),
        }
    }

    fn hosts(&self, app: &str) -> Vec<u64> {
        let mut hosts: Vec<u64> = self.state().instances_of(app).map(|i| i.node.0).collect();
        hosts.sort_unstable();
        hosts
    }
}

/// How many seeds to try: `RUNG_SEEDS`, or a few.
fn seeds(default: u64) -> u64 {
    std::env::var("RUNG_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
