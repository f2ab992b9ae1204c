//! Chooses the first primary and the witness of each shard, and removes unused stores.

mod membership;
pub mod postgres;
pub(crate) mod recovery;
mod staging;

use std::collections::{BTreeMap, BTreeSet};

use rung_api::soft::CopyKind;
use rung_proto::{GroupId, NodeId, Role};

use crate::queries::databases::{SETTLED_MS, acting_witness, copies};
use crate::queries::majorities::main_dc;
use crate::queries::roles;
use crate::queries::storage::is_on_probation;
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::rules::rules;
use crate::state::{DatabaseRecord, NodeRecord, ShardRecord, State, StoreKind};
pub use membership::{MemberStep, Seen, Wanted, member_step};

/// What the leader of the control group should change about databases.
pub(crate) fn changes(state: &State, view: &View) -> Vec<Command> {
    let mut commands = Vec::new();
    let (mut founders, mut witnesses) = (Founders::new(state, view), Witnesses::new(state, view));
    for database in state.databases.values() {
        for (number, shard) in &database.shards {
            commands.extend(shard_change(database, *number, shard, &mut founders, &mut witnesses));
        }
    }
    commands.extend(forgotten(state, view));
    commands
}

/// The inactive stores to remove. These commands must come last: a later one that names such a
/// store would be refused, and with it the whole entry.
pub(crate) fn removals(state: &State, view: &View) -> Vec<Command> {
    [postgres::expirations(state, view), staging::abandoned(state, view)].concat()
}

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
        .filter(|group| !is_left(group) && !crate::queries::volumes::is_reported(group.0, view))
        .collect();
    let change = DatabaseCommand::Forget { groups: groups.clone() };
    (!groups.is_empty()).then(|| Command::Database { database: String::new(), change })
}

fn shard_change(
    database: &DatabaseRecord,
    number: u32,
    shard: &ShardRecord,
    founders: &mut Founders,
    witnesses: &mut Witnesses,
) -> Option<Command> {
    let Founders { state, view, .. } = *founders;
    let is_unplaced =
        rules(database.kind.role()).holds_copies && shard.placement.replicas.is_empty();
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
            (
                is_on_probation(*node, self.view),
                of_role,
                roles.len(),
                self.state.nodes.get(node).map(|record| record.joined),
            )
        })?;
        self.pending.push((role, founder));
        Some(founder)
    }
}

/// Chooses the third vote of groups that have two replicas.
struct Witnesses<'a> {
    state: &'a State,
    view: &'a View,
    candidates: Vec<&'a NodeRecord>,
    data_centers: BTreeSet<&'a str>,
    main_dc: Option<&'a str>,
    counts: BTreeMap<NodeId, usize>,
}

impl<'a> Witnesses<'a> {
    pub fn new(state: &'a State, view: &'a View) -> Self {
        let candidates = roles::candidates(Role::Control, state, view);
        let data_centers = candidates.iter().map(|node| node.dc.as_str()).collect();
        let mut counts = BTreeMap::new();
        let shards = state.databases.values().flat_map(|store| store.shards.values());
        for node in shards.filter_map(|shard| shard.witness) {
            *counts.entry(node).or_default() += 1;
        }
        Self { state, view, candidates, data_centers, main_dc: main_dc(state, view), counts }
    }

    /// A witness stays unless it is lost and can be replaced, or a data center without a replica
    /// or the main one of two could have it.
    pub fn choose(&mut self, shard: &ShardRecord, role: Role) -> Option<NodeId> {
        let replicas = copies(shard, self.state);
        let staying = replicas.difference(&shard.placement.leaving);
        if staying.clone().count() != 2 {
            return None;
        }
        let nodes = &self.state.nodes;
        let used: BTreeSet<&str> = staying.filter_map(|it| Some(&*nodes.get(it)?.dc)).collect();
        let stays = |node: &&NodeRecord| {
            !replicas.contains(&node.id)
                && !node.draining
                && !self.view.is_gone(node.id, rules(role).grace_ms)
        };
        let present = shard.witness.and_then(|node| nodes.get(&node)).filter(stays);
        let others = self.candidates.iter().filter(|node| !replicas.contains(&node.id));
        let main_dc = self.main_dc.filter(|dc| others.clone().any(|node| node.dc == *dc));
        let is_best = |node: &NodeRecord| {
            !used.contains(node.dc.as_str())
                || self.data_centers.is_subset(&used) && main_dc.is_none_or(|dc| dc == node.dc)
        };
        // During a move, the leaving replica is a third member.
        if present.is_some_and(is_best) || replicas.len() > 2 {
            return present.map(|node| node.id);
        }
        let Some(best) = others.min_by_key(|node| (!is_best(node), self.counts.get(&node.id)))
        else {
            // An absent voter keeps its vote until another node can take it.
            let voters = self.view.primary(shard.group).into_iter().flat_map(|it| &it.1.voters);
            let acting = acting_witness(shard, &voters.copied().collect(), self.state, self.view);
            let may_vote = |it: &&NodeRecord| !it.draining && !replicas.contains(&it.id);
            return nodes.get(&acting?).filter(may_vote).map(|it| it.id);
        };
        let best = best.id;
        *self.counts.entry(best).or_default() += 1;
        Some(best)
    }
}

#[cfg(test)]
pub(crate) mod tests;
