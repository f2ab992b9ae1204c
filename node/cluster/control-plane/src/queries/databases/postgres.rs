//! Databases on PostgreSQL: which nodes should have their copies, and how a group gets there.
//!
//! Each copy is a server. A commit waits for a majority of those that vote in the database's
//! group, so the group changes by one copy at a time, and only when the primary waits for
//! those that vote by then: the majorities of before and after have a copy in common.

pub mod citus;
pub mod rollout;
pub mod settings;
pub mod upgrade;

use std::collections::{BTreeMap, BTreeSet};

use rung_api::soft::{ImmovableTables, PostgresServer};
use rung_proto::{Code, Failure, GroupId, NodeId, Role};

use super::MAX_VOTERS;
use crate::queries::roles;
use crate::queries::view::View;
use crate::state::operation::Effect;
use crate::state::rules::rules;
use crate::state::{DatabaseRecord, NodeRecord, Pin, ShardRecord, State, StoreKind};

/// Installs PostgreSQL on Debian and Ubuntu, without the server of its own that the package
/// starts on port 5432 otherwise.
pub const INSTALL: &str = "mkdir -p /etc/postgresql-common/createcluster.d && \
    echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.d/rung.conf && \
    apt-get install -y --no-install-recommends postgresql";

/// From this format on, a planned change of primary preserves unlogged tables.
pub const UNLOGGED_FORMAT: u32 = 22;

/// The major versions that a node has installed.
pub(crate) fn versions(node: NodeId, view: &View) -> &[u32] {
    view.soft.get(&node).map_or(&[], |soft| &soft.postgres)
}

fn has_postgres(node: NodeId, view: &View) -> bool {
    !versions(node, view).is_empty()
}

fn server(node: NodeId, group: GroupId, view: &View) -> Option<&PostgresServer> {
    view.soft.get(&node)?.postgres_servers.iter().find(|server| server.group == group)
}

/// The server of a group's primary.
pub fn primary_server(group: GroupId, view: &View) -> Option<&PostgresServer> {
    server(view.primary(group)?.0, group, view)
}

pub(crate) fn immovable_tables(group: GroupId, view: &View) -> Option<&ImmovableTables> {
    primary_server(group, view)?.immovable.as_ref()
}

/// Whether a running operation has the operator's consent to empty unlogged tables.
pub fn may_empty_unlogged(state: &State) -> bool {
    let running = state.operations.values().filter(|it| !it.state.is_finished());
    // The consent of a deploy covers only its app's files.
    running.filter(|it| it.kind != "deploy").any(|it| {
        it.has_effect(Effect::MayEmptyUnloggedTables) || it.has_effect(Effect::AcceptsDataLoss)
    })
}

/// The major version of a database, if a node with its data reports it.
pub fn major(group: GroupId, view: &View) -> Option<u32> {
    let primary = view.primary(group).map(|(node, _)| node);
    let mut nodes = primary.into_iter().chain(view.soft.keys().copied());
    nodes.find_map(|node| server(node, group, view)).map(|server| server.major)
}

/// The major version that an app's database has, or that a new one would get.
pub(crate) fn major_of(app: &str, state: &State, view: &View) -> Option<u32> {
    match state.database(app) {
        Some(store) => store.shards.values().find_map(|it| major(it.group, view)),
        None => able(state, view)
            .iter()
            .filter_map(|it| best_major(it.id, state, view))
            .max()
            .map(|it| it.1),
    }
}

/// Whether a node can run a replica: physical replication needs the same major version.
pub fn can_run(node: NodeId, shard: &ShardRecord, view: &View) -> bool {
    if let Some(major) = shard.citus_major {
        return citus::installed(node, major, view).is_some();
    }
    let installed = versions(node, view);
    if let Some(major) = major(shard.group, view) {
        return installed.contains(&major);
    }
    // An older node does not report the version of its data, which is one of those it has.
    let source = view.primary(shard.group).map(|(primary, _)| primary).or(shard.founder);
    match source.map_or(&[][..], |source| versions(source, view)) {
        [] => !installed.is_empty(),
        possible => possible.iter().any(|major| installed.contains(major)),
    }
}

/// Like [`can_run`], also for a shard that has no data yet. It gets the database's version, or
/// else the most widely installed one.
pub(crate) fn can_host(
    node: NodeId,
    store: &DatabaseRecord,
    shard: &ShardRecord,
    state: &State,
    view: &View,
) -> bool {
    let most_common = || {
        let mut counts = BTreeMap::<u32, usize>::new();
        for major in able(state, view).iter().flat_map(|it| versions(it.id, view)) {
            *counts.entry(*major).or_default() += 1;
        }
        counts.into_iter().max_by_key(|(major, count)| (*count, *major)).map(|(major, _)| major)
    };
    let existing = || store.shards.values().find_map(|it| major(it.group, view));
    let has_major = || {
        let wanted = store.postgres.major.or_else(existing).or_else(most_common);
        wanted.is_some_and(|major| versions(node, view).contains(&major))
    };
    has_postgres(node, view)
        && can_run(node, shard, view)
        && (shard.founder.is_some() || has_major())
}

