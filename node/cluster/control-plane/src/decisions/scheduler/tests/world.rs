//! A cluster whose groups change their members by the real [`member_step`], at random speeds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rung_proto::api::{Change, NodeState, OperationState};
use rung_proto::soft::{
    CopyKind, CopyState, CopyStatus, InstanceState, InstanceStatus, ReplicaUse,
};
use rung_proto::{GroupId, NodeId, Role};

use crate::apply::Machine;
use crate::decisions::databases::{MemberStep, Seen, Wanted, member_step};
use crate::queries::databases::{best_voters, copies};
use crate::queries::upgrade;
use crate::queries::view::{Liveness, View};
use crate::reconcile::Action;
use crate::samples::{Random, cluster};
use crate::state::command::{Command, DatabaseCommand};
use crate::state::{ShardRecord, State, StoreKind};

const TICK_MS: u64 = 4_000;
pub const GIB: u64 = 1 << 30;
pub const DISK: u64 = 1000 * GIB;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Group {
    pub primary: Option<NodeId>,
    pub voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    /// The members that have the data.
    pub holders: BTreeSet<NodeId>,
    pub bytes: u64,
    pub is_busy: bool,
}

pub struct World {
    pub machine: Machine,
    pub view: View,
    pub groups: BTreeMap<GroupId, Group>,
    /// Disk space that other programs use.
    pub other_bytes: BTreeMap<NodeId, u64>,
    pub random: Random,
    /// Fail if a group gives up a replica, a vote or a data center.
    pub checks_redundancy: bool,
    /// The most replicas that one node has been receiving at once.
    pub max_incoming: usize,
    pub passes: Vec<Duration>,
}

impl Group {
    /// The working replicas and voters, up to the wanted three, and the voters' data centers.
    pub fn redundancy(&self, state: &State, view: &View) -> [usize; 3] {
        let up = || self.holders.iter().filter(|node| view.is_up(**node));
        let voters = || up().filter(|node| self.voters.contains(node));
        let dcs: BTreeSet<_> = voters().map(|node| &state.nodes[node].dc).collect();
        [up().count(), voters().count(), dcs.len()].map(|count| count.min(3))
    }

    fn step(&mut self, shard: &ShardRecord, state: &State, view: &View, random: &mut Random) {
        let copies = copies(shard, state);
        let all = copies.iter().chain(&shard.witness).chain(&self.voters).chain(&self.learners);
        let up: BTreeSet<NodeId> = all.copied().filter(|node| view.is_up(*node)).collect();
        let electors = &self.voters & &up;
        let primary = self.primary.filter(|node| up.contains(node)).or(electors.first().copied());
        self.primary = primary.filter(|_| electors.len() * 2 > self.voters.len());
        let Some(me) = self.primary else { return };
        self.holders.extend(self.learners.intersection(&up).filter(|_| random.chance(60)));
        let seen = Seen {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            open: up.clone(),
            caught_up: self.holders.clone(),
            able: &(&self.holders & &up) & &copies,
            up,
            ..Seen::default()
        };
        let voters = best_voters(shard, Some(me), &self.voters, state);
        let preferred = upgrade::preferred_primary(shard, state, view);
        match member_step(me, &Wanted { copies, witness: shard.witness, voters, preferred }, &seen)
        {
            Some(MemberStep::AddLearner(node)) => self.learners.extend([node]),
            Some(MemberStep::RemoveLearner(node)) => self.learners.retain(|it| *it != node),
            Some(MemberStep::HandOver(node)) => self.primary = Some(node),
            Some(MemberStep::ChangeVoters(voters)) => {
                self.learners = &(&self.learners | &self.voters) - &voters;
                self.voters = voters;
            }
            None => {}
        }
        self.holders.retain(|node| self.voters.contains(node) || self.learners.contains(node));
    }

