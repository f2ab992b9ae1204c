//! Who should own what: pure choices from state and view.
//!
//! The rule everywhere: keep what is pinned, spread over data centers, then over
//! nodes; among equals keep what is there, then prefer who joined first.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};

use crate::instances;
use crate::name_servers;
use crate::rules::{NODE_GRACE_MS, Owners, rules};
use crate::state::{AppRecord, InstanceRecord, NodeRecord, Pin, State, role_of};
use crate::upgrade;
use crate::view::View;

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

/// Nodes that have the role and may keep it although they could not be given it
/// now: cordoned ones, and those that are not known to be gone for long enough.
fn keepers<'a>(role: Role, state: &'a State, view: &View) -> Vec<&'a NodeRecord> {
    let owners = state.role(role).owners;
    let evacuated = evacuated_node(role, state, view);
    // Registrars and external DNS records name public nodes, so an upgrade must not move them.
    let restarting = upgrade::withdrawn_node(state).filter(|_| rules(role).faces_clients);
    state
        .nodes
        .values()
        .filter(|node| owners.contains_key(&node.id) && Some(node.id) != evacuated)
        .filter(|node| !node.draining && node.pins.get(&role) != Some(&Pin::Exclude))
        .filter(|node| {
            let is_gone = view.is_gone(node.id, rules(role).grace_ms);
            (!is_gone || Some(node.id) == restarting) && !view.is_broken(node.id, role)
        })
        .collect()
}

fn is_public(node: NodeId, state: &State) -> bool {
    Role::ALL.into_iter().any(|role| rules(role).faces_clients && state.owns(node, role))
}

/// Picks `want` nodes one by one, each from the data center that has the fewest
/// so far; `rank` orders the nodes of equally filled data centers, lowest first.
/// Pinned nodes come first and may exceed `want`.
fn spread<'a, R: Ord>(
    pool: &[&'a NodeRecord],
    role: Role,
    want: usize,
    rank: impl Fn(&NodeRecord) -> R,
) -> Vec<&'a NodeRecord> {
    let pinned = |node: &NodeRecord| node.pins.get(&role) == Some(&Pin::Include);
    let mut chosen: Vec<&NodeRecord> = pool.iter().copied().filter(|node| pinned(node)).collect();
    let mut rest: Vec<&NodeRecord> = pool.iter().copied().filter(|node| !pinned(node)).collect();
    while chosen.len() < want && !rest.is_empty() {
        let in_dc = |dc: &str| chosen.iter().filter(|node| node.dc == dc).count();
        let best = rest
            .iter()
            .enumerate()
            .min_by_key(|(_, node)| (in_dc(&node.dc), rank(node), node.joined, node.id))
            .map(|(position, _)| position);
        let Some(best) = best else { break };
        chosen.push(rest.remove(best));
    }
    chosen
}

/// The nodes that should own a role other than control.
pub fn role_owners(role: Role, state: &State, view: &View) -> BTreeSet<NodeId> {
    let owners = state.role(role).owners;
    let mut pool = candidates(role, state, view);
    for node in keepers(role, state, view) {
        if !pool.iter().any(|other| other.id == node.id) {
            pool.push(node);
        }
    }
    let chosen = match rules(role).owners {
        Owners::Processes { least } => {
            let runs = |i: &&InstanceRecord| !i.drain && i.role() == role;
            let hosts: BTreeSet<NodeId> =
                state.instances.values().filter(runs).map(|i| i.node).collect();
            // A cordoned node keeps what it runs and counts for nothing new.
            let (cordoned, open): (Vec<_>, Vec<_>) = pool.iter().partition(|node| node.cordoned);
            let mut chosen =
                spread(&open, role, nodes_for_processes(role, state).max(least), |node| {
                    // What runs stays where it is. New processes avoid voters first, so
                    // that losing the whole control group costs no app, and public nodes
                    // second.
                    let kept = owners.contains_key(&node.id) && hosts.contains(&node.id);
                    let voter = view.voters.contains(&node.id);
                    (!kept, voter, is_public(node.id, state), !owners.contains_key(&node.id))
                });
            chosen.extend(cordoned.into_iter().filter(|node| hosts.contains(&node.id)));
            chosen
        }
        Owners::Voters | Owners::Asked => {
            let want = state.role(role).want as usize;
            let mut chosen = spread(&pool, role, want, |node| {
                // An owner stays, whether it votes or not: voters give way to
                // public nodes, and the first node of all votes at first.
                let owner = owners.contains_key(&node.id);
                let is_unnamed = role == Role::Dns && !name_servers::has_number(node.id, state);
                (!owner, !owner && view.voters.contains(&node.id), owner && is_unnamed)
            });
            if state.has_pool(role) {
                crate::scheduler::pool::widen(role, &mut chosen, &pool, state);
            }
            // The target of a move is one owner too many until the move excludes its source.
            // Releasing another one meanwhile would rename that name server.
            if role == Role::Dns && name_servers::is_moving(state) {
                chosen.extend(pool.iter().filter(|node| owners.contains_key(&node.id)));
            }
            chosen
        }
    };
    chosen.into_iter().map(|node| node.id).collect()
}

