//! The nodes and shards of one planning pass, with the planned moves applied.

use std::collections::BTreeMap;
use std::fmt;

use rung_api::soft::{CopyKind, CopyStatus, HostStatus};
use rung_proto::{GroupId, NodeId, Role};

use super::{DELAY_MS, is_awaited};
use crate::decisions::placement;
use crate::queries::databases::{postgres, voter_count};
use crate::queries::lifecycle::ReplicaState;
use crate::queries::links::CutLinks;
use crate::queries::storage::is_on_probation;
use crate::queries::view::View;
use crate::queries::{majorities, roles, upgrade};
use crate::state::command::{Command, DatabaseCommand};
use crate::state::rules::reserved_bytes;
use crate::state::{DatabaseRecord, NodeRecord, ReplicaSet, ShardRecord, State, StoreKind};

/// The load of an empty replica, in bytes. It spreads small stores by their number.
const REPLICA_BYTES: f64 = 64.0 * 1024.0 * 1024.0;
/// The replicas that a node may be sending or receiving when a required or optional move starts.
const MAX_TRANSFERS: usize = 8;
const MAX_OPTIONAL_TRANSFERS: usize = 2;

/// What all pools share. Nodes are addressed by their index in `nodes`.
pub(super) struct Cluster<'a> {
    pub state: &'a State,
    pub view: &'a View,
    pub nodes: Vec<Node<'a>>,
    pub data_centers: usize,
    pub links: CutLinks,
    /// The one of two data centers that should have all majorities.
    pub main_dc: Option<usize>,
    indexes: BTreeMap<NodeId, usize>,
    shards: BTreeMap<Role, Vec<Shard<'a>>>,
}

pub(super) struct Node<'a> {
    pub record: &'a NodeRecord,
    pub dc: usize,
    pub host: HostStatus,
    /// Free disk space after all moves.
    pub free: f64,
    /// The part of `free` that leaving replicas still occupy.
    releasing: f64,
    /// Available memory after the replicas of Redis that are on their way.
    free_memory: f64,
    /// The weight of its replicas of all roles, and the part of it whose moves have not started.
    weight: f64,
    waiting_weight: f64,
    /// The average node's capacity divided by its own.
    scale: f64,
    /// Its primaries of hot shards, of all roles.
    pub hot_primaries: usize,
    /// The number of nodes that cannot reach it.
    pub cut_links: usize,
    transfers: usize,
}

