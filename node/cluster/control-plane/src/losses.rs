//! Whether everything goes on without some nodes: what `ctl can-lose` answers.
//!
//! It counts what is there at this moment. What would be placed elsewhere takes seconds in
//! which clients see errors, so it is no reason for a yes.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::soft::{CopyKind, CopyState};
use rung_proto::{Code, Failure, NodeId, Role};

use crate::autoscale::words;
use crate::databases::Blobs;
use crate::rules::rules;
use crate::state::{AppRecord, DatabaseRecord, NodeRecord, ShardRecord, State, StoreKind};
use crate::view::View;

/// Sets of nodes that are tried at most when only their number is given.
const MAX_SETS: usize = 20_000;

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
/// When a name is unknown, or when so many nodes make too many cases.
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

/// The first set of so many nodes that cannot be lost, or the last one that was tried.
fn worst(count: usize, state: &State, view: &View) -> Result<Loss, Failure> {
    let up: Vec<NodeId> = state.nodes.keys().copied().filter(|node| view.is_up(*node)).collect();
    if count > up.len() {
        let what =
            format!("cannot lose {} with only {} up", words::count(count as u64, "node"), up.len());
        return Err(Failure::new(Code::Usage, what));
    }
    // Places of the chosen in `up`, rising.
    let mut chosen: Vec<usize> = (0..count).collect();
    for _ in 0..MAX_SETS {
        let nodes: BTreeSet<NodeId> = chosen.iter().map(|place| up[*place]).collect();
        let loss = Loss { breaks: breaks(&nodes, state, view), nodes };
        if !loss.breaks.is_empty() || !advance(&mut chosen, up.len()) {
            return Ok(loss);
        }
    }
    let what =
        format!("there are too many combinations of {count} out of {} nodes to check", up.len());
    Err(Failure::new(Code::Usage, what).next("specify the nodes or the data center"))
}

/// The next choice out of `of`; false when there is none.
fn advance(chosen: &mut [usize], of: usize) -> bool {
    let count = chosen.len();
    let Some(moves) = (0..count).rev().find(|at| chosen[*at] < of - count + at) else {
        return false;
    };
    chosen[moves] += 1;
    for at in moves + 1..count {
        chosen[at] = chosen[at - 1] + 1;
    }
    true
}

fn breaks(lost: &BTreeSet<NodeId>, state: &State, view: &View) -> Vec<String> {
    let after = After { lost, state, view };
    let mut breaks = breaks_without_apps(&after);
    breaks.extend(state.apps.values().filter_map(|app| after.app(app)));
    breaks
}

/// What a planned restart of a node interrupts, given that its processes move first if they can.
pub(crate) fn restart_outages(node: NodeId, state: &State, view: &View) -> Vec<String> {
    let lost = BTreeSet::from([node]);
    match crate::placement::has_substitute(node, Role::Web, state, view) {
        true => breaks_without_apps(&After { lost: &lost, state, view }),
        false => breaks(&lost, state, view),
    }
}

fn breaks_without_apps(after: &After<'_>) -> Vec<String> {
    let mut breaks = Vec::new();
    breaks.extend(after.control());
    breaks.extend(Role::ALL.into_iter().filter_map(|role| after.role(role)));
    for store in after.state.databases.values() {
        breaks.extend(store.shards.values().filter_map(|shard| after.store(store, shard)));
    }
    breaks
}

/// The cluster without some nodes.
struct After<'a> {
    lost: &'a BTreeSet<NodeId>,
    state: &'a State,
    view: &'a View,
}

