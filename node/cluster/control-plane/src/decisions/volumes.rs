//! The leader's decisions on volumes.
//!
//! A creation, a move and a restore each fill a new generation, which becomes current only after
//! its node has reported it durable. `docs/design/volumes.md` lists the effect of each failure.

use std::cmp::Reverse;

use rung_bundle::Manifest;
use rung_proto::{Code, Failure, NodeId, Role};

use crate::queries::view::View;
use crate::queries::volumes::{DOWN_MS, require_fence, status};
use crate::queries::{containers, roles, sandbox};
use crate::state::command::Command;
use crate::state::operation::app_subject;
use crate::state::restore::RestoreTask;
use crate::state::rules::reserved_bytes;
use crate::state::{AppRecord, NodeRecord, Pin, State, VolumeCommand, VolumePhase, VolumeRecord};

fn roles(manifest: Option<&Manifest>) -> &'static [Role] {
    match manifest.filter(|it| !it.workers.is_empty()) {
        Some(manifest) if manifest.has_web() => &[Role::Web, Role::Worker],
        Some(_) => &[Role::Worker],
        None => &[Role::Web],
    }
}

/// The nodes that can take a volume and all processes of its app, the best one first.
pub(crate) fn candidates(
    app: &str,
    manifest: Option<&Manifest>,
    state: &State,
    view: &View,
) -> Vec<NodeId> {
    let roles = roles(manifest);
    let mut nodes = roles::candidates(roles[0], state, view);
    nodes.retain(|node| roles.iter().all(|role| roles::may_keep(node, *role, view)));
    nodes.retain(|node| manifest.is_none_or(|it| containers::may_run(it, node.id, state, view)));
    let own_files = || Some(state.apps.get(app)?.own_files.values().next()?.node);
    let home = state.volumes.get(app).and_then(VolumeRecord::node).or_else(own_files);
    let home = home.and_then(|node| state.nodes.get(&node));
    nodes.sort_by_cached_key(|node| {
        let planned = |it: &VolumeRecord| it.incoming.map(|(new, _)| new.node).or(it.node());
        let count = state.volumes.values().filter(|it| planned(it) == Some(node.id)).count() as u64;
        let free_gib = view.soft.get(&node.id).map_or(0, |soft| soft.host.disk_available >> 30);
        let distance = home.map(|home| (home.dc != node.dc, home.id != node.id));
        let is_exposed = manifest.is_some_and(|it| sandbox::is_exposed(it, node.id, view));
        (distance, is_exposed, Reverse(free_gib / (count + 1)), count)
    });
    nodes.into_iter().map(|node| node.id).collect()
}

/// The nodes that a volume should move to. Empty if it can stay.
fn destinations(volume: &VolumeRecord, state: &State, view: &View) -> Vec<NodeId> {
    let app = state.apps.get(&volume.app);
    let manifest = app.and_then(AppRecord::manifest);
    let must_leave = |node: &NodeRecord| {
        node.draining || roles(manifest).iter().any(|it| node.pins.get(it) == Some(&Pin::Exclude))
    };
    if !volume.node().and_then(|node| state.nodes.get(&node)).is_some_and(must_leave) {
        return Vec::new();
    }
    let release = app.and_then(|app| app.releases.get(&app.current?));
    let mut nodes = candidates(&volume.app, manifest, state, view);
    nodes.retain(|node| {
        release.is_none_or(|it| !it.layers(view.platform(*node).unwrap_or_default()).is_empty())
            && fits(volume, *node, state, view)
    });
    nodes
}

/// Whether a node has room for a volume, beside those that are on their way to it.
fn fits(volume: &VolumeRecord, node: NodeId, state: &State, view: &View) -> bool {
    let is_arriving = |it: &&VolumeRecord| it.incoming.is_some_and(|(new, _)| new.node == node);
    let all = state.volumes.values().filter(is_arriving).chain([volume]);
    let bytes: u64 = all.filter_map(|it| status(it.current?, view)?.bytes).sum();
    let host = view.soft.get(&node).map(|soft| soft.host).unwrap_or_default();
    is_arriving(&volume) || host.disk_available >= bytes + reserved_bytes(host.disk_total)
}

/// The next change of one volume, so that each choice of a node accounts for the previous one.
pub(crate) fn change(state: &State, view: &View) -> Option<Command> {
    state.volumes.values().find_map(|volume| {
        Some(Command::Volume { change: next(volume, state, view)?, app: volume.app.clone() })
    })
}

fn next(volume: &VolumeRecord, state: &State, view: &View) -> Option<VolumeCommand> {
    use VolumePhase::{Copy, Create, Finish, Restore, Stop};
    let Some((new, phase)) = volume.incoming else {
        let node = *destinations(volume, state, view).first()?;
        let is_readable = status(volume.current?, view)?.is_complete;
        let is_due = view.now_ms >= volume.next_move_ms();
        return (is_readable && is_due).then_some(VolumeCommand::Begin { node, phase: Copy });
    };
    let (id, app, report) = (new.id, &volume.app, status(new, view).cloned().unwrap_or_default());
    let mut operations = state.operations.values().filter(|it| !it.state.is_finished());
    let has_operation = operations.any(|it| it.subjects.contains(&app_subject(app)));
    let has_runs = state.active_runs_of(app).any(|run| run.start.is_some());
    let is_mounted = state.instances_of(app).any(|instance| {
        let release = state.apps.get(app).and_then(|it| it.releases.get(&instance.release));
        release.is_none_or(|it| it.manifest.mounts_volume(instance.process.as_deref()))
    });
    let abort = VolumeCommand::Abort { id };
    match phase {
        _ if !state.nodes.contains_key(&new.node) => Some(abort),
        Restore { .. } => (!has_operation).then_some(abort),
        Create | Finish if report.is_complete => Some(VolumeCommand::Commit { id }),
        Create => view.is_gone(new.node, DOWN_MS).then_some(abort),
        _ if !destinations(volume, state, view).contains(&new.node) => Some(abort),
        Copy => (report.has_caught_up && !has_runs && !has_operation)
            .then_some(VolumeCommand::Advance { id, phase: Stop }),
        Stop => (!is_mounted && !has_runs).then_some(VolumeCommand::Advance { id, phase: Finish }),
        // The app must not stay stopped for a copy that keeps failing.
        Finish => report.problem.map(|_| abort),
    }
}

/// The command that makes a restored volume current, once its task has succeeded.
pub(crate) fn commit_restore(
    task: &RestoreTask,
    state: &State,
    view: &View,
) -> Result<Option<Command>, Failure> {
    let RestoreTask::Store(point) = task else { return Ok(None) };
    let Some(app) = point.store.strip_prefix("volume/") else { return Ok(None) };
    let incoming = state.volumes.get(app).and_then(|volume| volume.incoming);
    let Some((new, VolumePhase::Restore { is_fenced })) = incoming else {
        return Err(Failure::new(Code::NotFound, "the node of the restored volume was removed"));
    };
    if !is_fenced {
        require_fence(app, state, view)?;
    }
    let change = VolumeCommand::Commit { id: new.id };
    Ok((!point.defers_switch).then(|| Command::Volume { app: app.to_owned(), change }))
}

#[cfg(test)]
mod tests;