pub(super) struct Shard<'a> {
    pub store: &'a DatabaseRecord,
    pub number: u32,
    pub record: &'a ShardRecord,
    pub set: ReplicaSet,
    /// The home of its app, unless an operator has chosen a primary elsewhere.
    pub home: Option<&'a str>,
    /// Where it needs a replica. It differs from `home` while the app prepares to move.
    pub replica_home: Option<&'a str>,
    pub primary: Option<(NodeId, &'a CopyStatus)>,
    pub bytes: f64,
    /// A handover would close sessions or abort transactions.
    pub is_busy: bool,
    pub is_hot: bool,
    /// The group has exactly its recorded members, and all are ready.
    pub is_settled: bool,
    /// An operation relies on its placement.
    pub is_locked: bool,
    /// This pass has planned a move of it.
    pub is_planned: bool,
    reports: Vec<(NodeId, &'a CopyStatus)>,
}

/// One node's part in a pool.
#[derive(Clone, Default)]
pub(super) struct Share {
    pub is_member: bool,
    /// It may get new replicas.
    pub is_open: bool,
    pub load: f64,
    pub shards: Vec<usize>,
    /// The average node's capacity divided by this node's.
    scale: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Required,
    Balance,
    Handover,
}

pub(super) struct Move {
    pub reason: Reason,
    pub description: String,
}

pub(super) struct Pool<'a, 'c> {
    pub role: Role,
    pub cluster: &'c mut Cluster<'a>,
    pub shares: Vec<Share>,
    pub shards: Vec<Shard<'a>>,
    pub moves: Vec<Move>,
    /// The moves that start now.
    pub commands: Vec<Command>,
    pub has_grown: bool,
    /// Describes the replicas that are missing because no node has room for them.
    pub shortages: Vec<String>,
    /// An operator waits for the balance, so optional moves have no delay.
    is_requested: bool,
}

impl<'a> Cluster<'a> {
    pub fn new(state: &'a State, view: &'a View) -> Self {
        let mut dcs: BTreeMap<&str, usize> = BTreeMap::new();
        let links = CutLinks::of(view);
        let node = |record: &'a NodeRecord| {
            let next = dcs.len();
            let dc = *dcs.entry(&record.dc).or_insert(next);
            let host = view.soft.get(&record.id).map(|soft| soft.host).unwrap_or_default();
            let free = host.disk_available as f64;
            Node {
                record,
                dc,
                host,
                free,
                releasing: 0.0,
                free_memory: host.memory_available as f64,
                weight: 0.0,
                waiting_weight: 0.0,
                scale: 1.0,
                hot_primaries: 0,
                cut_links: links.count(record.id),
                transfers: 0,
            }
        };
        let nodes = state.nodes.values().map(node).collect();
        let indexes = state.nodes.keys().copied().zip(0..).collect();
        let (data_centers, shards) = (dcs.len(), BTreeMap::new());
        let main_dc = majorities::main_dc(state, view).and_then(|dc| dcs.get(dc).copied());
        let mut cluster =
            Self { state, view, nodes, data_centers, links, main_dc, indexes, shards };
        let shards = observed_shards(state, view);
        let scales = scales(&cluster.nodes, &shards, |host| host.disk_total);
        cluster.nodes.iter_mut().zip(scales).for_each(|(node, scale)| node.scale = scale);
        for shard in shards {
            cluster.count(&shard);
            cluster.shards.entry(shard.store.kind.role()).or_default().push(shard);
        }
        cluster
    }

    /// The next pool must not react to moves that may never start.
    pub fn forget_waiting_moves(&mut self) {
        for node in &mut self.nodes {
            node.weight -= std::mem::take(&mut node.waiting_weight);
        }
    }

    /// Accounts for the moves of a shard that are in progress.
    fn count(&mut self, shard: &Shard) {
        let source = shard.leader().and_then(|node| self.index(node));
        if let Some(node) = shard.next_leader().and_then(|node| self.index(node)) {
            self.nodes[node].hot_primaries += usize::from(shard.is_hot);
        }
        for id in shard.set.staying() {
            let Some(node) = self.index(id) else { continue };
            self.nodes[node].weight += weight(shard.bytes);
            if let Some(source) = source
                && !(shard.is_settled || shard.is_ready(id) || shard.has_failed(id))
                && self.view.is_up(id)
            {
                self.nodes[node].receive(shard);
                self.nodes[node].transfers += 1;
                self.nodes[source].transfers += 1;
            }
        }
        if !shard.is_settled {
            let holders = shard.reports.iter().map(|(node, _)| *node);
            for node in self.indexes_of(holders.filter(|node| !shard.is_wanted(*node))) {
                self.nodes[node].release(shard.bytes);
            }
        }
    }

    pub fn index(&self, node: NodeId) -> Option<usize> {
        self.indexes.get(&node).copied()
    }

    /// Skips nodes that were removed.
    pub fn indexes_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<usize> {
        nodes.into_iter().filter_map(|node| self.index(node)).collect()
    }
}

/// A primary that is pinned at the app's destination returns together with the app.
fn primary_home<'a>(
    store: &DatabaseRecord,
    shard: &ShardRecord,
    state: &'a State,
) -> Option<&'a str> {
    let app = state.apps.get(rung_api::app_of_database(store.owner()))?;
    let mut dcs = app.home.iter().chain(app.relocation.destination.iter().map(|it| &it.0));
    let is_near = |pin| dcs.any(|dc| !state.is_away(pin, Some(dc)));
    app.home.as_deref().filter(|_| shard.placement.primary.is_none_or(is_near))
}

