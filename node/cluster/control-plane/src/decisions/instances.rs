//! What is to happen to the instances of an app: which to place, which to
//! drain, whose records to remove.
//!
//! The rule: nothing that takes requests is taken away before what replaces it
//! takes requests, data center by data center. `strategy = "replace"` reverses it, and so does a
//! [`singleton`] worker.

pub(crate) mod singleton;

use std::collections::BTreeMap;

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_proto::NodeId;

use crate::decisions::rollout::probation::{Trial, rejected_release};
use crate::decisions::scheduler::processes::{Group, Layout};
use crate::decisions::{projects, rollout};
use crate::queries::roles;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{Work, app_subject};
use crate::state::rules::NODE_GRACE_MS;
use crate::state::{AppRecord, InstanceRecord, Pin, State};

/// A release whose instances crashed this often is bad.
pub(crate) const BAD_RELEASE_RESTARTS: u32 = 3;
/// How long an instance that has failed stays before it is tried elsewhere.
pub const FAILED_INSTANCE_MS: u64 = 15_000;
/// How long after its placing the record of a failed instance is kept. While it
/// is there, nothing more of the app is placed on its node, so that an app that
/// fails everywhere is tried once on each node in this time.
pub const FAILED_RETRY_MS: u64 = 300_000;

/// Whether an instance is of the release and variables that its data center
/// should run.
pub fn is_on_target(record: &InstanceRecord, app: &AppRecord, state: &State) -> bool {
    let dc = state.nodes.get(&record.node).map(|node| node.dc.as_str());
    let target = dc.and_then(|dc| app.target(dc));
    Some(record.release) == target && record.env_version == app.env_version_of(record.release)
}

/// Whether a running operation placed the instance and waits for it: then its
/// failure is the operation's to judge.
pub fn is_judged(record: &InstanceRecord, state: &State) -> bool {
    let subject = app_subject(&record.app);
    state.operations.values().any(|operation| {
        let waits = |work: &Work| matches!(work, Work::Converged { .. });
        !operation.state.is_finished()
            // Both are drawn from one counter, so this is the order of events.
            && operation.id.0 < record.id.0
            && operation.subjects.contains(&subject)
            && operation.current_steps().iter().any(|step| waits(&step.work))
    })
}

/// Whether an instance failed for good where it is and should run elsewhere.
pub fn has_failed(record: &InstanceRecord, state: &State, view: &View) -> bool {
    view.instance(record.node, record.id).is_some_and(|status| {
        status.state == InstanceState::Failed
            && view.now_ms.saturating_sub(record.placed_ms) > FAILED_INSTANCE_MS
    }) && !is_judged(record, state)
}

/// Whether a worker that is no longer wanted may take up to a day to exit: the autoscaler chose
/// the number, and no deploy, change of variables, removal or node drain replaces the worker.
pub fn may_retire(record: &InstanceRecord, app: &AppRecord, state: &State) -> bool {
    let worker = record.process.as_ref().and_then(|name| app.workers.get(name));
    worker.is_some_and(|worker| worker.autoscaled)
        && state.nodes.get(&record.node).is_some_and(|node| !node.draining)
        && state.pin(record.node, record.role()) != Some(Pin::Exclude)
        && crate::queries::upgrade::withdrawn_node(state) != Some(record.node)
        && is_on_target(record, app, state)
}

/// Whether it started and did not hold.
pub fn is_sick(status: &InstanceStatus) -> bool {
    match status.state {
        InstanceState::Failed => true,
        InstanceState::Starting => status.restarts > 0,
        InstanceState::Healthy | InstanceState::Draining | InstanceState::Stopped => false,
    }
}

/// Whether a worker has crashed, and its rollout continues with a warning instead of waiting for it.
pub(crate) fn is_excused(record: &InstanceRecord, state: &State, view: &View) -> bool {
    view.instance(record.node, record.id).is_some_and(is_sick)
        && Trial::of(&record.app, record.process.as_deref(), state).is_some_and(|it| it.is_excused)
}

/// How one instance counts.
struct Seen<'a> {
    record: &'a InstanceRecord,
    dc: &'a str,
    fresh: bool,
    failed: bool,
    healthy: bool,
    may_retire: bool,
}

impl Seen<'_> {
    fn stop(&self) -> Command {
        let id = self.record.id;
        if self.may_retire { Command::RetireInstance { id } } else { Command::DrainInstance { id } }
    }
}