impl After<'_> {
    fn is_left(&self, node: NodeId) -> bool {
        self.view.is_up(node) && !self.lost.contains(&node)
    }

    fn names(&self, nodes: &[NodeId]) -> String {
        if nodes.is_empty() {
            return "none".to_owned();
        }
        let names: Vec<String> = nodes.iter().map(|node| self.state.node_name(*node)).collect();
        names.join(" ")
    }

    fn control(&self) -> Option<String> {
        let voters = &self.view.voters;
        let able =
            |node: &NodeId| self.is_left(*node) && !self.view.is_broken(*node, Role::Control);
        let left: Vec<NodeId> = voters.iter().copied().filter(able).collect();
        (left.len() * 2 <= voters.len()).then(|| {
            let (names, count) = (self.names(&left), voters.len());
            format!(
                "the control group would lose its quorum: of {}, {names} would remain",
                words::count(count as u64, "control voter")
            )
        })
    }

    /// A role that clients come to, and that nobody would have.
    fn role(&self, role: Role) -> Option<String> {
        if !rules(role).faces_clients {
            return None;
        }
        let owners = self.state.role(role).owners;
        let serves = |node: &NodeId| self.view.is_up(*node) && self.view.serves(*node, role);
        let now: Vec<NodeId> = owners.keys().copied().filter(serves).collect();
        let is_last = !now.is_empty() && !now.iter().any(|node| self.is_left(*node));
        let names = self.names(&now);
        is_last.then(|| {
            format!(
                "{role} would be unavailable until another node takes over: it runs only on \
                 {names}"
            )
        })
    }

    fn store(&self, store: &DatabaseRecord, shard: &ShardRecord) -> Option<String> {
        let what = match store.kind {
            StoreKind::Database | StoreKind::Postgres => store.name.clone(),
            StoreKind::Queue => format!("{} (its jobs)", store.name),
            StoreKind::Files => format!("{} (its bucket)", store.name),
            StoreKind::Redis => format!("{} (its Redis)", store.name),
        };
        let Some((_, primary)) = self.view.primary(shard.group) else {
            return Some(format!("{what} has no primary now"));
        };
        let copy = |node: NodeId| self.view.copy(node, shard.group);
        let able = |node: &NodeId| {
            let copy = copy(*node);
            let is_ill = |state| matches!(state, CopyState::Stopped | CopyState::Broken);
            self.is_left(*node) && copy.is_some_and(|copy| !is_ill(copy.state))
        };
        let voters = &primary.voters;
        let left: Vec<NodeId> = voters.iter().copied().filter(able).collect();
        if left.len() * 2 > voters.len() {
            let blobs = Blobs::of(shard, self.state, self.view);
            return (!left.iter().any(|node| blobs.is_complete(*node)))
                .then(|| format!("{what} could lose files: no other replica has all of them yet"));
        }
        let has_data = |node: &NodeId| copy(*node).is_some_and(|it| it.kind != CopyKind::Witness);
        if !left.iter().any(has_data) {
            return Some(format!("{what} would be lost: no other node has a voting replica"));
        }
        let (names, count) = (self.names(&left), voters.len());
        Some(format!(
            "{what} could not accept writes: of {}, {names} would remain",
            words::count(count as u64, "replica")
        ))
    }

    fn app(&self, app: &AppRecord) -> Option<String> {
        let web = self.state.processes_of(&app.name, None).filter(|instance| !instance.drain);
        let serves = |node, id| self.view.is_healthy(node, id);
        let now: Vec<NodeId> =
            web.filter(|it| serves(it.node, it.id)).map(|instance| instance.node).collect();
        let is_last = !now.is_empty() && !now.iter().any(|node| self.is_left(*node));
        is_last
            .then(|| format!("{} would be unavailable until it starts on another node", app.name))
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::soft::CacheStatus;

    use super::*;
    use crate::samples;

    #[test]
    fn caches_lose_the_keys_of_nodes_that_are_lost() {
        let mut view = samples::view(&samples::cluster(&["east", "east", "west"]).state);
        let cache =
            |app: &str, keys| CacheStatus { app: app.to_owned(), keys, ..Default::default() };
        for (node, keys) in [(1, 10), (2, 20), (3, 40)] {
            let told = view.soft.get_mut(&NodeId(node)).unwrap();
            told.caches = vec![cache("photos", keys), cache("shop", u64::from(node == 3))];
        }
        let lost = [NodeId(1)].into();
        assert_eq!(costs(&lost, &view), ["the cache of photos would lose 10 of 70 keys"]);
        samples::kill(&mut view, 3);
        assert_eq!(costs(&lost, &view), ["the cache of photos would lose 10 of 30 keys"]);
        assert_eq!(costs(&[NodeId(3)].into(), &view), [""; 0]);
    }

    #[test]
    fn every_choice_is_made_once() {
        let mut chosen = vec![0, 1];
        let mut all = vec![chosen.clone()];
        while advance(&mut chosen, 4) {
            all.push(chosen.clone());
        }
        assert_eq!(all, [[0, 1], [0, 2], [0, 3], [1, 2], [1, 3], [2, 3]]);
        assert!(!advance(&mut [], 4));
    }
}