    fn is_idle(&self, shard: &ShardRecord, view: &View) -> bool {
        self.voters == shard.placement.replicas
            && self.learners.is_empty()
            && self.primary.is_some()
            && shard.preferred.or(shard.placement.handover).or(shard.witness).is_none()
            && self.voters.iter().all(|node| view.is_up(*node))
    }
}

impl World {
    pub fn new(seed: u64, nodes: usize, dcs: u64) -> Self {
        let machine = cluster(&["dc0"]);
        let mut view = crate::samples::view(&machine.state);
        view.voters.insert(NodeId(1));
        let mut world = Self {
            machine,
            view,
            groups: BTreeMap::new(),
            other_bytes: BTreeMap::new(),
            random: Random(seed),
            checks_redundancy: true,
            max_incoming: 0,
            passes: Vec::new(),
        };
        world.grow(nodes, dcs);
        world
    }

    pub fn grow(&mut self, nodes: usize, dcs: u64) {
        for number in self.machine.state.nodes.len() as u64 + 1..=nodes as u64 {
            let mut node = crate::samples::node(1, &format!("dc{}", (number - 1) % dcs));
            (node.id, node.name, node.joined) = (NodeId(number), format!("n{number}"), 10 + number);
            self.machine.state.nodes.insert(node.id, node);
            self.set_state(NodeId(number), NodeState::Alive);
        }
        self.view.soft = crate::samples::view(&self.machine.state).soft;
        self.report();
    }

    pub fn set_state(&mut self, node: NodeId, state: NodeState) {
        self.view.members.insert(node, Liveness { state, since_ms: self.view.now_ms });
    }

    pub fn apply(&mut self, commands: Vec<Command>) {
        let proposal = crate::samples::proposal(self.view.now_ms, Command::All(commands));
        self.machine.apply(self.machine.state.index + 1, &proposal).0.unwrap();
    }

    /// The commands that create a store with three replicas of each shard.
    pub fn store(app: &str, kind: StoreKind, shards: u32) -> Vec<Command> {
        let create = DatabaseCommand::Create { verifier: String::new(), kind };
        let changes = [create]
            .into_iter()
            .chain((1..shards).map(|shard| DatabaseCommand::AddShard { shard }));
        let commands =
            changes.map(|change| Command::Database { database: kind.name_for(app), change });
        commands.chain([Command::SetRoleWant { role: kind.role(), want: 3 }]).collect()
    }

    /// Runs an operation until it has succeeded, and no longer.
    pub fn run(&mut self, change: Change) {
        let new = crate::plans::plan(&change, Default::default(), &self.machine.state, &self.view);
        self.apply(vec![Command::StartOperation(Box::new(new.unwrap().unwrap()))]);
        for _ in 0..1000 {
            let (_, operation) = self.machine.state.operations.last_key_value().unwrap();
            if operation.state.is_finished() {
                return assert_eq!(operation.state, OperationState::Done, "{operation:#?}");
            }
            self.tick();
        }
        panic!("{change:?} does not finish");
    }

    /// Runs until nothing has changed for longer than any of the scheduler's delays.
    pub fn settle(&mut self) {
        let mut idle = 0;
        for _ in 0..2000 {
            idle = if self.tick() { 0 } else { idle + 1 };
            match idle {
                0 | 1 => {}
                2 | 3 => self.view.now_ms += 600_000,
                _ => return,
            }
        }
        panic!(
            "no convergence: {:?}",
            crate::decisions::scheduler::preview(&self.machine.state, &self.view)
        );
    }

