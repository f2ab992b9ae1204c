//! Round trips between data centers, and the parts of an app that are away from its home.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{Finding, Severity};
use rung_bundle::CacheScope;
use rung_proto::{Code, Failure, NodeId, Role};

use super::progress::Progress;
use super::view::View;
use crate::state::regions::{DcPair, MovePhase, Regions};
use crate::state::{AppRecord, DatabaseRecord, ShardRecord, State, StoreKind};

/// The shortest round trip that a live node reports for each pair, in microseconds.
pub fn round_trips(state: &State, view: &View) -> BTreeMap<DcPair, u32> {
    let mut shortest = BTreeMap::new();
    for soft in view.soft.values().filter(|soft| view.is_up(soft.node)) {
        let Some(node) = state.nodes.get(&soft.node) else { continue };
        for (dc, micros) in &soft.round_trips {
            let known = shortest.entry(Regions::pair(&node.dc, dc)).or_insert(*micros);
            *known = (*micros).min(*known);
        }
    }
    shortest
}

/// The shards of an app's stores, beginning with those of its database.
pub(crate) fn shards_of<'a>(
    app: &'a str,
    state: &'a State,
) -> impl Iterator<Item = (&'a DatabaseRecord, &'a ShardRecord)> {
    let stores =
        StoreKind::EMBEDDED.into_iter().filter_map(|it| state.databases.get(&it.name_for(app)));
    stores.flat_map(|store| store.shards.values().map(move |shard| (store, shard)))
}

pub(crate) fn has_single_cache(app: &AppRecord) -> bool {
    app.cache().is_some_and(|(cache, _)| cache.scope == CacheScope::Cluster)
}

/// The homes that should have a node with the cache role.
pub(crate) fn cache_homes(state: &State) -> BTreeSet<&str> {
    let apps = state.apps.values().filter(|app| app.home.is_some() && has_single_cache(app));
    apps.filter_map(|app| app.home.as_deref()).collect()
}

/// A part of an app that is distant from its home.
struct Stray {
    what: String,
    /// What an operator must do, if the scheduler leaves it there.
    remedy: Option<&'static str>,
}

fn strays(app: &AppRecord, state: &State, view: &View) -> Vec<Stray> {
    let (mut strays, home) = (Vec::new(), app.home.as_deref());
    for (store, shard) in shards_of(&app.name, state) {
        let place = match view.primary(shard.group) {
            Some((node, _)) if !state.is_away(node, home) => continue,
            Some((node, _)) => format!("on {}", state.node_name(node)),
            None => "missing".to_owned(),
        };
        let what = format!("a primary of {} is {place}", store.kind.describe(&app.name));
        let is_pinned = shard.placement.primary.is_some_and(|node| state.is_away(node, home));
        let remedy = "undo `ctl promote` with `ctl rebalance unpin`, or run `ctl app home`";
        strays.push(Stray { what, remedy: is_pinned.then_some(remedy) });
    }
    for process in app.processes().filter(|it| app.want(*it) > 0) {
        let running = state.processes_of(&app.name, process).filter(|it| !it.drain);
        let (away, at_home): (Vec<_>, Vec<_>) =
            running.partition(|it| state.is_away(it.node, app.home_of(process)));
        if !away.is_empty() && !at_home.iter().any(|it| view.is_healthy(it.node, it.id)) {
            let what = format!("no {} process is healthy there", process.unwrap_or("web"));
            strays.push(Stray { what, remedy: None });
        }
    }
    let mut caches = state.role(Role::Cache).owners.into_keys();
    if has_single_cache(app) && caches.all(|node| state.is_away(node, home)) {
        let remedy = Some("add a cache node there with `ctl role add NODE cache`");
        strays.push(Stray { what: "its cache is not".to_owned(), remedy });
    }
    strays
}

/// What a move to `dc` is waiting for.
fn obstacle(dc: &str, phase: MovePhase) -> String {
    match phase {
        MovePhase::Blocked => format!("a link to {dc} or its replica is down"),
        MovePhase::Waiting { .. } => format!("{dc} has not been healthy for long enough"),
        MovePhase::Copying => format!("no replica in {dc} can take over yet"),
        MovePhase::Starting => format!("the instances in {dc} are starting"),
    }
}

/// Whether everything that the scheduler moves has reached the home `dc`.
pub(crate) fn at_home(name: &str, dc: &str, state: &State, view: &View) -> Progress {
    let destination = state.apps.get(name).and_then(|app| app.relocation.destination.as_ref());
    if let Some((_, phase)) = destination.filter(|it| it.0 == dc) {
        return Progress::Waiting(obstacle(dc, *phase));
    }
    let Some(app) = state.apps.get(name).filter(|app| app.home.as_deref() == Some(dc)) else {
        let failure = Failure::new(Code::Precondition, format!("{name} did not reach {dc}"));
        let why = "the data center became unavailable, or the app changed";
        return Progress::Failed(failure.because(why).next("see `ctl status` for its home"));
    };
    let moving = strays(app, state, view).into_iter().find(|it| it.remedy.is_none());
    moving.map_or(Progress::Reached, |it| Progress::Waiting(it.what))
}

/// The apps whose requests cross the distance more than once.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    let dc = |node: NodeId| Some(state.nodes.get(&node)?.dc.as_str());
    for app in state.apps.values() {
        let (name, Some(manifest)) = (&app.name, app.current_manifest()) else { continue };
        let mut warn = |check: &str, message, next: &str| {
            findings.push(Finding::new(Severity::Warning, check, message, next).of_app(name));
        };
        if let Some(home) = &app.home {
            if let Some((dc, phase)) = &app.relocation.destination {
                let message = format!("{name} has not moved to {dc}: {}", obstacle(dc, *phase));
                warn("home", message, "wait, or choose another home with `ctl app home`");
            }
            for Stray { what, remedy } in strays(app, state, view) {
                let default = "if this lasts, add or uncordon a node there, or run `ctl app home`";
                warn(
                    "home",
                    format!("{name} is at home in {home}, but {what}"),
                    remedy.unwrap_or(default),
                );
            }
        }
        let is_apart =
            |primary| state.instances_of(name).any(|it| state.is_away(it.node, dc(primary)));
        if app.keeps_local_defaults
            && manifest.web.serve.is_none()
            && (manifest.has_web() || app.home.is_none())
            && shards_of(name, state)
                .filter_map(|it| view.primary(it.1.group))
                .any(|it| is_apart(it.0))
        {
            let message = format!(
                "{name} runs far from its primaries, so each statement on them takes a round trip"
            );
            warn(
                "home",
                message,
                "set serve = \"home\" or \"nearest\" under [web]; without [web], run `ctl app home`",
            );
        }
    }
    findings
}
