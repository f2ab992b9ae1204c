//! Which nodes have keys for which data center: pure functions of the state.
//!
//! Only the control state counts. A node that is down loses the role after a moment, and gets
//! it back with another epoch, by which it knows that others have had its keys meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rung_bundle::Eviction;
use rung_cache_server::{Directories, Directory, Member};
use rung_control_plane::state::Pin;
use rung_control_plane::{State, View};
use rung_proto::{Epoch, NodeId, Role};

/// The nodes with the role in a data center, or all of them if it has none.
pub fn of_dc(dc: &str, state: &State) -> Vec<Member> {
    let is_near = |it: &Member| state.nodes.get(&it.node).is_some_and(|node| node.dc == dc);
    let (near, others): (Vec<_>, Vec<_>) = everywhere(state).into_iter().partition(is_near);
    if near.is_empty() { others } else { near }
}

/// All nodes with the role, except one that is waiting to replace another.
fn everywhere(state: &State) -> Vec<Member> {
    let owners = state.role(Role::Cache).owners.into_iter();
    let mut members: Vec<_> = owners.map(|(node, Epoch(epoch))| Member { node, epoch }).collect();
    if let Some(successor) = waiting_successor(state, &members) {
        members.retain(|member| member.node != successor);
    }
    members
}

/// When the role moves, the new node gets it before the old one loses it. If the new node is the
/// first in its data center, it must not start an empty cache there in between.
fn waiting_successor(state: &State, members: &[Member]) -> Option<NodeId> {
    let is_pinned = |it: &&Member| state.pin(it.node, Role::Cache) == Some(Pin::Include);
    let wanted =
        members.iter().filter(is_pinned).count().max(state.role(Role::Cache).want as usize);
    if members.len() <= wanted.max(1) {
        return None;
    }
    let dc = |member: &Member| state.nodes.get(&member.node).map(|node| &node.dc);
    let newest = members.iter().max_by_key(|member| member.epoch)?;
    (members.iter().filter(|member| dc(member) == dc(newest)).count() == 1).then_some(newest.node)
}

/// Tests whether the clients of another data center use keys that those of `dc` use. A data
/// center without a cache node uses the keys of all the others.
pub fn shares_keys_with<'a>(dc: &'a str, state: &'a State) -> impl Fn(&str) -> bool + 'a {
    let nodes = everywhere(state).into_iter().filter_map(|member| state.nodes.get(&member.node));
    let with_cache: BTreeSet<&str> = nodes.map(|node| node.dc.as_str()).collect();
    move |other| other == dc || !with_cache.contains(dc) || !with_cache.contains(other)
}

/// What a node knows of where keys are.
pub fn directory(node: NodeId, dc: &str, state: &State) -> Directory {
    Directory::new(node, of_dc(dc, state))
}

/// The same for apps of either scope.
pub fn directories(node: NodeId, dc: &str, state: &State) -> Directories {
    let (near, all) = (of_dc(dc, state), everywhere(state));
    let directory = |members| Arc::new(Directory::new(node, members));
    let mut by_home = BTreeMap::new();
    let homes = state.apps.values().filter(|app| app.cache().is_some()).filter_map(|app| {
        let at_home = by_home.entry(app.home.as_deref()?).or_insert_with_key(|home| {
            let mut members = all.clone();
            members.retain(|member| !state.is_away(member.node, Some(home)));
            (1..all.len()).contains(&members.len()).then(|| directory(members))
        });
        Some((app.name.clone(), at_home.clone()?))
    });
    let homes = homes.collect();
    let everywhere = directory(all);
    let is_same = near.len() == everywhere.members().len();
    let near = if is_same { Arc::clone(&everywhere) } else { directory(near) };
    Directories { near, everywhere, homes }
}

/// Apps that ask for much and rarely find it, with the part that hits, in percent.
pub fn rarely_hit(view: &View, percent: u64, requests: u64) -> Vec<(String, u64)> {
    let mut apps: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for cache in view.soft.values().flat_map(|soft| &soft.caches) {
        let (hits, all) = apps.entry(&cache.app).or_default();
        *hits += cache.hits;
        *all += cache.hits + cache.misses;
    }
    let parts = apps.into_iter().filter(|(_, (_, all))| *all >= requests);
    let parts = parts.map(|(app, (hits, all))| (app.to_owned(), hits * 100 / all));
    parts.filter(|(_, part)| *part < percent).collect()
}

