//! Groups data centers by their round trips, and chooses the home of each app.
//!
//! The scheduler then gathers the app there.

mod relocation;

use std::collections::BTreeMap;

use rung_proto::{NodeId, Role};

use self::relocation::Mover;
use crate::decisions::scheduler::processes::Layout;
use crate::queries::links::CutLinks;
use crate::queries::regions::{has_single_cache, round_trips, shards_of};
use crate::queries::upgrade;
use crate::queries::view::View;
use crate::state::command::{Command, PlacementCommand, SchedulerCommand};
use crate::state::regions::Relocation;
use crate::state::rules::NODE_GRACE_MS;
use crate::state::{AppRecord, NodeRecord, Pin, State};

/// Between these round trips, in microseconds, two data centers stay near or distant as they are.
const NEAR_BELOW: u32 = 4_000;
const DISTANT_ABOVE: u32 = 6_000;

pub(crate) fn changes(layout: &Layout, state: &State, view: &View) -> Vec<Command> {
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
    let mut commands = Vec::new();
    for app in state.apps.values() {
        let preferred = &app.relocation.preferred;
        let dc = match has_distance {
            true => home(app, &hosts),
            false => preferred.iter().chain(&app.home).find(|dc| dcs.contains(dc)).map(|dc| &**dc),
        };
        let may_move = has_distance && hosts.given_home(app).is_none();
        let (dc, record) = match dc.filter(|_| may_move) {
            Some(dc) => {
                let (dc, record) = Mover::new(app, &hosts, layout).decide(dc);
                (Some(dc), record)
            }
            None => (dc, Relocation { preferred: preferred.clone(), ..Relocation::default() }),
        };
        if dc != app.home.as_deref() {
            let (app, dc) = (app.name.clone(), dc.map(Into::into));
            commands.push(Command::Placement(PlacementCommand::SetAppHome { app, dc }));
        }
        if record != app.relocation {
            let (app, record) = (app.name.clone(), Box::new(record));
            commands.push(Command::Placement(PlacementCommand::SetRelocation { app, record }));
        }
    }
    commands
}

/// The nodes that are neither drained nor lost, by data center.
pub(crate) struct Hosts<'a> {
    state: &'a State,
    view: &'a View,
    by_dc: BTreeMap<&'a str, Vec<&'a NodeRecord>>,
    links: CutLinks,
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
        Self { state, view, by_dc, links: CutLinks::of(view) }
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

    fn is_able(&self, app: &AppRecord, dc: &str) -> bool {
        self.by_dc.contains_key(dc) && self.missing_role(app, dc).is_none()
    }

    /// The home to which a volume or the callers of a private service tie an app.
    fn given_home(&self, app: &'a AppRecord) -> Option<&'a str> {
        let callers = || callers_home(&app.name, self.state).filter(|dc| self.is_able(app, dc));
        volume_dc(app, self.state).or_else(callers)
    }

    fn cores(&self, dc: &str) -> u64 {
        let hosts = self.near(dc, Role::Web).filter(|node| !node.cordoned);
        hosts.filter_map(|it| self.view.soft.get(&it.id)).map(|it| u64::from(it.host.cores)).sum()
    }
}

fn dc_of(node: NodeId, state: &State) -> Option<&str> {
    Some(&state.nodes.get(&node)?.dc)
}

/// The data center of an app's volume, or of the data in its own folders.
pub(crate) fn volume_dc<'a>(app: &AppRecord, state: &'a State) -> Option<&'a str> {
    if app.manifest()?.volume.is_none() {
        return dc_of(app.own_files.values().next()?.node, state);
    }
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

/// The present home, or a new one if the app has none, or if its nodes are lost or drained.
fn home<'a>(app: &'a AppRecord, hosts: &Hosts<'a>) -> Option<&'a str> {
    let (state, view, current) = (hosts.state, hosts.view, app.home.as_deref());
    if current.is_none() && app.keeps_local_defaults && app.manifest()?.web.serve.is_none() {
        return None;
    }
    let (is_able, given) = (|dc: &&str| hosts.is_able(app, dc), hosts.given_home(app));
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
        let is_settled = origin == Some(dc) || current.and(primary).as_ref().is_some_and(is_here);
        (is_pinned, stays_in_region, is_settled, has_majority, hosts.cores(dc), has_primary)
    };
    hosts.by_dc.keys().copied().rev().filter(is_able).max_by_key(rank)
}
