//! Which nodes have a role, and which may get or keep it.

use rung_proto::{NodeId, Role};

use crate::queries::upgrade;
use crate::queries::view::View;
use crate::state::rules::{NODE_GRACE_MS, Owners, rules};
use crate::state::{NodeRecord, Pin, State};

/// Each 2 MB of replicas extend a role's grace period by a second, up to five minutes.
const BYTES_PER_MS_OF_GRACE: u64 = 2_000;
const MAX_GRACE_MS: u64 = 300_000;

/// Whether a node has been down for so long that another one takes its role. Replacing replicas
/// waits longer the more there is to copy, so that a node that reboots only catches up.
pub(crate) fn is_lost(node: NodeId, role: Role, state: &State, view: &View) -> bool {
    let grace_ms = rules(role).grace_ms;
    view.is_gone(node, grace_ms) && {
        let copy_ms = stored_bytes(node, role, state, view) / BYTES_PER_MS_OF_GRACE;
        view.is_gone(node, (grace_ms + copy_ms).min(MAX_GRACE_MS))
    }
}

/// The size of a node's replicas of one role, as of its last report.
fn stored_bytes(node: NodeId, role: Role, state: &State, view: &View) -> u64 {
    let Some(soft) = view.soft.get(&node) else { return 0 };
    let role_of = |group| Some(state.databases.get(&soft.replica(group)?.database)?.kind.role());
    soft.replica_use.iter().filter(|it| role_of(it.group) == Some(role)).map(|it| it.bytes).sum()
}

/// The nodes that have a role.
pub fn owners(role: Role, state: &State, view: &View) -> Vec<NodeId> {
    match rules(role).owners {
        Owners::Voters => view.voters.iter().copied().collect(),
        Owners::Asked | Owners::Processes { .. } => {
            state.roles.get(&role).into_iter().flat_map(|it| it.owners.keys().copied()).collect()
        }
    }
}

/// Whether a node has a role.
pub fn has_role(node: NodeId, role: Role, state: &State, view: &View) -> bool {
    match rules(role).owners {
        Owners::Voters => view.voters.contains(&node),
        Owners::Asked | Owners::Processes { .. } => state.owns(node, role),
    }
}

/// Nodes that may be given something new, in the order in which they joined.
pub fn candidates<'a>(role: Role, state: &'a State, view: &View) -> Vec<&'a NodeRecord> {
    let evacuated = evacuated_node(role, state, view);
    let mut nodes = eligible_nodes(role, state, view);
    nodes.retain(|node| Some(node.id) != evacuated);
    nodes
}

/// The node that gives up a role before an upgrade restarts it. It keeps a role that no other
/// node can take.
pub(crate) fn evacuated_node(role: Role, state: &State, view: &View) -> Option<NodeId> {
    upgrade::leaving_node(role, state, view).filter(|node| has_substitute(*node, role, state, view))
}

pub(crate) fn has_substitute(node: NodeId, role: Role, state: &State, view: &View) -> bool {
    eligible_nodes(role, state, view).iter().any(|other| other.id != node)
}

fn eligible_nodes<'a>(role: Role, state: &'a State, view: &View) -> Vec<&'a NodeRecord> {
    let mut nodes: Vec<&NodeRecord> = state
        .nodes
        .values()
        .filter(|node| !node.cordoned && !node.draining)
        .filter(|node| view.is_up(node.id))
        .filter(|node| node.pins.get(&role) != Some(&Pin::Exclude))
        .filter(|node| !view.is_broken(node.id, role))
        .collect();
    nodes.sort_by_key(|node| (node.joined, node.id));
    nodes
}

pub(crate) fn is_public(node: NodeId, state: &State) -> bool {
    Role::ALL.into_iter().any(|role| rules(role).faces_clients && state.owns(node, role))
}

/// Whether a node may keep the processes of a role.
pub fn may_host(node: NodeId, role: Role, state: &State, view: &View) -> bool {
    state.nodes.get(&node).is_some_and(|node| may_keep(node, role, view))
        && evacuated_node(role, state, view) != Some(node)
}

/// Like [`may_host`], but regardless of a running upgrade.
pub(crate) fn may_keep(node: &NodeRecord, role: Role, view: &View) -> bool {
    !node.draining
        && node.pins.get(&role) != Some(&Pin::Exclude)
        && !view.is_gone(node.id, NODE_GRACE_MS)
        && !view.is_broken(node.id, role)
}
