//! Builds large clusters in the simulator, and measures their balance.

use std::ops::{Deref, DerefMut};

use rung_api::OperationState;

use super::*;
use crate::simulation::stores::Group;
use crate::state::command::DatabaseCommand;

pub(super) struct Cluster {
    world: World,
    /// Fail if a group gives up a replica, a vote or a data center.
    pub checks_redundancy: bool,
    /// The most replicas that one node has been receiving at once.
    pub max_incoming: usize,
}

impl Deref for Cluster {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

impl Group {
    /// The working replicas and voters, up to the wanted three, and the voters' data centers.
    pub fn redundancy(&self, state: &State, view: &View) -> [usize; 3] {
        let up = || self.holders.keys().filter(|node| view.is_up(**node));
        let voters = || up().filter(|node| self.voters.contains(node));
        let dcs: BTreeSet<_> = voters().map(|node| &state.nodes[node].dc).collect();
        [up().count(), voters().count(), dcs.len()].map(|count| count.min(3))
    }
}

impl Cluster {
    pub fn new(seed: u64, nodes: usize, dcs: u64) -> Self {
        Self::in_format(FORMAT, seed, nodes, dcs)
    }

    pub fn in_format(format: u32, seed: u64, nodes: usize, dcs: u64) -> Self {
        let world =
            World { tick_ms: 4_000, checks_log: false, ..World::launch_in(format, seed, &[]) };
        let mut cluster = Self { world, checks_redundancy: true, max_incoming: 0 };
        cluster.grow(nodes, dcs);
        cluster
    }

    pub fn grow(&mut self, nodes: usize, dcs: u64) {
        for number in self.nodes.len() as u64 + 1..=nodes as u64 {
            self.join(number, &format!("dc{}", (number - 1) % dcs));
            self.set_state(NodeId(number), NodeState::Alive);
        }
        self.hear(100);
    }

    /// Membership notices the change at once.
    pub fn set_state(&mut self, node: NodeId, state: NodeState) {
        self.pause(node);
        match state {
            NodeState::Alive => self.return_to_life(node),
            _ => self.node(node).silent_since = Some(self.now - 2_000),
        }
    }

    pub fn apply(&mut self, commands: Vec<Command>) {
        self.commit(Command::All(commands), None).unwrap();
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
        let id = self.begin(&change, Prepared::default()).unwrap();
        for _ in 0..1000 {
            if !self.state().is_running(id) {
                break;
            }
            self.advance();
        }
        assert_eq!(self.operation(id).state, OperationState::Done, "{:#?}", self.operation(id));
    }

    /// Runs until nothing has changed for longer than any of the scheduler's delays.
    pub fn converge(&mut self) {
        let mut idle = 0;
        for _ in 0..2000 {
            idle = if self.advance() || !self.is_quiet() { 0 } else { idle + 1 };
            match idle {
                0 | 1 => {}
                2 | 3 => self.now += 600_000,
                _ => return,
            }
        }
        panic!("no convergence: {:?}", scheduler::preview(self.state(), &self.view()));
    }

    /// A tick without delayed reports. Returns whether anything changed.
    pub fn advance(&mut self) -> bool {
        let (before, mut incoming) = (self.groups.clone(), BTreeMap::new());
        self.tick_hearing(100);
        for (id, before) in before {
            let group = &self.groups[&id];
            let [was, is] = [&before, group].map(|it| it.redundancy(self.state(), &self.heard));
            let is_safe = was.iter().zip(is).all(|(was, is)| is >= *was);
            assert!(is_safe || !self.checks_redundancy, "{before:?} became {group:?}");
            for node in group.learners.iter().filter(|it| !group.holders.contains_key(it)) {
                *incoming.entry(*node).or_default() += 1;
            }
        }
        self.max_incoming = incoming.into_values().fold(self.max_incoming, usize::max);
        self.changed_ms == self.now
    }

    /// For each node, the sum of a measure over the groups that it holds.
    pub fn per_node(&self, measure: impl Fn(&Group, NodeId) -> u64) -> Vec<u64> {
        let mut sums = vec![0; self.nodes.len()];
        for group in self.groups.values() {
            group.holders.keys().for_each(|it| sums[it.0 as usize - 1] += measure(group, *it));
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