/// As many nodes as there are processes to run by a role, at most. Workers of which none
/// is wanted now have a place all the same, so that the first one starts at once.
fn nodes_for_processes(role: Role, state: &State) -> usize {
    let apps = state.apps.values().filter(|app| !app.removing);
    let wanted = apps.flat_map(|app| {
        let processes = app.processes().filter(|process| role_of(*process) == role);
        processes.map(|process| app.want(process).max(u32::from(process.is_some())) as usize)
    });
    wanted.sum()
}

/// The voters that the control group should have.
///
/// It never gets smaller because voters died: one that is gone or broken stays
/// until another node takes its place. What it says can always be carried out:
/// a majority of it is up.
pub fn voters(state: &State, view: &View) -> BTreeSet<NodeId> {
    let may_vote =
        |node: &NodeRecord| node.pins.get(&Role::Control) != Some(&Pin::Exclude) && !node.draining;
    let mut pool = candidates(Role::Control, state, view);
    let possible = |node: &&NodeRecord| {
        let votes = view.voters.contains(&node.id);
        may_vote(node) && (votes || pool.iter().any(|other| other.id == node.id))
    };
    let eligible = state.nodes.values().filter(possible).count();
    let want = match (state.role(Role::Control).want as usize).min(eligible) {
        0 => 1,
        // Four voters survive no more than three do, and two no more than one;
        // two are still better than one, since both hold everything.
        4 => 3,
        other => other,
    };
    for node in state.nodes.values() {
        // A voter that is not known to be gone, or that was only cordoned, stays.
        let keeps = view.voters.contains(&node.id)
            && may_vote(node)
            && !view.is_gone(node.id, NODE_GRACE_MS)
            && !view.is_broken(node.id, Role::Control);
        if keeps && !pool.iter().any(|other| other.id == node.id) {
            pool.push(node);
        }
    }
    let chosen = spread(&pool, Role::Control, want, |node| {
        (is_public(node.id, state), !view.voters.contains(&node.id))
    });
    let mut chosen: BTreeSet<NodeId> = chosen.into_iter().map(|node| node.id).collect();
    let mut staying: Vec<NodeId> = view
        .voters
        .iter()
        .copied()
        .filter(|voter| !chosen.contains(voter))
        .filter(|voter| state.nodes.get(voter).is_some_and(may_vote))
        .collect();
    staying.sort_by_key(|voter| (!view.is_up(*voter), *voter));
    let short = want.min(view.voters.len()).saturating_sub(chosen.len());
    chosen.extend(staying.into_iter().take(short));
    let up = chosen.iter().filter(|voter| view.is_up(**voter)).count();
    if up * 2 > chosen.len() { chosen } else { view.voters.clone() }
}