    /// Returns whether anything changed.
    pub fn tick(&mut self) -> bool {
        self.view.now_ms += TICK_MS;
        let (started, mut commands) = (Instant::now(), Vec::new());
        let leader = *self.view.voters.first().unwrap();
        for action in crate::reconcile::reconcile(leader, &self.machine.state, &self.view) {
            if let Action::Propose(command) = action {
                commands.push(command);
            }
        }
        self.passes.push(started.elapsed());
        self.view.voters = crate::decisions::placement::voters(&self.machine.state, &self.view);
        let mut has_changed = !commands.is_empty();
        if has_changed {
            self.apply(commands);
        }
        let (state, view) = (&self.machine.state, &self.view);
        for shard in state.databases.values().flat_map(|store| store.shards.values()) {
            let Some(founder) = shard.founder else { continue };
            let group = self.groups.entry(shard.group).or_insert_with(|| Group {
                voters: [founder].into(),
                holders: [founder].into(),
                ..Group::default()
            });
            if group.is_idle(shard, view) {
                continue;
            }
            let before = group.clone();
            group.step(shard, state, view, &mut self.random);
            let is_copying = |it: &NodeId| view.is_up(*it) && !group.holders.contains(it);
            has_changed |= *group != before || group.learners.iter().any(is_copying);
            let [was, is] = [&before, &*group].map(|it| it.redundancy(state, view));
            let is_safe = was.iter().zip(is).all(|(was, is)| is >= *was);
            assert!(is_safe || !self.checks_redundancy, "{before:?} became {group:?}: {shard:?}");
        }
        self.report();
        has_changed
    }

    pub fn report(&mut self) {
        let state = &self.machine.state;
        for soft in self.view.soft.values_mut() {
            (soft.databases, soft.replica_use, soft.instances) = Default::default();
            soft.applied_index = state.index;
            soft.serving = vec![Role::Dns, Role::Lb, Role::Db, Role::Queue];
            let free = DISK - self.other_bytes.get(&soft.node).unwrap_or(&0);
            let host = &mut soft.host;
            (host.disk_total, host.disk_available, host.cores) = (DISK, free, 8);
            (host.memory_total, host.memory_available) = (32 * GIB, 16 * GIB);
        }
        for it in state.instances.values() {
            let phase = if it.drain { InstanceState::Stopped } else { InstanceState::Healthy };
            let status = InstanceStatus::new(it.id, &it.app, it.release, phase);
            self.view.soft.get_mut(&it.node).unwrap().instances.push(status);
        }
        let shards = state
            .databases
            .values()
            .flat_map(|it| it.shards.values().map(move |shard| (it, shard)));
        for (store, shard) in shards {
            let Some(group) = self.groups.get(&shard.group) else { continue };
            for node in group.voters.union(&group.learners) {
                let (leads, holds) = (group.primary == Some(*node), group.holders.contains(node));
                let kind = if leads { CopyKind::Primary } else { CopyKind::Replica };
                let soft = &mut **self.view.soft.get_mut(node).unwrap();
                soft.databases.push(CopyStatus {
                    database: store.name.clone(),
                    state: if holds { CopyState::Serving } else { CopyState::CatchingUp },
                    voters: group.voters.iter().copied().collect(),
                    learners: group.learners.iter().copied().collect(),
                    ..crate::databases::tests::copy(shard.group, kind, &[])
                });
                let (bytes, busy) = (group.bytes * u64::from(holds), leads && group.is_busy);
                soft.replica_use.push(ReplicaUse { group: shard.group, bytes, busy });
                soft.host.disk_available -= bytes;
            }
        }
        for soft in self.view.soft.values() {
            let incoming = soft.databases.iter().filter(|it| it.state == CopyState::CatchingUp);
            self.max_incoming = self.max_incoming.max(incoming.count());
        }
    }

    /// For each node, the sum of a measure over the groups that it holds.
    pub fn per_node(&self, measure: impl Fn(&Group, NodeId) -> u64) -> Vec<u64> {
        let mut sums = vec![0; self.machine.state.nodes.len()];
        for group in self.groups.values() {
            group.holders.iter().for_each(|it| sums[it.0 as usize - 1] += measure(group, *it));
        }
        sums
    }

    pub fn replicas(&self) -> Vec<u64> {
        self.per_node(|_, _| 1)
    }

    pub fn primaries(&self) -> Vec<u64> {
        self.per_node(|group, node| u64::from(group.primary == Some(node)))
    }
}