/// Apps that have lost keys without a TTL under a policy that still evicts such keys, with the
/// number of these keys.
pub fn evicted_without_ttl<'a>(state: &State, view: &'a View) -> BTreeMap<&'a str, u64> {
    let mut apps = BTreeMap::new();
    for status in view.soft.values().flat_map(|soft| &soft.caches) {
        let policy = state.apps.get(&status.app).and_then(|app| Some(app.cache()?.0.policy));
        let evicts = !matches!(policy, None | Some(Eviction::NoEviction | Eviction::VolatileLru));
        if let Some(keys) = status.evicted_without_ttl.filter(|_| evicts) {
            *apps.entry(status.app.as_str()).or_default() += keys;
        }
    }
    apps
}

/// Apps whose keys take more than they should on a node, with the part that they take there, in
/// percent, and the part that is to stay free.
pub fn almost_full<'a>(state: &'a State, view: &'a View) -> Vec<(&'a str, NodeId, u64, u8)> {
    let caches = state.apps.values().filter_map(|app| Some((app.name.as_str(), app.cache()?.0)));
    let wanting = caches.filter(|(_, cache)| cache.headroom > 0);
    let on_nodes = wanting.flat_map(|(app, cache)| {
        let there = view
            .soft
            .iter()
            .flat_map(|(node, soft)| soft.caches.iter().map(move |status| (*node, status)));
        let there = there.filter(move |(_, status)| status.app == app && status.limit > 0);
        there.map(move |(node, it)| (app, node, it.bytes * 100 / it.limit, cache.headroom))
    });
    on_nodes.filter(|(_, _, taken, free)| taken + u64::from(*free) > 100).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rung_control_plane::state::{NodeRecord, RoleRecord};
    use rung_proto::Incarnation;

    use super::*;

    fn node(id: u64, dc: &str) -> (NodeId, NodeRecord) {
        let address = "127.0.0.1:1".parse().unwrap();
        let record = NodeRecord {
            id: NodeId(id),
            name: format!("n{id}"),
            dc: dc.to_owned(),
            mesh: address,
            admin: address,
            public: address.ip(),
            addresses: Vec::new(),
            pins: BTreeMap::new(),
            cordoned: false,
            draining: false,
            incarnation: Incarnation(1),
            version: String::new(),
            joined: id,
        };
        (record.id, record)
    }

    #[test]
    fn keys_are_in_the_own_data_center_if_one_there_has_the_role() {
        let nodes = [node(1, "east"), node(2, "east"), node(3, "west")].into();
        let mut state = State { nodes, ..State::default() };
        let owners = [(NodeId(1), Epoch(5)), (NodeId(3), Epoch(9))].into();
        state.roles.insert(Role::Cache, RoleRecord { want: 2, owners, ..RoleRecord::default() });
        let nodes = |dc: &str| -> Vec<u64> {
            of_dc(dc, &state).into_iter().map(|member| member.node.0).collect()
        };
        assert_eq!((nodes("east"), nodes("west")), (vec![1], vec![3]));
        assert_eq!(nodes("north"), [1, 3]);
        assert_eq!(directory(NodeId(1), "east", &state).here(), Some(0));
        assert_eq!(directory(NodeId(2), "east", &state).here(), None);
        assert!(!shares_keys_with("east", &state)("west"));
        assert!(shares_keys_with("east", &state)("north"));
    }

    #[test]
    fn the_only_cache_moves_to_another_data_center_in_one_step() {
        let nodes = [node(1, "east"), node(2, "west")].into();
        let mut state = State { nodes, ..State::default() };
        let mut of_west = |want, owners: &[(u64, u64)]| -> Vec<u64> {
            let owners =
                owners.iter().map(|(node, epoch)| (NodeId(*node), Epoch(*epoch))).collect();
            state.roles.insert(Role::Cache, RoleRecord { want, owners, ..RoleRecord::default() });
            of_dc("west", &state).into_iter().map(|member| member.node.0).collect()
        };
        assert_eq!(of_west(1, &[(1, 5), (2, 9)]), [1]);
        assert_eq!(of_west(1, &[(2, 9)]), [2]);
        assert_eq!(of_west(2, &[(1, 5), (2, 9)]), [2]);
    }
}