fn observed_shards<'a>(state: &'a State, view: &'a View) -> Vec<Shard<'a>> {
    let locked = state.locked_apps();
    let is_upgrading = upgrade::running(state).is_some();
    let mut shards = Vec::new();
    for store in state.databases.values() {
        let is_locked = is_upgrading || store.is_inactive() || locked.contains(store.owner());
        shards.extend(store.shards.iter().map(|(number, record)| Shard {
            store,
            number: *number,
            record,
            set: record.placement.clone(),
            home: primary_home(store, record, state),
            replica_home:
                state.replica_home(store.owner()).filter(|_| record.placement.primary.is_none()),
            primary: None,
            bytes: 0.0,
            is_busy: false,
            is_hot: state.scheduling.is_hot(&store.name, *number),
            is_settled: false,
            is_locked: is_locked || record.preferred.is_some() || record.recovery.is_some(),
            is_planned: false,
            reports: Vec::new(),
        }));
    }
    let groups: BTreeMap<GroupId, usize> =
        shards.iter().map(|shard| shard.record.group).zip(0..).collect();
    for soft in view.soft.values().filter(|soft| view.is_up(soft.node)) {
        // A report from before a restart may list replicas that the node has deleted since.
        if state.nodes.get(&soft.node).is_some_and(|it| it.incarnation > soft.incarnation) {
            continue;
        }
        for status in &soft.databases {
            let Some(shard) = groups.get(&status.group) else { continue };
            shards[*shard].reports.push((soft.node, status));
        }
        for used in &soft.replica_use {
            let Some(shard) = groups.get(&used.group).map(|it| &mut shards[*it]) else { continue };
            shard.bytes = shard.bytes.max(used.bytes as f64);
            shard.is_busy |= used.busy;
        }
    }
    for shard in &mut shards {
        let primaries = shard.reports.iter().filter(|(_, it)| it.kind == CopyKind::Primary);
        shard.primary = primaries.max_by_key(|(_, it)| (it.generation, it.epoch)).copied();
        shard.is_settled = shard.primary.is_some_and(|(_, status)| {
            let replicas = &shard.set.replicas;
            shard.record.founded
                && status.voters.len() >= voter_count(replicas.len())
                && replicas.iter().all(|node| shard.is_ready(*node))
                && shard.reports.iter().all(|(node, _)| shard.is_wanted(*node))
        });
    }
    shards
}

impl Node<'_> {
    /// The load of its replicas of all roles.
    pub fn load(&self) -> f64 {
        self.weight * self.scale
    }

    /// What a replica adds to [`Self::load`].
    pub fn cost(&self, bytes: f64) -> f64 {
        weight(bytes) * self.scale
    }

    /// Whether it has room for a new replica. A node that has not reported its size has.
    pub fn fits(&self, shard: &Shard) -> bool {
        let reserve = reserved_bytes(self.host.disk_total) as f64;
        self.host.disk_total == 0
            || self.free - self.releasing - shard.bytes >= reserve
                && self.free_memory >= shard.memory()
    }

    fn release(&mut self, bytes: f64) {
        self.free += bytes;
        self.releasing += bytes;
    }

    fn receive(&mut self, shard: &Shard) {
        self.free -= shard.bytes;
        self.free_memory = (self.free_memory - shard.memory()).max(0.0);
    }

    /// The free part of the disk after it has received `bytes`.
    pub fn free_share(&self, bytes: f64) -> f64 {
        match self.host.disk_total {
            0 => 1.0,
            total => (self.free - bytes) / total as f64,
        }
    }
}

impl Shard<'_> {
    pub fn leader(&self) -> Option<NodeId> {
        self.primary.map(|(node, _)| node)
    }

    /// The primary after the handover in progress.
    pub fn next_leader(&self) -> Option<NodeId> {
        self.set.handover.or(self.leader())
    }

    pub fn is_member(&self, node: NodeId) -> bool {
        self.primary.is_some_and(|(_, it)| it.voters.contains(&node) || it.learners.contains(&node))
    }

    /// Whether a node has all data, including a bucket's blobs.
    pub fn is_ready(&self, node: NodeId) -> bool {
        self.primary.is_some() && self.state_on(node) == ReplicaState::Current
    }

    pub fn has_failed(&self, node: NodeId) -> bool {
        self.state_on(node) == ReplicaState::Suspect
    }

    pub fn is_moving(&self) -> bool {
        let has_surplus = || self.reports.iter().any(|(node, _)| !self.is_wanted(*node));
        !self.is_settled && self.primary.is_some() && has_surplus()
    }

    fn memory(&self) -> f64 {
        if self.store.kind == StoreKind::Redis { self.bytes } else { 0.0 }
    }

    pub fn is_postgres(&self) -> bool {
        self.store.kind == StoreKind::Postgres
    }

    /// Whether a node has the software for a replica.
    pub fn can_run(&self, node: NodeId, cluster: &Cluster) -> bool {
        !self.is_postgres()
            || postgres::can_host(node, self.store, self.record, cluster.state, cluster.view)
    }

    fn is_wanted(&self, node: NodeId) -> bool {
        self.set.keeps(node) || self.record.witness == Some(node)
    }

    fn state_on(&self, node: NodeId) -> ReplicaState {
        let own = self.reports.iter().find(|(it, _)| *it == node).map(|(_, status)| *status);
        ReplicaState::from_reports(node, own, self.primary.map(|(_, status)| status))
    }
}

