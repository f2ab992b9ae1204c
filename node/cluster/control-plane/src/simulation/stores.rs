//! Replication groups. They change their members by the real decisions, at random speeds, and
//! track which writes each replica holds.

use rung_api::soft::{
    ArchiveStatus, BucketStatus, CopyKind, CopyPosition, CopyState, CopyStatus, LoadedSettings,
    LogPlace, PostgresServer, ReplicaUse, SealedCopy, ShardStatus, VolumeStatus,
};

use super::*;
use crate::decisions::databases::{MemberStep, Seen, Wanted, member_step, postgres};
use crate::queries::databases::{acting_witness, best_voters, copies};
use crate::queries::upgrade::preferred_primary;
use crate::state::{DatabaseRecord, ShardRecord, SlotRanges};

/// A set of writes, one bit for each.
pub type Writes = u128;
type Nodes = BTreeSet<NodeId>;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Group {
    pub primary: Option<NodeId>,
    pub voters: Nodes,
    pub learners: Nodes,
    /// The nodes that have a replica, even an empty one.
    pub open: Nodes,
    /// The nodes that have copied the data.
    pub holders: BTreeMap<NodeId, Writes>,
    /// The holders that have been out of reach, and have not caught up yet.
    pub behind: Nodes,
    pub slots: SlotRanges,
    pub bytes: u64,
    pub is_busy: bool,
    /// New replicas make no progress.
    pub is_slow: bool,
    epoch: u64,
}

impl Group {
    pub fn new(founder: NodeId, writes: Writes) -> Self {
        let (voters, holders) = (Nodes::from([founder]), [(founder, writes)].into());
        Self { open: voters.clone(), voters, holders, ..Self::default() }
    }

    pub fn is_current(&self, node: &NodeId) -> bool {
        self.holders.contains_key(node) && !self.behind.contains(node)
    }

    pub fn is_member(&self, node: &NodeId) -> bool {
        self.voters.contains(node) || self.learners.contains(node)
    }

    pub fn writes(&self) -> Writes {
        self.holders.values().fold(0, |all, writes| all | writes)
    }

    /// Whether this node could commit a write as the primary.
    pub fn can_commit(&self, leader: NodeId, world: &World) -> bool {
        let voters =
            self.voters.iter().filter(|it| self.is_current(it) && world.reaches(leader, **it));
        voters.count() * 2 > self.voters.len()
    }

    fn elect(&mut self, world: &World) {
        let has_votes = |leader: &NodeId| {
            let is_ahead = |it: &NodeId| self.holders.get(it) > self.holders.get(leader);
            let votes =
                self.voters.iter().filter(|it| world.reaches(*leader, **it) && !is_ahead(it));
            self.holders.contains_key(leader) && votes.count() * 2 > self.voters.len()
        };
        let primary = self.primary.into_iter().chain(self.voters.iter().copied()).find(has_votes);
        self.epoch += u64::from(primary != self.primary);
        self.primary = primary;
    }

    fn step(&mut self, kind: StoreKind, shard: &ShardRecord, world: &World, random: &mut Random) {
        let mut wanted = copies(shard, world.state());
        wanted.extend(shard.witness);
        self.open.extend(wanted.iter().filter(|it| shard.founded && world.answers(**it)));
        self.elect(world);
        let Some(me) = self.primary else { return };
        for node in self.open.clone() {
            if !world.reaches(me, node) {
                self.behind.insert(node);
            } else if !self.is_member(&node) {
                self.behind.insert(node);
                if !wanted.contains(&node) {
                    self.forget(node);
                }
            } else if !self.is_current(&node)
                && random.chance(60)
                && (!self.is_slow || self.holders.contains_key(&node))
            {
                self.holders.insert(node, self.holders[&me]);
                self.behind.remove(&node);
            }
        }
        if !shard.founded || !self.can_commit(me, world) {
            return;
        }
        match self.next_step(me, kind, shard, world) {
            Some(MemberStep::AddLearner(node)) => self.learners.extend([node]),
            Some(MemberStep::RemoveLearner(node)) => self.learners.retain(|it| *it != node),
            Some(MemberStep::HandOver(node)) => {
                (self.primary, self.epoch) = (Some(node), self.epoch + 1)
            }
            Some(MemberStep::ChangeVoters(voters)) => {
                let learners = &(&self.learners | &self.voters) - &voters;
                let next = Self { voters, learners, epoch: self.epoch + 1, ..self.clone() };
                if next.can_commit(me, world) {
                    *self = next;
                }
            }
            None => {}
        }
    }

