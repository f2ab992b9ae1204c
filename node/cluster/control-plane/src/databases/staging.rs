//! Staged stores, through which a restore replaces a database.
//!
//! One node installs the restored files as the first replicas of new groups, in an inactive store
//! named `restore/NAME`. Its other replicas are added as for any store. One log entry then gives
//! these groups to the database and drops its previous ones.

use std::collections::BTreeSet;

use rung_proto::soft::{CitusVersion, CopyKind, CopyState};
use rung_proto::{GroupId, Incarnation, NodeId, Role};
use serde::{Deserialize, Serialize};

use super::{copies, postgres, voters};
use crate::command::{Command, DatabaseCommand};
use crate::rules::rules;
use crate::state::{DatabaseRecord, ShardRecord, State, StoreKind};
use crate::view::View;

/// The cluster format that introduced staged stores.
pub const FORMAT: u32 = 14;
const PREFIX: &str = "restore/";

/// One attempt to replace a database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Staging {
    /// The node that has the restored files, and its process.
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Distinguishes the attempts of that process.
    pub attempt: u64,
    /// The database's groups when the attempt began. They fence a delayed attempt.
    pub replaces: Vec<GroupId>,
    /// The default is that of the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Box<Layout>>,
}

/// The shards of a restored PostgreSQL database. Citus's catalog refers to their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    pub shards: BTreeSet<u32>,
    pub citus: Option<CitusVersion>,
}

impl Layout {
    /// A missing shard gets a placeholder without a group.
    pub(crate) fn apply(&self, store: &mut DatabaseRecord) {
        store.shards.retain(|number, _| self.shards.contains(number));
        for number in &self.shards {
            store.shards.entry(*number).or_insert_with(|| ShardRecord::new(GroupId(0)));
        }
        store.postgres.citus.clone_from(&self.citus);
        store.postgres.citus_confirmed = self.citus.is_some();
        if let Some(citus) = &self.citus {
            (store.postgres.major, store.archive) = (Some(citus.major), None);
        }
    }
}

/// A step of an attempt. Each one may be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StagingCommand {
    /// Creates the staged store, and discards that of another attempt.
    Begin(Staging),
    /// Replaces the database with the staged store that has these groups.
    Switch(Vec<GroupId>),
    /// Removes the staged store of an attempt, unless it was switched to.
    Abort(Staging),
}

/// The name of a database's staged store.
pub fn staged_name(database: &str) -> String {
    format!("{PREFIX}{database}")
}

/// The database that a store is going to replace, if it is a staged store.
pub fn replaced_by(store: &str) -> Option<&str> {
    store.strip_prefix(PREFIX)
}

impl DatabaseRecord {
    /// The current group of each shard.
    pub fn groups(&self) -> Vec<GroupId> {
        self.shards.values().map(|shard| shard.group).collect()
    }
}

/// Only the node with the restored files can create a staged group, so no other is ever assigned.
pub(super) fn founding(number: u32, shard: &ShardRecord, view: &View) -> Option<DatabaseCommand> {
    let node = shard.founder?;
    let is_primary = view.copy(node, shard.group)?.kind == CopyKind::Primary;
    is_primary.then_some(DatabaseCommand::Founded { shard: number, node })
}

/// Aborts the attempts whose process is gone.
pub(super) fn abandoned(state: &State, view: &View) -> Vec<Command> {
    let abort = |store: &DatabaseRecord| {
        let staging = store.staging.clone()?;
        let node = state.nodes.get(&staging.node);
        let is_gone = node.is_none_or(|node| node.incarnation > staging.incarnation)
            || view.is_gone(staging.node, rules(Role::Db).grace_ms);
        let change = DatabaseCommand::Staging(StagingCommand::Abort(staging));
        is_gone.then(|| Command::Database { database: store.owner().to_owned(), change })
    };
    state.databases.values().filter_map(abort).collect()
}

/// Whether a node that is up still has a replica of what a restore replaced. Requests are routed
/// by name, so it could receive rows that are meant for the new groups.
pub fn has_previous_replicas(database: &DatabaseRecord, state: &State, view: &View) -> bool {
    let up = view.soft.values().filter(|node| view.is_up(node.node));
    up.flat_map(|node| &node.databases).any(|replica| {
        database.shards.contains_key(&replica.shard)
            && state.is_dropped(replica.group, &database.name)
    })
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
        Some(replica) if matches!(replica.state, CopyState::Stopped | CopyState::Broken) => {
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
    let serves = |node: &&NodeId| {
        primary.voters.contains(node)
            && view.copy(**node, shard.group).is_some_and(|it| it.state == CopyState::Serving)
    };
    match healthy.iter().filter(serves).count() >= needed {
        true => Replication::Complete,
        false => Replication::Copying,
    }
}

#[cfg(test)]
mod tests;
