//! Groups data centers by their round trips, and chooses the home of each app.
//!
//! The scheduler then gathers the app there. A home changes only when it cannot run the app.

use std::collections::BTreeMap;

use rung_proto::{NodeId, Role};

use crate::queries::regions::{has_single_cache, round_trips, shards_of};
use crate::queries::upgrade;
use crate::queries::view::View;
use crate::state::command::{Command, PlacementCommand, SchedulerCommand};
use crate::state::regions::Regions;
use crate::state::rules::NODE_GRACE_MS;
use crate::state::{AppRecord, NodeRecord, Pin, State};

/// Between these round trips, in microseconds, two data centers stay near or distant as they are.
const NEAR_BELOW: u32 = 4_000;
const DISTANT_ABOVE: u32 = 6_000;

pub(crate) fn changes(state: &State, view: &View) -> Vec<Command> {
    if state.format < Regions::FORMAT {
        return Vec::new();
    }
    let (regions, dcs) = (&state.scheduling.regions, state.data_centers());
    let mut distant = regions.distant.clone();
    for (pair, micros) in round_trips(state, view) {
        if micros < NEAR_BELOW {
            distant.remove(&pair);
        } else if micros > DISTANT_ABOVE {
            distant.insert(pair);
        }
    }
    distant.retain(|(one, other)| dcs.contains(one) && dcs.contains(other));
    if distant != regions.distant {
        return vec![SchedulerCommand::SetDistant(distant).into()];
    }
    let has_distance = dcs.iter().any(|one| dcs.iter().any(|other| !regions.are_near(one, other)));
    let hosts = Hosts::new(state, view);
    let changed = state.apps.values().filter_map(|app| {
        let dc = match has_distance {
            true => home(app, &hosts),
            false => app.home.as_ref().filter(|dc| dcs.contains(dc)).map(String::as_str),
        };
        let command =
            || PlacementCommand::SetAppHome { app: app.name.clone(), dc: dc.map(Into::into) };
        (dc != app.home.as_deref()).then(command)
    });
    changed.map(Command::Placement).collect()
}

/// The nodes that are neither drained nor lost, by data center.
pub(crate) struct Hosts<'a> {
    state: &'a State,
    view: &'a View,
    by_dc: BTreeMap<&'a str, Vec<&'a NodeRecord>>,
}

impl<'a> Hosts<'a> {
    pub(crate) fn new(state: &'a State, view: &'a View) -> Self {
        let (mut by_dc, restarting) =
            (BTreeMap::<_, Vec<_>>::new(), upgrade::withdrawn_node(state));
        for node in state.nodes.values().filter(|node| !node.draining) {
            if !view.is_gone(node.id, NODE_GRACE_MS) || restarting == Some(node.id) {
                by_dc.entry(node.dc.as_str()).or_default().push(node);
            }
        }
        Self { state, view, by_dc }
    }

    /// The nodes in the region of `dc` that may have a role.
    fn near(&self, dc: &str, role: Role) -> impl Iterator<Item = &'a NodeRecord> {
        let regions = &self.state.scheduling.regions;
        let nodes =
            self.by_dc.iter().filter(move |it| regions.are_near(dc, it.0)).flat_map(|it| it.1);
        nodes.copied().filter(move |node| node.pins.get(&role) != Some(&Pin::Exclude))
    }

    /// A role that the app needs, and that no node in the region of `dc` may have.
    pub(crate) fn missing_role(&self, app: &AppRecord, dc: &str) -> Option<Role> {
        let stores = shards_of(&app.name, self.state).map(|(store, _)| store.kind.role());
        let mut roles = stores.chain(app.processes().map(crate::state::role_of));
        roles.find(|role| self.near(dc, *role).next().is_none())
    }

    fn cores(&self, dc: &str) -> u64 {
        let hosts = self.near(dc, Role::Web).filter(|node| !node.cordoned);
        hosts.filter_map(|it| self.view.soft.get(&it.id)).map(|it| u64::from(it.host.cores)).sum()
    }
}

fn dc_of(node: NodeId, state: &State) -> Option<&str> {
    Some(&state.nodes.get(&node)?.dc)
}

pub(crate) fn volume_dc<'a>(app: &AppRecord, state: &'a State) -> Option<&'a str> {
    app.manifest()?.volume.as_ref()?;
    dc_of(state.volumes.get(&app.name)?.current?.node, state)
}

pub(crate) fn has_stores(app: &AppRecord, state: &State) -> bool {
    has_single_cache(app) || shards_of(&app.name, state).next().is_some()
}

/// The home that all callers of a private service share. Services that call each other in a cycle
/// must not keep a home alive, so only the ends of the chains count.
pub(crate) fn callers_home<'a>(service: &'a str, state: &'a State) -> Option<&'a str> {
    state.service(service)?;
    let (mut chain, mut homes, mut next) = (vec![service], Vec::new(), 0);
    while let Some(called) = chain.get(next).copied() {
        next += 1;
        for caller in state.callers_of(called) {
            if state.service(caller).is_none() {
                homes.push(state.apps.get(caller)?.web_home()?);
            } else if !chain.contains(&caller) {
                chain.push(caller);
            }
        }
    }
    let first = homes.first().copied()?;
    homes.iter().all(|home| state.scheduling.regions.are_near(first, home)).then_some(first)
}

fn home<'a>(app: &'a AppRecord, hosts: &Hosts<'a>) -> Option<&'a str> {
    let (state, view, current) = (hosts.state, hosts.view, app.home.as_deref());
    if current.is_none() && app.keeps_local_defaults && app.manifest()?.web.serve.is_none() {
        return None;
    }
    let is_able = |dc: &&str| hosts.by_dc.contains_key(dc) && hosts.missing_role(app, dc).is_none();
    let given = volume_dc(app, state).or_else(|| callers_home(&app.name, state).filter(is_able));
    if given.is_some() || !has_stores(app, state) {
        return given;
    }
    if current.as_ref().is_some_and(is_able) {
        return current;
    }
    let shard = shards_of(&app.name, state).next().map(|(_, shard)| shard);
    let primary = shard.and_then(|it| view.primary(it.group)).map(|(node, _)| node);
    if shard.is_some() && primary.is_none() {
        return current;
    }
    // A deployed app stays where it grew. Distances are measured pair by pair, and until then its
    // primary and its majority can be anywhere.
    let replicas = shard.into_iter().flat_map(|it| it.placement.staying());
    let oldest = replicas.filter_map(|node| state.nodes.get(&node)).min_by_key(|node| node.joined);
    let origin = oldest.filter(|_| current.is_none() && app.current.is_some()).map(|it| &*it.dc);
    let rank = |dc: &&str| {
        let is_here = |node: &NodeId| !state.is_away(*node, Some(dc));
        let members = || shard.into_iter().flat_map(|it| it.placement.staying().chain(it.witness));
        let has_majority = members().filter(is_here).count() * 2 > members().count();
        let is_pinned = shard.and_then(|it| it.placement.primary).as_ref().is_some_and(is_here);
        let stays_in_region = current.is_some_and(|it| state.scheduling.regions.are_near(it, dc));
        let has_primary = primary.and_then(|node| dc_of(node, state)) == Some(dc);
        (is_pinned, stays_in_region, origin == Some(dc), has_majority, hosts.cores(dc), has_primary)
    };
    hosts.by_dc.keys().copied().rev().filter(is_able).max_by_key(rank)
}
