//! Staged stores, through which a restore replaces a database.
//!
//! One node installs the restored files as the first replicas of new groups, in an inactive store
//! named `restore/NAME`. Its other replicas are added as for any store. One log entry then gives
//! these groups to the database and drops its previous ones.

use std::collections::BTreeSet;

use rung_proto::NodeId;

use super::{copies, postgres, voters};
use crate::queries::lifecycle::ReplicaState;
use crate::queries::view::View;
use crate::state::{DatabaseRecord, ShardRecord, State, StoreKind};

/// Whether a node that is up still has a replica of what a restore replaced. Requests are routed
/// by name, so it could receive rows that are meant for the new groups.
pub fn has_previous_replicas(database: &DatabaseRecord, state: &State, view: &View) -> bool {
    let up = view.soft.values().filter(|node| view.is_up(node.node));
    up.flat_map(|node| &node.databases).any(|replica| {
        database.shards.contains_key(&replica.shard)
            && state.is_dropped(replica.group, &database.name)
    })
}

/// Whether the groups of a restore serve under the store's name, and have replaced all others.
pub fn has_switched(store: &DatabaseRecord, state: &State, view: &View) -> bool {
    let serves = |shard: &ShardRecord| {
        let mut up = view.replicas(shard.group).filter(|(node, _)| view.is_up(*node));
        view.serving_primary(shard.group).is_some() && up.all(|(_, it)| it.database == store.name)
    };
    store.shards.values().all(serves) && !has_previous_replicas(store, state, view)
}

/// How far a staged store is replicated, from best to worst.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Replication {
    /// Every healthy node that should vote does, and they are at least a quorum of the database.
    Complete,
    Copying,
    Blocked(String),
}

/// The replication of the staged shard that is furthest behind.
pub fn replication(staged: &DatabaseRecord, state: &State, view: &View) -> Replication {
    let previous = staged.staging.iter().flat_map(|staging| &staging.replaces);
    let replicas = previous.flat_map(|group| view.soft.keys().map(|node| (*node, *group)));
    let up = replicas.filter(|(node, _)| view.is_up(*node));
    let sizes = up.filter_map(|(node, group)| Some(view.copy(node, group)?.voters.len()));
    let quorum = sizes.max().unwrap_or(1) / 2 + 1;
    let of_shard = |shard: &ShardRecord| {
        let wanted = match staged.kind {
            StoreKind::Postgres => postgres::copies(shard, state, view),
            _ => copies(shard, state).into_iter().chain(shard.witness).collect(),
        };
        shard_replication(shard, &wanted, quorum, state, view)
    };
    staged.shards.values().map(of_shard).max().unwrap_or(Replication::Complete)
}

fn shard_replication(
    shard: &ShardRecord,
    wanted: &BTreeSet<NodeId>,
    quorum: usize,
    state: &State,
    view: &View,
) -> Replication {
    let problem = |node: &NodeId| match view.copy(*node, shard.group) {
        _ if !view.is_up(*node) => Some(format!("{} is down", state.node_name(*node))),
        Some(replica) if ReplicaState::of(*node, shard.group, view) == ReplicaState::Suspect => {
            let why = replica.problem.as_deref().unwrap_or("its replica has stopped");
            Some(format!("{}: {why}", state.node_name(*node)))
        }
        _ => None,
    };
    let Some((_, primary)) = view.primary(shard.group).filter(|_| shard.founded) else {
        let why = shard.founder.as_ref().and_then(problem);
        return Replication::Blocked(why.unwrap_or_else(|| "it has no primary".to_owned()));
    };
    let voters_among = |nodes: &BTreeSet<NodeId>| voters(nodes, None, &BTreeSet::new()).len();
    let healthy = wanted.iter().copied().filter(|node| problem(node).is_none()).collect();
    let needed = voters_among(&healthy);
    if needed < quorum.min(voters_among(wanted)) {
        let problems: Vec<String> = wanted.iter().filter_map(problem).collect();
        return Replication::Blocked(problems.join("; "));
    }
    let serves =
        |node: &&NodeId| primary.voters.contains(node) && view.is_current(**node, shard.group);
    match healthy.iter().filter(serves).count() >= needed {
        true => Replication::Complete,
        false => Replication::Copying,
    }
}
