//! The nodes that each service depends on.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::soft::CopyKind;
use rung_proto::{NodeId, Role};

use crate::queries::databases::Blobs;
use crate::queries::lifecycle::ReplicaState;
use crate::queries::links::CutLinks;
use crate::queries::roles::owners;
use crate::queries::view::View;
use crate::state::rules::rules;
use crate::state::{AppRecord, DatabaseRecord, ShardRecord, State, StoreKind, words};

#[derive(Clone, Copy)]
pub(super) enum Kind<'a> {
    Control,
    Public(Role),
    Shard(&'a DatabaseRecord, u32, &'a ShardRecord),
    /// The blobs of a bucket, which are replicated outside its log.
    Blobs(&'a DatabaseRecord),
    App(&'a AppRecord),
    /// The volume of this app.
    Volume(&'a str),
}

/// Something that is available while enough of its nodes are.
pub(super) struct Service<'a> {
    pub kind: Kind<'a>,
    /// The nodes that provide it now, in ascending order.
    pub nodes: Vec<NodeId>,
    /// It needs a majority of this number, which is 1 if any node will do, and 0 for a shard
    /// without a primary.
    pub votes: usize,
}

/// Whether a replica that is catching up counts. Until it is current, it cannot acknowledge writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Now,
    CaughtUp,
}

/// All services. A role or an app that runs nowhere has nothing to lose, and is omitted.
pub(super) fn services<'a>(moment: Moment, state: &'a State, view: &View) -> Vec<Service<'a>> {
    let service = |kind: Kind<'a>, votes, mut nodes: BTreeSet<NodeId>| {
        nodes.retain(|node| view.is_up(*node));
        Service { kind, votes, nodes: nodes.into_iter().collect() }
    };
    let voters = view.voters.iter().copied().filter(|it| !view.is_broken(*it, Role::Control));
    let mut all = vec![service(Kind::Control, view.voters.len(), voters.collect())];
    for role in Role::ALL.into_iter().filter(|role| rules(*role).faces_clients) {
        let nodes = owners(role, state, view).into_iter().filter(|it| view.serves(*it, role));
        all.push(service(Kind::Public(role), 1, nodes.collect()));
    }
    for store in state.databases.values() {
        for (number, shard) in &store.shards {
            let voters = view.primary(shard.group).map_or(&[][..], |(_, it)| &it.voters[..]);
            let working = voters.iter().copied().filter(|node| {
                match ReplicaState::of(*node, shard.group, view) {
                    ReplicaState::Copying => moment == Moment::CaughtUp,
                    replica => replica == ReplicaState::Current,
                }
            });
            let kind = Kind::Shard(store, *number, shard);
            all.push(service(kind, voters.len(), working.clone().collect()));
            if store.kind == StoreKind::Files && !voters.is_empty() {
                let blobs = Blobs::of(shard, state, view);
                let complete = working.filter(|node| blobs.is_complete(*node));
                all.push(service(Kind::Blobs(store), 1, complete.collect()));
            }
        }
    }
    let mut hosts: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for instance in state.instances.values().filter(|it| it.role() == Role::Web && !it.drain) {
        if view.is_healthy(instance.node, instance.id) {
            hosts.entry(&instance.app).or_default().insert(instance.node);
        }
    }
    for (app, nodes) in hosts {
        let app = state.apps.get(app).filter(|app| !app.uses_volume());
        all.extend(app.map(|app| service(Kind::App(app), 1, nodes)));
    }
    for volume in state.volumes.values() {
        all.push(service(Kind::Volume(&volume.app), 1, volume.node().into_iter().collect()));
    }
    all.retain(|it| !(it.nodes.is_empty() && matches!(it.kind, Kind::Public(_) | Kind::Volume(_))));
    all
}

impl Service<'_> {
    /// Whether one of the remaining nodes reaches a majority.
    pub fn survives(&self, is_lost: impl Fn(&NodeId) -> bool, cuts: &CutLinks) -> bool {
        let left = || self.nodes.iter().filter(|node| !is_lost(node));
        left().any(|leader| {
            left().filter(|node| !cuts.contains(*leader, **node)).nth(self.votes / 2).is_some()
        })
    }

    /// The first set of at most `max` nodes whose loss it does not survive.
    pub fn fatal_set(&self, max: usize, cuts: &CutLinks) -> Option<BTreeSet<NodeId>> {
        let fatal = self.nodes.len().saturating_sub(self.votes / 2);
        if fatal <= max {
            return Some(self.nodes[..fatal].iter().copied().collect());
        }
        if self.votes <= 1 || self.nodes.iter().all(|node| cuts.count(*node) == 0) {
            return None;
        }
        // Cut links make the voters unequal, so try the subsets. A group has few voters.
        let voters = &self.nodes[..self.nodes.len().min(12)];
        let masks = (0_u32..1 << voters.len()).filter(|mask| mask.count_ones() as usize <= max);
        let subset = |mask: u32| -> BTreeSet<NodeId> {
            (0..voters.len()).filter(|at| (mask >> at) & 1 == 1).map(|at| voters[at]).collect()
        };
        masks.map(subset).find(|lost| !self.survives(|node| lost.contains(node), cuts))
    }

    /// Describes the effect of a loss that it does not survive.
    pub fn outage(&self, is_lost: impl Fn(&NodeId) -> bool, state: &State, view: &View) -> String {
        let names = |nodes: &[NodeId]| match nodes {
            [] => "none".to_owned(),
            _ => Vec::from_iter(nodes.iter().map(|node| state.node_name(*node))).join(" "),
        };
        let left = Vec::from_iter(self.nodes.iter().copied().filter(|node| !is_lost(node)));
        let remainder = |noun| {
            let cut = if left.len() * 2 > self.votes { ", with a link down" } else { "" };
            let all = words::count(self.votes as u64, noun);
            format!("of {all}, {} would remain{cut}", names(&left))
        };
        match self.kind {
            Kind::Control => {
                format!("the control group would lose its quorum: {}", remainder("control voter"))
            }
            Kind::Public(role) => format!(
                "{role} would be unavailable until another node takes over: it runs only on {}",
                names(&self.nodes)
            ),
            Kind::Shard(store, number, shard) => {
                let name = shard_name(store, number);
                let mut replicas = left.iter().filter_map(|node| view.copy(*node, shard.group));
                if self.votes == 0 {
                    format!("{name} has no primary now")
                } else if replicas.all(|replica| replica.kind == CopyKind::Witness) {
                    format!("{name} would be lost: no other node has a voting replica")
                } else {
                    format!("{name} could not accept writes: {}", remainder("replica"))
                }
            }
            Kind::Blobs(store) => {
                let name = shard_name(store, 0);
                format!("{name} could lose files: no other replica has all of them yet")
            }
            Kind::Volume(app) => format!(
                "{app} would be unavailable until {} returns: its volume is not replicated",
                names(&self.nodes)
            ),
            Kind::App(app) => {
                format!("{} would be unavailable until it starts on another node", app.name)
            }
        }
    }
}

fn shard_name(store: &DatabaseRecord, number: u32) -> String {
    let name = &store.name;
    match store.kind {
        StoreKind::Database | StoreKind::Postgres if store.shards.len() == 1 => name.clone(),
        StoreKind::Database | StoreKind::Postgres => format!("{name} (shard {number})"),
        StoreKind::Queue => format!("{name} (its jobs)"),
        StoreKind::Files => format!("{name} (its bucket)"),
        StoreKind::Redis => format!("{name} (its Redis)"),
        StoreKind::Volume => format!("{name} (its volume)"),
    }
}