impl fmt::Display for Shard<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.store.shards.len() {
            1 => f.write_str(&self.store.name),
            _ => write!(f, "{}/{}", self.store.name, self.number),
        }
    }
}

impl Share {
    /// The load that a replica puts on this node.
    pub fn cost(&self, bytes: f64) -> f64 {
        weight(bytes) * self.scale
    }
}

fn weight(bytes: f64) -> f64 {
    bytes + REPLICA_BYTES
}

/// Mixes each node's [`ratios`] of space and CPUs, by the part of the shards' weight that is data.
fn scales(nodes: &[Node], shards: &[Shard], space: impl Fn(&HostStatus) -> u64) -> Vec<f64> {
    let bytes = shards.iter().map(|it| it.bytes).sum::<f64>() / shards.len().max(1) as f64;
    let both = ratios(nodes, space).into_iter().zip(ratios(nodes, |host| host.cores.into()));
    both.map(|(space, cpu)| (bytes * space + REPLICA_BYTES * cpu) / weight(bytes)).collect()
}

/// For each node, the average capacity divided by its own. An unknown capacity counts as average.
fn ratios(nodes: &[Node], capacity: impl Fn(&HostStatus) -> u64) -> Vec<f64> {
    let sizes: Vec<f64> = nodes.iter().map(|node| capacity(&node.host) as f64).collect();
    let mean = sizes.iter().sum::<f64>() / sizes.iter().filter(|size| **size > 0.0).count() as f64;
    sizes.iter().map(|size| if *size > 0.0 { mean / size } else { 1.0 }).collect()
}

impl<'a, 'c> Pool<'a, 'c> {
    /// `None` if the role has no stores.
    pub fn new(role: Role, cluster: &'c mut Cluster<'a>) -> Option<Self> {
        let (state, view) = (cluster.state, cluster.view);
        let mut shards = cluster.shards.remove(&role)?;
        // A queue under load is never idle. Its handover redelivers jobs, but closes no session.
        // Before format 22, it would lose the jobs of non-durable queues.
        if role == Role::Queue && is_awaited(Some(role), state) {
            for shard in &mut shards {
                let leader = shard.primary.and_then(|(node, _)| view.soft.get(&node));
                let mut queues = leader.into_iter().flat_map(|soft| &soft.queues);
                shard.is_busy &= state.format < 22
                    && queues.any(|it| {
                        it.transient && it.ready + it.unacked > 0 && it.app == shard.store.owner()
                    });
            }
        }
        let scales = scales(&cluster.nodes, &shards, |host| match role {
            Role::Redis => host.memory_total,
            _ => host.disk_total,
        });
        let share = |scale| Share { scale, ..Share::default() };
        let mut shares: Vec<Share> = scales.into_iter().map(share).collect();
        for node in cluster.indexes_of(placement::role_owners(role, state, view)) {
            shares[node].is_member = true;
        }
        let open = roles::candidates(role, state, view);
        for node in cluster.indexes_of(open.iter().map(|node| node.id)) {
            shares[node].is_open = true;
        }
        for (index, shard) in shards.iter().enumerate() {
            for node in shard.set.staying().filter_map(|node| cluster.index(node)) {
                let share = &mut shares[node];
                share.load += share.cost(shard.bytes);
                share.shards.push(index);
            }
        }
        let is_requested =
            is_awaited(Some(role), state) || is_awaited(None, state) && state.may_rebalance();
        let (moves, commands) = (Vec::new(), Vec::new());
        Some(Self {
            role,
            cluster,
            shares,
            shards,
            moves,
            commands,
            has_grown: false,
            shortages: Vec::new(),
            is_requested,
        })
    }

    pub fn id(&self, node: usize) -> NodeId {
        self.cluster.nodes[node].record.id
    }

    pub fn members(&self) -> impl Iterator<Item = usize> {
        (0..self.shares.len()).filter(|node| self.shares[*node].is_member)
    }

    pub fn is_away(&self, shard: &Shard, node: NodeId) -> bool {
        self.cluster.state.is_away(node, shard.replica_home)
    }

    pub fn may_grow(&self) -> bool {
        !self.cluster.state.scheduling.pool(self.role).fixed
    }

    /// Makes a node a member, if it is not one yet.
    pub fn admit(&mut self, node: usize) {
        if !std::mem::replace(&mut self.shares[node].is_member, true) {
            self.has_grown = true;
            self.commands.push(Command::AssignRole { role: self.role, node: self.id(node) });
        }
    }

