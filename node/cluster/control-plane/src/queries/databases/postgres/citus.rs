//! Sharded PostgreSQL databases. Shard 0 is Citus's coordinator, and every other shard a worker.
//!
//! The control state records which shards exist. Only Citus's catalog records where rows are.

use rung_api::soft::CitusVersion;
use rung_proto::{Code, Failure, NodeId};

use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::State;
/// The oldest supported major version of Citus.
const OLDEST: u32 = 13;

/// The Citus that a node has for a major version of PostgreSQL, if it is supported.
pub fn installed(node: NodeId, major: u32, view: &View) -> Option<&CitusVersion> {
    let citus = view.soft.get(&node)?.citus.iter().find(|citus| citus.major == major)?;
    (citus.version.split('.').next()?.parse::<u32>().ok()? >= OLDEST).then_some(citus)
}

/// The version to suggest if no node has one.
pub(crate) fn suggested(major: u32) -> CitusVersion {
    let version = if major < 18 { "13.2" } else { "14.0" };
    CitusVersion { major, version: version.to_owned() }
}

/// Checks that nodes have a version of Citus.
///
/// # Errors
/// Names the nodes that do not, and the package.
pub fn require(
    wanted: &CitusVersion,
    nodes: impl IntoIterator<Item = NodeId>,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let CitusVersion { major, version } = wanted;
    let problem = |node| match installed(node, *major, view) {
        Some(found) if found == wanted => None,
        Some(found) => Some(format!("{} has Citus {}", state.node_name(node), found.version)),
        None if view.is_up(node) => Some(format!("{} does not have it", state.node_name(node))),
        None => Some(format!("{} is down", state.node_name(node))),
    };
    let problems: Vec<String> = nodes.into_iter().filter_map(problem).collect();
    if problems.is_empty() {
        return Ok(());
    }
    let release = version.split('-').next().unwrap_or_default();
    let what = format!("sharding needs Citus {version} for PostgreSQL {major}");
    Err(Failure::new(Code::Precondition, what)
        .because(problems.join("; "))
        .next(format!("install the package postgresql-{major}-citus-{release} on those nodes")))
}

/// Rows must not move to a shard that has fewer replicas than their source.
pub(crate) fn replicated(database: &str, shard: u32, state: &State, view: &View) -> Progress {
    let record = state.databases.get(database).and_then(|it| it.shards.get(&shard));
    match record.filter(|it| it.founded).and_then(|it| Some((it, view.primary(it.group)?))) {
        Some((record, (_, primary))) => super::upgrade::replicated(record, primary, state, view),
        None => Progress::Waiting(format!("shard {shard} has no primary yet")),
    }
}
