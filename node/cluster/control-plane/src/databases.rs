//! Which nodes the groups of the databases should have.
//!
//! The [scheduler](crate::scheduler) records each shard's replica set. The group's own membership
//! says which nodes are in it, and its primary changes that step by step. So a node that has left
//! the set keeps its replica for as long as the group counts on it.

mod blobs;
mod membership;
pub(crate) mod node_removal;
pub mod postgres;
pub mod recovery;
mod spread;
pub mod staging;
mod votes;

use std::collections::BTreeSet;

use rung_proto::soft::{CopyKind, CopyState, CopyStatus};
use rung_proto::{GroupId, NodeId, Role};

use crate::command::{Command, DatabaseCommand};
use crate::rules::rules;
use crate::state::{DatabaseRecord, ShardRecord, State, StoreKind};
use crate::view::View;

pub use blobs::Blobs;
pub use membership::{MemberStep, Seen, Wanted, member_step};
pub use spread::shards_told;
pub(crate) use spread::{rows_that_would_go, slots_in_place, slots_placed};
use votes::Witnesses;
pub use votes::best_voters;
pub(crate) use votes::voter_count;

/// A group has so many voters at most.
pub(crate) const MAX_VOTERS: usize = 5;

/// What the leader of the control group should change about databases.
pub(crate) fn changes(state: &State, view: &View) -> Vec<Command> {
    let mut commands = Vec::new();
    let (mut founders, mut witnesses) = (Founders::new(state, view), Witnesses::new(state, view));
    for database in state.databases.values() {
        for (number, shard) in &database.shards {
            commands.extend(shard_change(database, *number, shard, &mut founders, &mut witnesses));
        }
    }
    commands.extend(postgres::upgrade::expirations(state, view));
    commands.extend(staging::abandoned(state, view));
    commands.extend(forgotten(state, view));
    commands
}

/// How long a node must have been up before it counts that it says nothing of a copy: it
/// opens what it has after it has started.
const SETTLED_MS: u64 = 60_000;

/// Groups of removed stores of which no node has anything left.
fn forgotten(state: &State, view: &View) -> Option<Command> {
    let is_settled = |node: &NodeId| view.is_up(*node) && view.is_since(*node, SETTLED_MS);
    if state.dropped.is_empty() || !state.nodes.keys().all(is_settled) {
        return None;
    }
    let is_left = |group: &GroupId| state.nodes.keys().any(|it| view.copy(*it, *group).is_some());
    let groups: Vec<GroupId> = state
        .dropped
        .keys()
        .copied()
        .filter(|group| !is_left(group) && !crate::volumes::is_reported(group.0, view))
        .collect();
    let change = DatabaseCommand::Forget { groups: groups.clone() };
    (!groups.is_empty()).then(|| Command::Database { database: String::new(), change })
}

/// Whether a node has a copy of a store that was removed.
pub(crate) fn has_dropped(node: NodeId, store: &str, state: &State, view: &View) -> bool {
    let copies = view.soft.get(&node).map(|soft| &soft.databases);
    copies.into_iter().flatten().any(|copy| state.is_dropped(copy.group, store))
}

fn shard_change(
    database: &DatabaseRecord,
    number: u32,
    shard: &ShardRecord,
    founders: &mut Founders,
    witnesses: &mut Witnesses,
) -> Option<Command> {
    let Founders { state, view, .. } = *founders;
    let is_unplaced = state.has_pool(database.kind.role()) && shard.placement.replicas.is_empty();
    let change = if shard.recovery.is_some() {
        recovery::recovered(number, shard, view)
    } else if database.staging.is_some() && !shard.founded {
        staging::founding(number, shard, view)
    } else if is_unplaced && shard.founder.is_none() {
        None
    } else if database.kind == StoreKind::Postgres {
        let major = database.postgres.major;
        let active = state.databases.get(database.owner()).and_then(|it| it.shards.get(&number));
        (!shard.founded)
            .then(|| postgres::founding(number, shard, major, active, founders))
            .flatten()
    } else if shard.founded {
        let node = witnesses.choose(shard, database.kind.role());
        (node != shard.witness).then_some(DatabaseCommand::SetWitness { shard: number, node })
    } else {
        founding(number, shard, database.kind.role(), founders)
    };
    change.map(|change| Command::Database { database: database.name.clone(), change })
}

fn founding(
    number: u32,
    shard: &ShardRecord,
    role: Role,
    founders: &mut Founders,
) -> Option<DatabaseCommand> {
    let Founders { state, view, .. } = *founders;
    let owners = copies(shard, state);
    if let Some(founder) = shard.founder {
        let founded =
            view.copy(founder, shard.group).is_some_and(|copy| copy.kind == CopyKind::Primary);
        if view.is_up(founder) && founded {
            return Some(DatabaseCommand::Founded { shard: number, node: founder });
        }
        let keeps = owners.contains(&founder)
            && !view.is_gone(founder, rules(role).grace_ms)
            && !view.is_broken(founder, role);
        if keeps {
            return None;
        }
    }
    let up = owners.into_iter().filter(|node| view.is_up(*node) && !view.is_broken(*node, role));
    Some(DatabaseCommand::Found { shard: number, node: founders.choose(role, up)? })
}

