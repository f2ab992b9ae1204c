//! Whether everything goes on without some nodes: what `ctl can-lose` answers.
//!
//! It counts what is there at this moment. What would be placed elsewhere takes seconds in
//! which clients see errors, so it is no reason for a yes.

mod services;
mod tolerance;

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{Code, Failure, NodeId, Role};

pub use self::tolerance::{FailureDomain, LostTolerance, split_majorities};
use crate::queries::links::CutLinks;
use crate::queries::view::View;
use crate::state::{NodeRecord, State, words};
pub(crate) use services::Moment;
use services::{Kind, Service, services};

/// Nodes whose loss was thought through.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Loss {
    pub nodes: BTreeSet<NodeId>,
    /// What would not go on, a sentence each. With none of them, the nodes can be lost.
    pub breaks: Vec<String>,
}

/// What the loss of these means: nodes and data centers by their names, or how many nodes,
/// whichever they are.
///
/// # Errors
/// When a name is unknown, or fewer nodes are up.
pub fn think_through(wanted: &[String], state: &State, view: &View) -> Result<Loss, Failure> {
    if let [count] = wanted
        && state.node_named(count).is_none()
        && let Ok(count) = count.parse()
    {
        return worst(count, state, view);
    }
    let mut nodes = BTreeSet::new();
    for name in wanted {
        let is_meant = |node: &&NodeRecord| node.name == *name || node.dc == *name;
        let meant: Vec<NodeId> =
            state.nodes.values().filter(is_meant).map(|node| node.id).collect();
        if meant.is_empty() {
            return Err(unknown(name, state));
        }
        nodes.extend(meant);
    }
    Ok(Loss { breaks: breaks(&nodes, state, view), nodes })
}

/// What goes on without these nodes but is worse for a while, a sentence each.
pub fn costs(lost: &BTreeSet<NodeId>, view: &View) -> Vec<String> {
    let mut keys: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (node, soft) in view.soft.iter().filter(|(node, _)| view.is_up(**node)) {
        for cache in &soft.caches {
            let (gone, all) = keys.entry(&cache.app).or_default();
            *all = all.saturating_add(cache.keys);
            *gone = gone.saturating_add(if lost.contains(node) { cache.keys } else { 0 });
        }
    }
    let losing = keys.into_iter().filter(|(_, (gone, _))| *gone > 0);
    let cost = |(app, (gone, all))| format!("the cache of {app} would lose {gone} of {all} keys");
    losing.map(cost).collect()
}

fn unknown(name: &str, state: &State) -> Failure {
    let known: BTreeSet<&str> =
        state.nodes.values().flat_map(|node| [&*node.name, &*node.dc]).collect();
    let known: Vec<&str> = known.into_iter().collect();
    Failure::new(Code::NotFound, format!("there is no node or data center named {name}"))
        .because(format!("the nodes and data centers are {}", known.join(", ")))
}

/// The first set of `count` nodes that cannot be lost, or else the last nodes.
fn worst(count: usize, state: &State, view: &View) -> Result<Loss, Failure> {
    let up: Vec<NodeId> = state.nodes.keys().copied().filter(|node| view.is_up(*node)).collect();
    if count > up.len() {
        let what =
            format!("cannot lose {} with only {} up", words::count(count as u64, "node"), up.len());
        return Err(Failure::new(Code::Usage, what));
    }
    let (services, cuts) = (services(Moment::Now, state, view), CutLinks::of(view));
    let fatal = services.iter().filter_map(|it| it.fatal_set(count, &cuts)).map(|set| {
        let others = up.iter().filter(|node| !set.contains(node)).take(count - set.len());
        others.chain(&set).copied().collect::<BTreeSet<_>>()
    });
    let nodes = fatal.min().unwrap_or_else(|| up.iter().rev().take(count).copied().collect());
    Ok(Loss { breaks: outages(&services, &nodes, state, view), nodes })
}

fn breaks(lost: &BTreeSet<NodeId>, state: &State, view: &View) -> Vec<String> {
    outages(&services(Moment::Now, state, view), lost, state, view)
}

/// What a planned restart of a node interrupts, given that its processes move first if they can.
pub(crate) fn restart_outages(
    node: NodeId,
    moment: Moment,
    state: &State,
    view: &View,
) -> Vec<String> {
    let mut services = services(moment, state, view);
    if crate::queries::roles::has_substitute(node, Role::Web, state, view) {
        services.retain(|service| !matches!(service.kind, Kind::App(_) | Kind::Volume(_)));
    }
    outages(&services, &BTreeSet::from([node]), state, view)
}

fn outages(
    services: &[Service<'_>],
    lost: &BTreeSet<NodeId>,
    state: &State,
    view: &View,
) -> Vec<String> {
    let (cuts, is_lost) = (CutLinks::of(view), |node: &NodeId| lost.contains(node));
    let mut failed: Vec<_> = services.iter().filter(|it| !it.survives(is_lost, &cuts)).collect();
    // A bucket that loses its majority is reported once.
    failed.dedup_by(|next, previous| {
        matches!((previous.kind, next.kind), (Kind::Shard(a, ..), Kind::Blobs(b)) if a.name == b.name)
    });
    failed.iter().map(|service| service.outage(is_lost, state, view)).collect()
}

#[cfg(test)]
mod tests;