    /// Lets a voter win an election although the primary has not failed.
    pub fn force_election(&mut self, winner: NodeId) {
        if self.voters.contains(&winner) && self.is_current(&winner) {
            (self.primary, self.epoch) = (Some(winner), self.epoch + 1);
        }
    }

    pub fn forget(&mut self, node: NodeId) {
        self.open.remove(&node);
        self.holders.remove(&node);
        self.behind.remove(&node);
    }

    fn next_step(
        &self,
        me: NodeId,
        kind: StoreKind,
        shard: &ShardRecord,
        world: &World,
    ) -> Option<MemberStep> {
        let (state, Self { voters, learners, .. }) = (world.state(), self.clone());
        let (copies, preferred) =
            (copies(shard, state), preferred_primary(shard, state, &world.heard));
        let open: Nodes = self.open.iter().copied().filter(|it| world.answers(*it)).collect();
        let current: Nodes = open.iter().copied().filter(|it| self.is_current(it)).collect();
        if kind == StoreKind::Postgres {
            let successor =
                preferred.filter(|it| *it != me && voters.contains(it) && current.contains(it));
            let group = postgres::Group {
                primary: Some(me),
                waited_for: voters.clone(),
                voters,
                learners,
                changing: false,
                open,
                following: current,
            };
            return successor
                .map(MemberStep::HandOver)
                .or_else(|| postgres::next_step(&copies, &group));
        }
        let (able, best) = (&current & &copies, best_voters(shard, Some(me), &voters, state));
        let witness = acting_witness(shard, &voters, state, &world.heard);
        let seen = Seen {
            voters,
            learners,
            up: open.clone(),
            open,
            caught_up: current,
            able,
            ..Seen::default()
        };
        member_step(me, &Wanted { copies, witness, voters: best, preferred }, &seen)
    }

    fn is_idle(&self, shard: &ShardRecord, world: &World) -> bool {
        let is_well =
            |me| self.voters.iter().all(|it| self.is_current(it) && world.reaches(me, *it));
        self.voters == shard.placement.replicas
            && self.open == self.voters
            && self.learners.is_empty()
            && shard.witness.or(preferred_primary(shard, world.state(), &world.heard)).is_none()
            && self.primary.is_some_and(is_well)
    }

    fn status(&self, id: GroupId, node: NodeId, store: &str) -> CopyStatus {
        let kind = if self.primary == Some(node) { CopyKind::Primary } else { CopyKind::Replica };
        let sequence =
            self.holders.get(&node).map_or(0, |writes| u64::from(writes.count_ones()) + 1);
        CopyStatus {
            database: store.to_owned(),
            state: if self.is_current(&node) { CopyState::Serving } else { CopyState::CatchingUp },
            epoch: self.epoch,
            sequence,
            last: (sequence > 0).then_some(LogPlace { term: 1, index: sequence }),
            voters: self.voters.iter().copied().filter(|_| sequence > 0).collect(),
            learners: self.learners.iter().copied().collect(),
            ..crate::decisions::databases::tests::copy(id, kind, &[])
        }
    }
}

pub fn shards(state: &State) -> impl Iterator<Item = (&DatabaseRecord, &ShardRecord)> {
    state.databases.values().flat_map(|store| store.shards.values().map(move |it| (store, it)))
}

