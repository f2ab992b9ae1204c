//! Who should own what: pure choices from state and view.
//!
//! The rule everywhere: keep what is pinned, spread over data centers, then over
//! nodes; among equals keep what is there, then prefer who joined first.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};

use crate::decisions::scheduler::processes::Layout;
use crate::queries::majorities::main_dc;
use crate::queries::roles::{candidates, evacuated_node, is_lost, is_public};
use crate::queries::upgrade;
use crate::queries::view::View;
use crate::state::rules::{NODE_GRACE_MS, Owners, ROOMY, rules};
use crate::state::{NodeRecord, Pin, State, name_servers};

pub(crate) mod homes;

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
            let is_gone = is_lost(node.id, role, state, view);
            (!is_gone || Some(node.id) == restarting) && !view.is_broken(node.id, role)
        })
        .collect()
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
    if chosen.len() >= want {
        return chosen;
    }
    let mut rest: Vec<&NodeRecord> = pool.iter().copied().filter(|node| !pinned(node)).collect();
    rest.sort_by_cached_key(|node| (rank(node), node.joined, node.id));
    let mut rest = alternate_data_centers(&rest, &chosen);
    rest.truncate(want - chosen.len());
    chosen.extend(rest);
    chosen
}

/// Orders `nodes` so that each prefix, together with `chosen`, is spread over the data centers.
pub(crate) fn alternate_data_centers<'a>(
    nodes: &[&'a NodeRecord],
    chosen: &[&'a NodeRecord],
) -> Vec<&'a NodeRecord> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let numbered = chosen.iter().chain(nodes).map(|node| {
        let count = counts.entry(&node.dc).or_default();
        *count += 1;
        (*count, *node)
    });
    let mut numbered = numbered.collect::<Vec<_>>().split_off(chosen.len());
    numbered.sort_by_key(|(turn, _)| *turn);
    numbered.into_iter().map(|(_, node)| node).collect()
}

/// The nodes that should own a role other than control.
pub fn role_owners(role: Role, state: &State, view: &View) -> BTreeSet<NodeId> {
    if matches!(rules(role).owners, Owners::Processes { .. }) {
        return Layout::new(state, view).owners(role);
    }
    let is_unwanted = state.roles.get(&role).is_none_or(|it| it.want == 0 && it.owners.is_empty())
        && state.nodes.values().all(|node| node.pins.get(&role) != Some(&Pin::Include))
        && (!rules(role).holds_copies || state.pool_size(role) == 0);
    if is_unwanted {
        return BTreeSet::new();
    }
    // A role also returns to a home that was cordoned for its reboot.
    let homes = homes::valid(role, state).filter(|node| !node.draining);
    let homes = homes.filter(|node| view.is_up(node.id) && !view.is_broken(node.id, role));
    choose(role, &pool(role, homes, state, view), state, view)
}

/// The nodes that may get or keep a role, and these homes.
fn pool<'a>(
    role: Role,
    homes: impl Iterator<Item = &'a NodeRecord>,
    state: &'a State,
    view: &View,
) -> Vec<&'a NodeRecord> {
    let mut pool = candidates(role, state, view);
    pool.extend(keepers(role, state, view).into_iter().chain(homes));
    pool.sort_by_key(|node| (node.joined, node.id));
    pool.dedup_by_key(|node| node.id);
    pool
}

/// Chooses the wanted number of owners from a pool.
fn choose(role: Role, pool: &[&NodeRecord], state: &State, view: &View) -> BTreeSet<NodeId> {
    let record = state.role(role);
    let app_homes = (role == Role::Cache).then(|| crate::queries::regions::cache_homes(state));
    let owners = pool.iter().filter(|node| record.owners.contains_key(&node.id)).count();
    let adds_voter = rules(role).holds_copies && record.want >= 3 && owners < record.want as usize;
    let main_dc = adds_voter.then(|| main_dc(state, view)).flatten();
    let mut chosen = spread(pool, role, record.want as usize, |node| {
        let is_away = app_homes.iter().flatten().all(|dc| state.is_away(node.id, Some(dc)));
        // An owner stays, whether it votes or not: voters give way to
        // public nodes, and the first node of all votes at first.
        let owner = record.owners.contains_key(&node.id);
        let is_unnamed = role == Role::Dns && !name_servers::has_number(node.id, state);
        let is_home = record.homes.contains(&node.id);
        let is_filling = !owner && rules(role).holds_copies && view.has_less_disk(node.id, ROOMY);
        let is_busy = !owner && view.voters.contains(&node.id);
        let is_minor = !owner && main_dc != Some(&node.dc);
        (is_away, !is_home, !owner, is_filling, is_minor, is_busy, owner && is_unnamed)
    });
    if rules(role).holds_copies {
        crate::decisions::scheduler::pool::widen(role, &mut chosen, pool, state);
    }
    // The target of a move is one owner too many until the move excludes its source.
    // Releasing another one meanwhile would rename that name server.
    if role == Role::Dns && name_servers::is_moving(state) {
        chosen.extend(pool.iter().filter(|node| record.owners.contains_key(&node.id)));
    }
    chosen.into_iter().map(|node| node.id).collect()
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
    let main_dc = main_dc(state, view);
    let chosen = spread(&pool, Role::Control, want, |node| {
        (main_dc != Some(&node.dc), is_public(node.id, state), !view.voters.contains(&node.id))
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

#[cfg(test)]
mod tests;