/// How a data center stands.
#[derive(Default)]
struct Share {
    wanted: u32,
    healthy: u32,
    /// Wanted ones that started and did not hold.
    sick: u32,
}

impl Share {
    /// Wanted ones that are still on their way.
    fn missing(&self) -> u32 {
        self.wanted.saturating_sub(self.healthy).saturating_sub(self.sick)
    }
}

/// The next changes of all instances, computed lazily.
pub(crate) fn changes(
    layout: &Layout,
    state: &State,
    view: &View,
) -> impl Iterator<Item = Command> {
    let changed = layout.groups.iter().filter(|group| !group.runs_as_planned());
    changed.flat_map(move |group| changes_of(group, layout, state, view))
}

fn changes_of(group: &Group, layout: &Layout, state: &State, view: &View) -> Vec<Command> {
    let Group { app, process, unplaced, .. } = *group;
    let wanted = layout.counts(group);
    let mut commands = Vec::new();
    let mut shares: BTreeMap<&str, Share> = BTreeMap::new();
    for (node, count) in &wanted {
        if let Some(record) = state.nodes.get(node) {
            shares.entry(&record.dc).or_default().wanted += count;
        }
    }
    let mut kept_on: BTreeMap<NodeId, u32> = BTreeMap::new();
    let mut surplus: Vec<Seen> = Vec::new();
    let (mut is_stopping, mut awaits_exit) = (false, false);
    for seen in look_at(group, state, view) {
        let record = seen.record;
        if is_over(record, state, view) {
            commands.push(Command::RemoveInstance { id: record.id });
            continue;
        }
        if record.retiring && !seen.may_retire {
            commands.push(seen.stop());
        }
        is_stopping |= record.drain && !record.retiring;
        awaits_exit |= record.drain && singleton::delays_successor(record, view);
        if record.drain || (seen.failed && is_remembered(record, state, view)) {
            continue;
        }
        let share = shares.entry(seen.dc).or_default();
        share.healthy += u32::from(seen.healthy || seen.fresh && is_excused(record, state, view));
        let kept = kept_on.entry(record.node).or_default();
        let limit = wanted.get(&record.node).copied().unwrap_or(0);
        if seen.fresh && !seen.failed && *kept < limit {
            *kept += 1;
            // What a deploy has just placed is on its way until the deploy says
            // that it is bad.
            let sick = view.instance(record.node, record.id).is_some_and(is_sick)
                && !is_judged(record, state);
            share.sick += u32::from(sick);
        } else {
            surplus.push(seen);
        }
    }
    if projects::must_wait(app, process, state, view) {
        commands.extend(
            surplus.iter().filter(|it| projects::is_displaced(it.record, app)).map(Seen::stop),
        );
        return commands;
    }
    if group.is_exclusive && (is_stopping || !surplus.is_empty()) {
        // They stay while no node could take their replacements, unless they hold a volume or failed.
        let may_stop =
            unplaced == 0 || app.mounts_volume(process) || surplus.iter().all(|it| it.failed);
        commands.extend(surplus.iter().filter(|_| may_stop).map(Seen::stop));
        return commands;
    }
    let mut new = placements(app, process, &wanted, &kept_on, state);
    let stops_first = group.is_singleton && (awaits_exit || !surplus.is_empty());
    let trial = Trial::of(&app.name, process, state);
    if let Some(trial) = trial.filter(|it| it.retains_old(group, state, view)) {
        new.truncate(trial.candidate(group, state).is_none().into());
        surplus.retain(|seen| seen.fresh);
    } else if let Some(rejected) = process.and_then(|_| rejected_release(&app.name, state)) {
        new.retain(
            |it| !matches!(it, Command::PlaceInstance { release, .. } if *release == rejected),
        );
        surplus.retain(|seen| seen.fresh || app.target(seen.dc) != Some(rejected));
    }
    if stops_first && !new.is_empty() {
        commands.extend(surplus.iter().map(Seen::stop));
        return commands;
    }
    commands.extend(new);
    // A process that only moves for balance stays until its replacement is healthy.
    if shares.values().map(|share| share.healthy).sum::<u32>() <= wanted.values().sum::<u32>() {
        surplus.retain(|Seen { record, fresh, healthy, .. }| {
            !(*fresh && *healthy && roles::may_host(record.node, record.role(), state, view))
        });
    }
    if process.is_none() {
        surplus.retain(|seen| {
            seen.fresh || !seen.healthy || !rollout::retains(seen.record, seen.dc, state)
        });
    }
    commands.extend(drains(surplus, &mut shares, unplaced, view));
    commands
}

