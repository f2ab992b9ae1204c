//! What those who use stores are told of where they are.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rung_control_plane::databases::shards_told;
use rung_control_plane::state::{DatabaseRecord, ShardRecord, StoreKind};
use rung_control_plane::{State, View};
use rung_proto::soft::{CopyKind, CopyState};
use rung_shard::{Copy, Database, Directory, ShardPlace};
use rung_sql::sharding::SlotSet;
use tokio::sync::watch;

use crate::replicas::{LocalReplica, Storage};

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
            let directory = self.look_up(kind, state, view);
            self.directories.of(kind).send_if_modified(|known| {
                let differs = **known != directory;
                if differs {
                    *known = Arc::new(directory);
                }
                differs
            });
        }
    }

    fn look_up(&self, kind: StoreKind, state: &State, view: &View) -> Directory {
        let mut databases = HashMap::new();
        for record in state.active_stores(kind) {
            let mut database = Database::default();
            for (number, shard) in record.shards.iter().filter(|(_, shard)| shard.founded) {
                let place = self.place(shard, state, view);
                let number = u16::try_from(*number).unwrap_or(u16::MAX);
                if number == 0 {
                    database.shards.insert(0, place);
                    continue;
                }
                let other = Database { shards: [(0, place)].into(), ..Database::default() };
                databases.insert(format!("{}/{number}", record.name), other);
            }
            if record.shards.len() > 1 {
                database.slots = slots(record, view);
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

/// The slots of each shard, as its primary reports them. Between two primaries, its assigned slots
/// are the best guess, and a shard rejects a statement that was routed wrongly.
fn slots(record: &DatabaseRecord, view: &View) -> BTreeMap<u16, SlotSet> {
    let assigned = LazyCell::new(|| record.slots_by_shard());
    let slots = |number: u32| {
        let mut reports = shards_told(&record.name, view).filter(|it| it.shard == number);
        if let Some(report) = reports.find(|it| it.problem.is_none() || !it.slots.is_empty()) {
            return report.slots.parse().unwrap_or_default();
        }
        let mut slots = SlotSet::default();
        assigned
            .get(&number)
            .into_iter()
            .flatten()
            .for_each(|(first, last)| slots.insert(*first, *last));
        slots
    };
    let numbers = record.shards.keys().filter_map(|number| u16::try_from(*number).ok());
    numbers.map(|number| (number, slots(u32::from(number)))).collect()
}

impl LocalReplica {
    fn usable(&self) -> Option<rung_shard::Shard> {
        self.shard.clone().filter(|_| self.problem.is_none())
    }
}