/// The major version that a node initializes a new database with, and the number of nodes that
/// could have a replica of it: the most widely installed of its versions, the newest of equals.
pub fn best_major(node: NodeId, state: &State, view: &View) -> Option<(usize, u32)> {
    let able = able(state, view);
    let count =
        |major: u32| able.iter().filter(|it| versions(it.id, view).contains(&major)).count();
    versions(node, view).iter().map(|major| (count(*major), *major)).max()
}

/// The nodes that could make a database, the owners of the role `db` first.
pub(crate) fn able<'a>(state: &'a State, view: &View) -> Vec<&'a NodeRecord> {
    let mut nodes = roles::candidates(Role::Db, state, view);
    nodes.retain(|node| has_postgres(node.id, view));
    nodes.sort_by_key(|node| !state.owns(node.id, Role::Db));
    nodes
}

/// Refuses a database that no node could have.
pub(crate) fn refuse_without_nodes(state: &State, view: &View) -> Result<(), Failure> {
    if !able(state, view).is_empty() {
        return Ok(());
    }
    let missing = state.nodes.values().map(|node| match view.is_up(node.id) {
        false => format!("{} is down", node.name),
        true if has_postgres(node.id, view) => {
            format!("{} is not eligible for databases", node.name)
        }
        true => format!("{} does not have it installed", node.name),
    });
    Err(Failure::new(Code::NoCandidate, "no node has PostgreSQL 15 or newer")
        .because(missing.collect::<Vec<_>>().join("; "))
        .next(format!("as root on a node: {INSTALL}")))
}

/// The recorded replica set, if there is one. Otherwise, as before the scheduler's format, these are
/// the nodes that should have a copy: the owners of the role with its major version. While there
/// are fewer than are asked for, those that vote already stay, whatever became of them. With one
/// of two lost everything would stop, so another node has a third copy then. Otherwise a copy
/// that would make the number even is not made.
pub fn copies(shard: &ShardRecord, state: &State, view: &View) -> BTreeSet<NodeId> {
    if !shard.placement.replicas.is_empty() {
        return super::copies(shard, state);
    }
    let told = view.primary(shard.group).map(|(_, primary)| primary.voters.as_slice());
    let voters = told.unwrap_or_default();
    let role = state.role(Role::Db);
    let is_owner = |node: &NodeId| role.owners.contains_key(node) && can_run(*node, shard, view);
    let is_unwanted =
        |node: &NodeRecord| node.draining || node.pins.get(&Role::Db) == Some(&Pin::Exclude);
    let stays = |node: &NodeRecord| voters.contains(&node.id) && !is_unwanted(node);
    let mut nodes: Vec<NodeId> = state.nodes.keys().copied().filter(is_owner).collect();
    let want = (role.want as usize).max(1);
    let others = state.nodes.values().filter(|node| !is_owner(&node.id) && stays(node));
    let missing = want.saturating_sub(nodes.len());
    nodes.extend(others.take(missing).map(|node| node.id));
    if nodes.is_empty() {
        // Somebody has it, whatever his roles are.
        nodes.extend(voters.first().copied().or(shard.founder));
    }
    if nodes.len() == 2 {
        let others = state.nodes.values().filter(|node| !nodes.contains(&node.id));
        let could = others.filter(|node| can_run(node.id, shard, view) && !is_unwanted(node));
        let third = could.map(|node| node.id).min_by_key(|node| {
            (view.is_gone(*node, rules(Role::Db).grace_ms), !voters.contains(node), *node)
        });
        nodes.extend(third);
    }
    nodes.sort_by_key(|node| (!voters.contains(node), shard.founder != Some(*node), *node));
    let mut count = nodes.len().min(MAX_VOTERS);
    if count.is_multiple_of(2) && voters.len() < count {
        count -= 1;
    }
    nodes.into_iter().take(count).collect()
}

/// Refuses to take the databases off a node when no other one could have them.
pub(crate) fn refuse_to_leave(
    node: &NodeRecord,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let able = able(state, view);
    let is_stranded = |shard: &ShardRecord| {
        view.copy(node.id, shard.group).is_some()
            && !able.iter().any(|other| other.id != node.id && can_run(other.id, shard, view))
    };
    let here: Vec<&str> = state
        .stores(StoreKind::Postgres)
        .filter(|store| store.shards.values().any(is_stranded))
        .map(|store| store.name.as_str())
        .collect();
    // One that is down may be gone for good.
    if here.is_empty() || !view.is_up(node.id) {
        return Ok(());
    }
    let (name, here) = (&node.name, here.join(", "));
    Err(Failure::new(Code::Precondition, format!("no node other than {name} can host {here}"))
        .because("no other eligible node has the same major version of PostgreSQL")
        .next(format!("as root on another node: {INSTALL}")))
}

/// What cannot be done with a database on PostgreSQL.
pub fn refuse(database: &DatabaseRecord, what: &str, next: &str) -> Result<(), Failure> {
    if database.kind != StoreKind::Postgres {
        return Ok(());
    }
    let name = &database.name;
    Err(Failure::new(Code::Precondition, format!("{name} is on PostgreSQL, which has {what}"))
        .next(next))
}

#[cfg(test)]
mod tests;