impl World {
    pub fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        let is_cut = |a, b| self.nodes[&a].report.unreachable.contains(&b);
        self.answers(from) && self.answers(to) && !is_cut(from, to) && !is_cut(to, from)
    }

    pub fn run_groups(&mut self) {
        let (state, mut random) = (Rc::clone(&self.shadow), Random(self.random.next()));
        for (store, shard) in shards(&state) {
            self.found(store, shard);
            let Some(before) = self.groups.get(&shard.group) else { continue };
            if shard.recovery.is_some() || before.is_idle(shard, self) {
                continue;
            }
            let mut group = before.clone();
            group.step(store.kind, shard, self, &mut random);
            let is_copying = |it: &NodeId| {
                !group.is_current(it) && group.primary.is_some_and(|me| self.reaches(me, *it))
            };
            if group != *before || group.voters.iter().chain(&group.learners).any(is_copying) {
                self.changed_ms = self.now;
            }
            self.groups.insert(shard.group, group);
        }
        state.stores(StoreKind::Database).for_each(|store| self.move_slots(store));
        for id in state.dropped.keys() {
            for node in self.answering() {
                self.groups.entry(*id).and_modify(|group| group.forget(node));
                self.node(node).volumes.remove(&id.0);
            }
        }
    }

    pub fn answering(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|node| self.answers(*node)).collect()
    }

    /// Creates the group of a new shard, or of a recovery.
    fn found(&mut self, store: &DatabaseRecord, shard: &ShardRecord) {
        if let Some(recovery) = &shard.recovery {
            self.groups.entry(shard.group).and_modify(|old| old.primary = None);
            if let Some((node, _)) = recovery.chosen.filter(|(node, _)| self.answers(*node)) {
                let Group { holders, slots, bytes, .. } = self.groups[&shard.group].clone();
                let new =
                    Group { primary: Some(node), slots, bytes, ..Group::new(node, holders[&node]) };
                self.groups.insert(recovery.group, new);
            }
        } else if let Some(node) = shard.founder.filter(|it| !shard.founded && self.answers(*it))
            && store.staging.is_none()
            && self.groups.get(&shard.group).is_none_or(|it| !it.voters.contains(&node))
        {
            self.groups.insert(shard.group, Group::new(node, 0));
        }
    }

    /// A shard that gives up its last slot passes its rows to another one.
    fn move_slots(&mut self, store: &DatabaseRecord) {
        let is_placed = |it: &ShardRecord| {
            self.groups.get(&it.group).is_some_and(|group| group.slots == it.slots)
        };
        if store.shards.values().all(is_placed)
            || !store.shards.values().all(|it| self.accepts_writes(it))
        {
            return;
        }
        let heir =
            store.shards.values().find(|it| !it.slots.is_empty()).unwrap_or(&store.shards[&0]);
        for shard in store.shards.values() {
            if shard.slots.is_empty() {
                self.write(heir, self.groups[&shard.group].writes());
            }
            self.groups.entry(shard.group).and_modify(|it| it.slots.clone_from(&shard.slots));
        }
    }

    pub fn accepts_writes(&self, shard: &ShardRecord) -> bool {
        let group =
            self.groups.get(&shard.group).filter(|_| shard.founded && shard.recovery.is_none());
        group.is_some_and(|group| group.primary.is_some_and(|me| group.can_commit(me, self)))
    }

    /// Returns whether the write is acknowledged.
    pub fn write(&mut self, shard: &ShardRecord, writes: Writes) -> bool {
        if !self.accepts_writes(shard) {
            return false;
        }
        let mut group = self.groups[&shard.group].clone();
        for (node, held) in &mut group.holders {
            match !group.behind.contains(node) && self.reaches(group.primary.unwrap(), *node) {
                true => *held |= writes,
                false => group.behind.extend([*node]),
            }
        }
        self.groups.insert(shard.group, group);
        true
    }

    /// The writes of a store or a volume that any node of the cluster holds.
    pub fn stored_writes(&self, store: &str) -> Writes {
        let state = self.state();
        let groups = state.databases.get(store).into_iter().flat_map(DatabaseRecord::groups);
        let holders = groups.filter_map(|it| self.groups.get(&it)).flat_map(|it| &it.holders);
        let volume = state
            .volume_of_store(store)
            .and_then(|it| it.current.filter(|it| state.nodes.contains_key(&it.node)));
        let files = volume.and_then(|it| Some(self.nodes.get(&it.node)?.volumes.get(&it.id)?.1));
        let holders = holders.filter(|(node, _)| state.nodes.contains_key(node));
        holders.fold(files.unwrap_or(0), |all, (_, writes)| all | writes)
    }

    pub fn report_stores(&self, reports: &mut BTreeMap<NodeId, NodeSoftState>) {
        for (store, shard) in shards(self.state()) {
            for id in shard.recovery.iter().map(|it| it.group).chain([shard.group]) {
                let Some(group) = self.groups.get(&id) else { continue };
                for node in &group.open {
                    reports.entry(*node).and_modify(|it| report(store, shard, (id, group), it));
                }
            }
        }
        for (node, report) in reports {
            for (&generation, (app, _)) in &self.nodes[node].volumes {
                let (app, bytes) = (app.clone(), Some(GIB));
                report.volumes.push(VolumeStatus {
                    app,
                    generation,
                    bytes,
                    is_complete: true,
                    ..Default::default()
                });
            }
            let incoming = self.state().volumes.values().filter_map(|it| Some(it.incoming?.0));
            let copying =
                |generation| VolumeStatus { generation, has_caught_up: true, ..Default::default() };
            report.volumes.extend(incoming.filter(|it| it.node == *node).map(|it| copying(it.id)));
        }
    }
}