/// Whether a node runs processes by a role: it has the role and is to keep it.
pub fn may_host(node: NodeId, role: Role, state: &State, view: &View) -> bool {
    state.owns(node, role)
        && state.nodes.get(&node).is_some_and(|node| !node.draining)
        && state.pin(node, role) != Some(Pin::Exclude)
        && !view.is_gone(node, NODE_GRACE_MS)
        && !view.is_broken(node, role)
        && evacuated_node(role, state, view) != Some(node)
}

/// A node that runs processes, and how many of a kind it may have.
struct Host<'a> {
    node: &'a NodeRecord,
    /// What runs there and is not to go: not placed elsewhere without need.
    has: u32,
    /// Places that its workers keep, and how many of these have a job in hand. One that
    /// replaces another takes its place.
    places: u32,
    busy: u32,
    limit: u32,
}

/// A node that takes nothing new - cordoned, not answering, or one where the app
/// has failed - keeps what is as it should be there.
fn host<'a>(
    node: &'a NodeRecord,
    app: &AppRecord,
    process: Option<&str>,
    state: &State,
    view: &View,
) -> Host<'a> {
    let (mut has, mut good, mut failed) = (0, 0, false);
    let (mut busy_new, mut busy_old) = (0, 0);
    for instance in state.processes_of(&app.name, process) {
        if instance.node != node.id || instance.drain {
            continue;
        }
        has += 1;
        let fresh = instances::is_on_target(instance, app, state);
        let busy = if fresh { &mut busy_new } else { &mut busy_old };
        *busy += u32::from(view.is_busy(instance.node, instance.id));
        if fresh && instances::has_failed(instance, state, view) {
            failed = true;
        } else if fresh {
            good += 1;
        }
    }
    let target = app.target(&node.dc).and_then(|release| app.releases.get(&release));
    let lacks_build =
        target.zip(view.platform(node.id)).is_some_and(|(it, own)| it.layers(own).is_empty());
    let takes_nothing = node.cordoned || failed || lacks_build || !view.is_up(node.id);
    let (places, busy) = (good.max(has - good), busy_new.max(busy_old));
    Host { node, has, places, busy, limit: if takes_nothing { good } else { u32::MAX } }
}

/// Where the processes of a kind should run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Distribution {
    /// How many each node should run, also where the first deploy has not come to yet.
    pub on: BTreeMap<NodeId, u32>,
    /// Those that no node can take.
    pub unplaced: u32,
}

/// Which nodes should run how many processes of a kind.
pub fn distribution(
    app: &AppRecord,
    process: Option<&str>,
    state: &State,
    view: &View,
) -> Distribution {
    let role = role_of(process);
    let hosts: Vec<Host> = state
        .nodes
        .values()
        .filter(|node| may_host(node.id, role, state, view))
        .map(|node| host(node, app, process, state, view))
        .collect();
    let mut on: BTreeMap<NodeId, u32> = BTreeMap::new();
    let mut per_dc: BTreeMap<&str, u32> = BTreeMap::new();
    let mut unplaced = app.want(process);
    while unplaced > 0 {
        let count = |host: &Host| on.get(&host.node.id).copied().unwrap_or(0);
        let best = hosts.iter().filter(|host| count(host) < host.limit).min_by_key(|host| {
            let in_dc = per_dc.get(host.node.dc.as_str()).copied().unwrap_or(0);
            let spare = host.has > count(host);
            // A worker is not moved for the sake of balance, and one that has a job goes
            // last, since it must finish that first.
            let keeps =
                process.is_some().then_some((host.busy <= count(host), host.places <= count(host)));
            (keeps, in_dc, count(host), !spare, host.node.joined, host.node.id)
        });
        let Some(best) = best.map(|host| host.node) else { break };
        *on.entry(best.id).or_default() += 1;
        *per_dc.entry(best.dc.as_str()).or_default() += 1;
        unplaced -= 1;
    }
    // Where a release without them runs now, there are none.
    on.retain(|node, _| {
        let dc = state.nodes.get(node).map(|node| node.dc.as_str());
        let target = dc.and_then(|dc| app.target(dc));
        target.is_none_or(|release| app.has(release, process))
    });
    Distribution { on, unplaced }
}

#[cfg(test)]
mod tests;
