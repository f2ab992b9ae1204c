//! Refuses operations after which a lone process would run without its data files.

use rung_api::Change;
use rung_proto::NodeId;

use crate::queries::own_files::{describe, is_lone, refuse};
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{Effect, NewOperation, StepRecord};
use crate::state::{AppRecord, OwnFiles, Pin, State, VolumeCommand, VolumePhase, role_of};

/// Refuses the operation, or adds the operator's consent to it.
pub(super) fn check(
    change: &Change,
    accepts_loss: bool,
    operation: &mut NewOperation,
    state: &State,
    view: &View,
) -> Result<(), rung_proto::Failure> {
    let accepts_loss = match change {
        Change::RemoveNode { consent, .. } | Change::FailOver { consent, .. } => consent.data_loss,
        _ => accepts_loss,
    };
    let steps = operation.steps.iter().flat_map(StepRecord::commands);
    let commands = Vec::from_iter(operation.initial.iter().chain(steps));
    let (mut losses, mut consents) = (Vec::new(), Vec::new());
    let processes = state.apps.values().flat_map(|app| app.processes().map(move |it| (app, it)));
    for (app, process) in processes.filter(|(app, process)| is_lone(app, *process, state)) {
        let recorded = app.own_files(process).copied();
        // The consent also covers data that the instance has not reported yet.
        let first = || state.processes_of(&app.name, process).next().map(OwnFiles::of);
        let files = recorded.or_else(|| accepts_loss.then(first).flatten());
        let Some(files) = files.filter(|it| view.is_up(it.node)) else { continue };
        let evicts = commands.iter().any(|it| evicts(it, process, files.node));
        if evicts || commands.iter().any(|it| separates(it, app, process, files.node)) {
            losses.push(describe(app, process, files.node, state));
        }
        let consent = OwnFiles { may_be_left: true, ..files };
        consents.extend(evicts.then(|| app.set_own_files(process, Some(consent))));
    }
    if !accepts_loss {
        return refuse(&losses);
    }
    operation.initial.splice(..0, consents);
    // The node then lets the files of the release replace those of the instance.
    if operation.kind == "deploy" && state.format >= OwnFiles::FORMAT {
        operation.set_effect(Effect::AcceptsDataLoss);
    }
    Ok(())
}

/// Whether a command makes a process leave `from`.
fn evicts(command: &Command, process: Option<&str>, from: NodeId) -> bool {
    match command {
        Command::SetDraining { node, on: true } => *node == from,
        Command::SetPin { node, role, pin: Some(Pin::Exclude) } => {
            *node == from && *role == role_of(process)
        }
        _ => false,
    }
}

/// Whether a command removes a worker, or gives a process further instances, or a volume on another
/// node than `home`.
fn separates(command: &Command, of: &AppRecord, process: Option<&str>, home: NodeId) -> bool {
    let max = |manifest: &rung_bundle::Manifest| match process {
        None => manifest.web.instances.max,
        Some(name) => manifest.workers.get(name).map_or(0, |it| it.instances.max),
    };
    match command {
        Command::SetWebWant { app, want } => *app == of.name && process.is_none() && *want > 1,
        Command::SetScale { app, process: scaled, scale } => {
            *app == of.name && scaled.as_deref() == process && scale.max > 1
        }
        Command::PutRelease { app, manifest, .. } => {
            // An unchanged count does not override `ctl scale`.
            let grows = max(manifest) > of.manifest().map_or(1, max).max(1);
            let is_removed = process.is_some_and(|name| !manifest.workers.contains_key(name));
            *app == of.name && manifest.persists_files() && (grows || is_removed)
        }
        Command::Volume { app, change: VolumeCommand::Begin { node, phase } } => {
            *app == of.name && *phase == VolumePhase::Create && *node != home
        }
        _ => false,
    }
}