/// Whether old processes must exit before new ones start: by the old release or the new one, or
/// because the new one takes over their files.
pub fn is_exclusive<'a>(
    app: &AppRecord,
    process: Option<&str>,
    instances: impl Iterator<Item = &'a InstanceRecord>,
) -> bool {
    let running = instances.map(|record| record.release);
    let mut releases = running.chain(app.current).chain(app.targets.values().copied());
    app.own_files(process).is_some_and(|it| !it.may_be_left)
        || releases.any(|release| {
            app.releases.get(&release).is_some_and(|it| !it.manifest.strategy(process).is_rolling())
        })
}

fn placements(
    app: &AppRecord,
    process: Option<&str>,
    wanted: &BTreeMap<NodeId, u32>,
    kept_on: &BTreeMap<NodeId, u32>,
    state: &State,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for (node, limit) in wanted {
        let have = kept_on.get(node).copied().unwrap_or(0);
        let Some(dc) = state.nodes.get(node).map(|record| record.dc.as_str()) else { continue };
        // A data center that the first deploy has not come to yet.
        let Some(release) = app.target(dc) else { continue };
        for _ in have..*limit {
            commands.push(Command::PlaceInstance {
                app: app.name.clone(),
                release,
                env_version: app.env_version_of(release),
                node: *node,
                process: process.map(str::to_owned),
            });
        }
    }
    commands
}

/// Which of the surplus may go now. One that takes requests goes only when its
/// data center has enough without it, and when it need not stand in for those
/// that are on their way in other data centers or have no node yet.
fn drains(
    surplus: Vec<Seen>,
    shares: &mut BTreeMap<&str, Share>,
    unplaced: u32,
    view: &View,
) -> Vec<Command> {
    let mut to_cover = shares.values().map(Share::missing).sum::<u32>().saturating_add(unplaced);
    let mut commands = Vec::new();
    for seen in surplus.iter().filter(|seen| seen.healthy) {
        let Some(share) = shares.get_mut(seen.dc) else { continue };
        if share.healthy <= share.wanted {
            continue;
        }
        share.healthy -= 1;
        if to_cover > 0 {
            to_cover -= 1;
            continue;
        }
        commands.push(seen.stop());
    }
    for seen in surplus.iter().filter(|seen| !seen.healthy) {
        let record = seen.record;
        // What its node has not spoken of yet may well take requests.
        if view.is_up(record.node) && view.applied(record.node) >= record.changed {
            commands.push(seen.stop());
        }
    }
    commands
}

/// The app's instances of a kind, those to keep first: fresh before old, healthy before
/// not, those with a job before idle ones.
fn look_at<'a>(group: &Group<'a>, state: &'a State, view: &View) -> Vec<Seen<'a>> {
    let app = group.app;
    let mut seen: Vec<Seen> = group
        .instances
        .iter()
        .map(|&record| {
            let fresh = is_on_target(record, app, state);
            Seen {
                record,
                dc: state.nodes.get(&record.node).map_or("", |node| node.dc.as_str()),
                fresh,
                failed: fresh && has_failed(record, state, view),
                healthy: !record.drain && view.is_healthy(record.node, record.id),
                may_retire: may_retire(record, app, state),
            }
        })
        .collect();
    seen.sort_by_key(|seen| {
        let busy = view.is_busy(seen.record.node, seen.record.id);
        (!seen.fresh, !seen.healthy, !busy, seen.record.id)
    });
    seen
}

/// Whether a failed instance's record stays to keep its node from another try.
fn is_remembered(record: &InstanceRecord, state: &State, view: &View) -> bool {
    view.now_ms.saturating_sub(record.placed_ms) <= FAILED_RETRY_MS
        && roles::may_host(record.node, record.role(), state, view)
}

/// Whether an instance's record can go: its node is gone, or it was drained and
/// its node, having seen that, runs it no more.
fn is_over(record: &InstanceRecord, state: &State, view: &View) -> bool {
    if !state.nodes.contains_key(&record.node) || view.is_gone(record.node, NODE_GRACE_MS) {
        return true;
    }
    if !record.drain || !view.is_up(record.node) {
        return false;
    }
    match view.instance(record.node, record.id) {
        Some(status) => status.state == InstanceState::Stopped,
        None => view.applied(record.node) >= record.changed,
    }
}

#[cfg(test)]
mod tests;
