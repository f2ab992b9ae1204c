//! What those who use stores are told of where they are.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rung_api::soft::{CopyKind, CopyState};
use rung_control_plane::queries::databases::shards_told;
use rung_control_plane::state::{DatabaseRecord, ShardRecord, StoreKind};
use rung_control_plane::{State, View};
use rung_shard::{Copy, Database, Directory, ShardPlace};
use rung_sql::sharding::SlotSet;
use tokio::sync::watch;

use crate::local::replicas::{LocalReplica, Storage};

/// Where the stores of each kind are.
#[derive(Debug, Default)]
pub struct Directories {
    databases: watch::Sender<Arc<Directory>>,
    queues: watch::Sender<Arc<Directory>>,
    buckets: watch::Sender<Arc<Directory>>,
    redis: watch::Sender<Arc<Directory>>,
}

impl Directories {
    pub fn of(&self, kind: StoreKind) -> &watch::Sender<Arc<Directory>> {
        match kind {
            // Those on PostgreSQL are in neither.
            StoreKind::Database | StoreKind::Postgres | StoreKind::Volume => &self.databases,
            StoreKind::Queue => &self.queues,
            StoreKind::Files => &self.buckets,
            StoreKind::Redis => &self.redis,
        }
    }
}

impl Storage {
    /// Tells where the stores are, if that has changed.
    pub(crate) fn publish_directories(&self, state: &State, view: &View) {
        for kind in StoreKind::EMBEDDED {
            let directory = Arc::new(self.look_up(kind, state, view));
            rung_runtime::set_if_different(self.directories.of(kind), directory);
        }
    }

    fn look_up(&self, kind: StoreKind, state: &State, view: &View) -> Directory {
        let mut databases = HashMap::new();
        for record in state.active_stores(kind) {
            let mut database =
                Database { is_paused: record.postgres.paused, ..Database::default() };
            let is_rebalancing = record.shards.len() > 1
                && shards_told(&record.name, view).any(|it| it.misplaced > 0 || it.is_compacting);
            for (number, shard) in record.shards.iter().filter(|(_, shard)| shard.founded) {
                let place = self.place(shard, state, view);
                if let Some(local) = &place.local {
                    local.set_short_checkpoints(is_rebalancing);
                }
                let number = u16::try_from(*number).unwrap_or(u16::MAX);
                if number == 0 {
                    database.shards.insert(0, place);
                    continue;
                }
                let other = Database { shards: [(0, place)].into(), ..Database::default() };
                databases.insert(format!("{}/{number}", record.name), other);
            }
            if record.shards.len() > 1 {
                let known = self.directories.of(kind).borrow();
                let previous = known.databases.get(&record.name).map(|it| &it.slots);
                database.assigned = assigned_slots(record);
                let reported = reported_slots(record, view);
                let none = Slots::new();
                database.slots =
                    most_likely(&reported, previous.unwrap_or(&none), &database.assigned);
            }
            databases.insert(record.name.clone(), database);
        }
        let nodes = state.nodes.keys().copied().filter(|node| view.is_up(*node)).collect();
        Directory { databases, nodes }
    }

    fn place(&self, shard: &ShardRecord, state: &State, view: &View) -> ShardPlace {
        let primary = view.primary(shard.group);
        let copies = state.nodes.values().filter_map(|node| {
            let copy = view.copy(node.id, shard.group)?;
            // A witness is there for votes; reads go to those that are wanted.
            let reads = copy.kind != CopyKind::Witness && copy.state == CopyState::Serving;
            // A removed replica receives no more writes, and is about to be deleted.
            let is_member = primary.is_none_or(|(_, it)| {
                it.voters.contains(&node.id) || it.learners.contains(&node.id)
            });
            let serves = reads && is_member && view.reaches(self.host.id, node.id);
            Some(Copy { node: node.id, dc: node.dc.clone(), serves })
        });
        ShardPlace {
            primary: primary
                .filter(|(_, copy)| copy.state == CopyState::Serving)
                .map(|(node, _)| node),
            copies: copies.collect(),
            local: self.replica(shard.group).as_ref().and_then(LocalReplica::usable),
        }
    }
}

type Slots = BTreeMap<u16, SlotSet>;

/// The slots of each shard. A shard rejects a statement that was routed wrongly.
fn reported_slots(record: &DatabaseRecord, view: &View) -> Slots {
    let report = |number: u16| {
        let mut reports =
            shards_told(&record.name, view).filter(|it| it.shard == u32::from(number));
        let report = reports.find(|it| it.problem.is_none() || !it.slots.is_empty())?;
        Some((number, report.slots.parse().unwrap_or_default()))
    };
    numbers(record).filter_map(report).collect()
}

fn numbers(record: &DatabaseRecord) -> impl Iterator<Item = u16> {
    record.shards.keys().filter_map(|number| u16::try_from(*number).ok())
}

fn assigned_slots(record: &DatabaseRecord) -> Slots {
    let ranges = record.slots_by_shard();
    let assigned = numbers(record).map(|number| {
        let mut slots = SlotSet::default();
        let ranges = ranges.get(&u32::from(number)).into_iter().flatten();
        ranges.for_each(|(first, last)| slots.insert(*first, *last));
        (number, slots)
    });
    assigned.collect()
}

/// Gives each slot to one shard, although reports are late or missing.
///
/// Slots only move toward their assigned shard, so that one has a slot that it reports or that no
/// shard claims. A shard without a report, as during a failover, keeps its previous slots.
fn most_likely(reported: &Slots, previous: &Slots, assigned: &Slots) -> Slots {
    let arrived: Slots = (reported.iter())
        .filter_map(|(shard, slots)| Some((*shard, slots.common(assigned.get(shard)?))))
        .collect();
    let unreported = previous.iter().filter(|(shard, _)| !reported.contains_key(shard));
    let mut owned: Slots = assigned.keys().map(|shard| (*shard, SlotSet::default())).collect();
    let mut unclaimed = SlotSet::all();
    for (shard, claim) in arrived.iter().chain(reported).chain(unreported).chain(assigned) {
        let Some(slots) = owned.get_mut(shard) else { continue };
        for (first, last) in claim.common(&unclaimed).ranges() {
            slots.insert(*first, *last);
            unclaimed.remove(*first, *last);
        }
    }
    owned
}

impl LocalReplica {
    fn usable(&self) -> Option<rung_shard::Shard> {
        self.shard.clone().filter(|_| self.problem.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `?` stands for a shard without an entry.
    fn parse(shards: [&str; 2]) -> Slots {
        let known = (0..).zip(shards).filter(|(_, slots)| *slots != "?");
        known.map(|(shard, slots)| (shard, slots.parse().unwrap())).collect()
    }

    #[test]
    fn every_slot_has_one_shard_while_shard_1_is_merged_into_shard_0() {
        let (assigned, before) = (["0-16383", ""], ["0-99", "100-16383"]);
        let after = ["0-199", "200-16383"];
        for (reported, previous, expected) in [
            // The receiver reports late, or the sender does.
            (["0-99", "200-16383"], before, after),
            (["0-199", "100-16383"], before, after),
            // The sender's primary has failed, or both have.
            (["0-99", "?"], before, before),
            (["0-199", "?"], before, after),
            (["?", "?"], before, before),
            // This node has just started.
            (["0-99", "?"], ["?", "?"], assigned),
        ] {
            let slots = most_likely(&parse(reported), &parse(previous), &parse(assigned));
            assert_eq!(slots, parse(expected), "{reported:?} after {previous:?}");
        }
    }
}