    /// Whether an optional move to a node has waited long enough.
    fn is_due(&self, reason: Reason, to: NodeId) -> bool {
        let Cluster { state, view, .. } = *self.cluster;
        let since = state.scheduling.pool(self.role).uneven_since_ms;
        let has_lasted = since.is_some_and(|since| view.now_ms.saturating_sub(since) >= DELAY_MS);
        self.is_requested
            || state.may_rebalance()
                && view.is_since(to, DELAY_MS)
                && !is_on_probation(to, view)
                && (has_lasted || reason == Reason::Handover)
    }

    /// Plans a shard's next placement. Returns whether it is also proposed now.
    pub fn place(&mut self, index: usize, mut set: ReplicaSet, reason: Reason) -> bool {
        let (shard, cluster) = (&self.shards[index], &*self.cluster);
        let added = cluster.indexes_of(set.staying().filter(|node| !shard.set.keeps(*node)));
        let removed = cluster.indexes_of(shard.set.staying().filter(|node| !set.keeps(*node)));
        let receivers = added.iter().map(|node| self.id(*node)).filter(|it| !shard.is_member(*it));
        let transfers = receivers.filter_map(|to| Some([shard.leader()?, to]));
        let transfers = cluster.indexes_of(transfers.flatten());
        let is_required = reason == Reason::Required;
        let limit = if is_required { MAX_TRANSFERS } else { MAX_OPTIONAL_TRANSFERS };
        let mut targets = added.iter().map(|node| self.id(*node)).chain(set.handover);
        let starts = !shard.is_planned
            && transfers.iter().all(|node| cluster.nodes[*node].transfers < limit)
            && (is_required || targets.all(|node| self.is_due(reason, node)));

        let names = |nodes: &[usize]| {
            nodes.iter().map(|it| &*cluster.nodes[*it].record.name).collect::<Vec<_>>().join(", ")
        };
        let description = match (&*names(&removed), &*names(&added), set.handover) {
            ("", "", Some(to)) => {
                format!("move the primary of {shard} to {}", cluster.state.node_name(to))
            }
            ("", "", None) => format!("record the placement of {shard}"),
            ("", to, _) => format!("add a replica of {shard} on {to}"),
            (from, "", _) => format!("remove the replica of {shard} from {from}"),
            (from, to, _) => format!("move a replica of {shard} from {from} to {to}"),
        };
        self.moves.push(Move { reason, description });
        if set.replicas != shard.set.replicas {
            set.changed_ms = cluster.view.now_ms;
        }
        if starts {
            let change = DatabaseCommand::Place { shard: shard.number, set: Box::new(set.clone()) };
            self.commands.push(Command::Database { database: shard.store.name.clone(), change });
            transfers.iter().for_each(|node| self.cluster.nodes[*node].transfers += 1);
        }
        self.shift_load(index, &removed, &added, starts);
        (self.shards[index].set, self.shards[index].is_planned) = (set, true);
        starts
    }

    fn shift_load(&mut self, shard: usize, from: &[usize], to: &[usize], starts: bool) {
        let bytes = self.shards[shard].bytes;
        let waiting = if starts { 0.0 } else { weight(bytes) };
        for index in from {
            let (share, node) = (&mut self.shares[*index], &mut self.cluster.nodes[*index]);
            share.load -= share.cost(bytes);
            share.shards.retain(|it| *it != shard);
            node.release(bytes);
            node.weight -= weight(bytes);
            node.waiting_weight -= waiting;
        }
        for index in to {
            let (share, node) = (&mut self.shares[*index], &mut self.cluster.nodes[*index]);
            share.load += share.cost(bytes);
            share.shards.push(shard);
            node.receive(&self.shards[shard]);
            node.weight += weight(bytes);
            node.waiting_weight += waiting;
        }
    }

    /// The first planned move of a kind, or else a shard that is still changing.
    pub fn pending(&self, counts: impl Fn(Reason) -> bool) -> Option<String> {
        let planned = self.moves.iter().find(|it| counts(it.reason)).map(|it| &it.description);
        if let Some(description) = planned.or(self.shortages.first()) {
            return Some(description.clone());
        }
        let is_changing = |shard: &&Shard| {
            !shard.store.is_inactive()
                && (shard.set.handover.is_some() || !shard.is_settled)
                && !self.is_parked(shard)
        };
        self.shards.iter().find(is_changing).map(|shard| match shard.primary {
            Some(_) => format!("the replicas of {shard} are changing"),
            None => format!("{shard} has no primary"),
        })
    }
}