/// Chooses the first primaries of new shards.
struct Founders<'a> {
    state: &'a State,
    view: &'a View,
    /// The assigned founders of the groups that do not exist yet.
    pending: Vec<(Role, NodeId)>,
}

impl<'a> Founders<'a> {
    fn new(state: &'a State, view: &'a View) -> Self {
        let pending = state.databases.values().flat_map(|store| {
            let new = store.shards.values().filter(|shard| !shard.founded);
            new.filter_map(|shard| Some((store.kind.role(), shard.founder?)))
        });
        Self { state, view, pending: pending.collect() }
    }

    /// The node with the fewest primaries of the role, and then of all roles.
    fn choose(&mut self, role: Role, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let stores = &self.state.databases;
        let founder = nodes.min_by_key(|node| {
            let replicas = self.view.soft.get(node).into_iter().flat_map(|soft| &soft.databases);
            let led = replicas.filter(|replica| replica.kind == CopyKind::Primary);
            let roles: Vec<Role> =
                led.filter_map(|it| Some(stores.get(&it.database)?.kind.role())).collect();
            let pending = self.pending.iter().filter(|it| **it == (role, *node)).count();
            let of_role = roles.iter().filter(|it| **it == role).count() + pending;
            (of_role, roles.len(), self.state.nodes.get(node).map(|record| record.joined))
        })?;
        self.pending.push((role, founder));
        Some(founder)
    }
}

/// The nodes that should hold a copy of a shard; of one on PostgreSQL see
/// [`postgres::copies`].
pub fn copies(shard: &ShardRecord, state: &State) -> BTreeSet<NodeId> {
    let recorded = &shard.placement.replicas;
    if recorded.is_empty() {
        // Before the scheduler's format, every owner of the role has a replica.
        return owners_in_cluster(state.kind_of(shard).role(), state);
    }
    recorded.iter().copied().filter(|node| state.nodes.contains_key(node)).collect()
}

/// The owners of a role that are still part of the cluster.
fn owners_in_cluster(role: Role, state: &State) -> BTreeSet<NodeId> {
    let owners = state.role(role).owners;
    owners.into_keys().filter(|node| state.nodes.contains_key(node)).collect()
}

/// The voters that a shard's group should have, given those that it has: every
/// copy and the witness, an odd number where more than two are there.
pub fn voters(
    copies: &BTreeSet<NodeId>,
    witness: Option<NodeId>,
    current: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let mut wanted: Vec<NodeId> = copies.iter().copied().chain(witness).collect();
    // Those that vote already come first, so that as little as possible changes.
    wanted.sort_by_key(|node| (!current.contains(node), *node));
    wanted.dedup();
    let count = voter_count(wanted.len());
    wanted.into_iter().take(count).collect()
}

/// Whether a shard's group is about to give a copy a vote: with those that vote already and
/// those that could, it is one of an odd number of at most five.
pub fn is_to_vote(
    node: NodeId,
    shard: &ShardRecord,
    primary: &CopyStatus,
    state: &State,
    view: &View,
) -> bool {
    let current: BTreeSet<NodeId> = primary.voters.iter().copied().collect();
    let could = |other: &NodeId| {
        let copy = || view.copy(*other, shard.group);
        let works =
            |copy: &CopyStatus| !matches!(copy.state, CopyState::Stopped | CopyState::Broken);
        current.contains(other)
            || *other == node
            || (view.is_up(*other) && copy().is_some_and(works))
    };
    let copies = copies(shard, state).into_iter().filter(could).collect();
    let best = best_voters(shard, None, &current, state);
    let favored = if best.iter().all(could) { &best } else { &current };
    voters(&copies, shard.witness.filter(could), favored).contains(&node)
}

/// Why the copy on a node cannot become the primary of a shard now; nothing when
/// it can.
pub fn cannot_lead(node: NodeId, shard: &ShardRecord, view: &View) -> Option<String> {
    if !view.is_up(node) {
        return Some("is down".to_owned());
    }
    let Some(copy) = view.copy(node, shard.group) else {
        return Some("has no replica".to_owned());
    };
    let voters = view.primary(shard.group).map(|(_, primary)| &primary.voters);
    match copy.kind {
        CopyKind::Primary => Some("is the primary".to_owned()),
        CopyKind::Witness => Some("is a witness and stores only the log".to_owned()),
        CopyKind::Replica => match copy.state {
            CopyState::CatchingUp => Some(format!(
                "is catching up{}",
                copy.lag_ms.map(|ms| format!(", {ms} ms behind")).unwrap_or_default()
            )),
            CopyState::Stopped | CopyState::Broken => {
                Some(copy.problem.clone().unwrap_or_else(|| "has a failed replica".to_owned()))
            }
            CopyState::Serving => match voters {
                Some(voters) if !voters.contains(&node) => Some("is not a voter yet".to_owned()),
                Some(_) => None,
                None => Some("must wait for its replication group to elect a primary".to_owned()),
            },
        },
    }
}

#[cfg(test)]
pub(crate) mod tests;