fn report(
    store: &DatabaseRecord,
    shard: &ShardRecord,
    (id, group): (GroupId, &Group),
    soft: &mut NodeSoftState,
) {
    let (node, number) = (soft.node, store.shard_number(shard));
    let (mut status, leads) = (group.status(id, node, &store.name), group.primary == Some(node));
    (status.shard, status.generation) = (number, shard.generation);
    if shard.witness == Some(node) && !leads {
        status.kind = CopyKind::Witness;
    }
    status.archive = store.archive.as_ref().map(|it| ArchiveStatus {
        dir: it.dir.clone(),
        complete_ms: 1,
        base_ms: Some(1),
        ..Default::default()
    });
    if let Some((recovery, last)) =
        shard.recovery.as_ref().filter(|it| it.group != id).zip(status.last)
    {
        let (generation, hash) = (shard.generation, rung_proto::Digest([0; 32]));
        let end = CopyPosition { generation, epoch: 1, sequence: status.sequence, hash };
        status.sealed =
            Some(SealedCopy { generation: recovery.generation, last, end, committed: end });
    }
    soft.databases.push(status);
    if !group.holders.contains_key(&node) {
        return;
    }
    soft.replica_use.push(ReplicaUse {
        group: id,
        bytes: group.bytes,
        busy: leads && group.is_busy,
        write_rate: 0,
    });
    soft.host.disk_available = soft.host.disk_available.saturating_sub(group.bytes);
    match store.kind {
        StoreKind::Postgres => {
            let settings =
                Some(LoadedSettings { revision: store.postgres.revision, ..Default::default() });
            let major = store.postgres.major.unwrap_or(soft.postgres[0]);
            soft.postgres_servers.push(PostgresServer {
                group: id,
                major,
                settings,
                immovable: None,
            });
        }
        StoreKind::Files => soft.buckets.push(BucketStatus {
            app: store.owner().to_owned(),
            complete_through: Some(0),
            ..Default::default()
        }),
        StoreKind::Database if leads && store.shards.len() > 1 => {
            let range = |(first, last): &(u16, u16)| {
                if first == last { first.to_string() } else { format!("{first}-{last}") }
            };
            let slots = Vec::from_iter(group.slots.iter().map(range)).join(" ");
            soft.shards.push(ShardStatus {
                database: store.name.clone(),
                shard: number,
                slots,
                ..Default::default()
            });
        }
        _ => {}
    }
}
