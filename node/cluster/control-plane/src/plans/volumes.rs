//! The parts of plans that concern volumes.

use rung_bundle::Manifest;
use rung_proto::{Code, Failure, Role};

use super::{Planned, STEP_MS, adoption};
use crate::decisions::volumes;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, StepRecord, Work, app_subject};
use crate::state::{AppRecord, State, VolumeCommand, VolumePhase, VolumeRecord};

fn step(name: String, app: &str, change: Option<VolumeCommand>) -> StepRecord {
    let command = change.map(|change| Command::Volume { app: app.to_owned(), change });
    StepRecord::new(name, Work::Apply(Vec::from_iter(command)), STEP_MS)
}

/// The step that adds a generation on the best node.
pub(super) fn begin(
    app: &str,
    manifest: Option<&Manifest>,
    phase: VolumePhase,
    state: &State,
    view: &View,
) -> Result<StepRecord, Failure> {
    let candidates = volumes::candidates(app, manifest, state, view);
    let source = match (manifest, phase) {
        (Some(manifest), VolumePhase::Create) => adoption::node(manifest, &candidates, state)?,
        _ => None,
    };
    let Some(node) = source.or(candidates.first().copied()) else {
        return Err(Failure::new(
            Code::NoCandidate,
            format!("no node can hold the volume of {app}"),
        )
        .because("its web process and its workers must run on the same node")
        .next("allow the web and worker roles on one node with `ctl role add`"));
    };
    let name = format!("create a volume on {}; it is not replicated", state.node_name(node));
    Ok(step(name, app, Some(VolumeCommand::Begin { node, phase })))
}

/// Whether a deploy must create the app's volume.
pub(super) fn is_missing(manifest: &Manifest, state: &State) -> bool {
    manifest.volume.is_some()
        && state.volumes.get(&manifest.name).is_none_or(|it| it.current.is_none())
}

/// The steps of a deploy that create the volume or warn about it.
pub(super) fn deploy_steps(
    manifest: &Manifest,
    state: &State,
    view: &View,
) -> Result<Vec<StepRecord>, Failure> {
    let (app, mut steps, mut warnings) = (&manifest.name, Vec::new(), Vec::new());
    if manifest.volume.is_some() {
        match state.volumes.get(app).and_then(VolumeRecord::node) {
            Some(node) => {
                adoption::node(manifest, &[node], state)?;
                warnings.push(format!("its volume on {} is not replicated", state.node_name(node)));
            }
            None => steps.push(begin(app, Some(manifest), VolumePhase::Create, state, view)?),
        }
        if state.backup.is_none() {
            warnings.push("its volume has no backup; run `ctl backup setup`".to_owned());
        }
    }
    steps.extend(warnings.iter().map(|it| step(format!("warning: {it}"), app, None)));
    steps.extend(unmount_warnings(manifest, state));
    Ok(steps)
}

/// A step for each directory and store that the current release uses and `manifest` does not.
pub(super) fn unmount_warnings(manifest: &Manifest, state: &State) -> Vec<StepRecord> {
    let previous = state.apps.get(&manifest.name).and_then(AppRecord::current_manifest);
    let dirs = previous.into_iter().flat_map(Manifest::volume_dirs);
    let effect = "its files stay in the volume, and new ones are not stored there";
    let stores = [Role::Db, Role::Redis, Role::Queue, Role::Files]
        .into_iter()
        .filter(|role| previous.is_some_and(|it| it.uses(*role)) && !manifest.uses(*role))
        .map(|role| format!("warning: [{role}] is no longer used; the cluster retains its data"));
    dirs.filter(|dir| !manifest.is_on_volume(dir))
        .map(|dir| format!("warning: {dir:?} is no longer mounted; {effect}"))
        .chain(stores)
        .map(|warning| step(warning, &manifest.name, None))
        .collect()
}

pub(super) fn removal_step(app: &str) -> StepRecord {
    step(format!("delete the volume of {app}"), app, Some(VolumeCommand::Remove))
}

pub(super) fn remove(app: &str, accept_data_loss: bool, state: &State) -> Result<Planned, Failure> {
    if !state.volumes.contains_key(app) {
        return Err(Failure::new(Code::NotFound, format!("{app} has no volume"))
            .next("`ctl volume ls` lists the volumes"));
    }
    if state.apps.get(app).is_some_and(AppRecord::uses_volume) {
        return Err(Failure::new(Code::Precondition, format!("{app} uses its volume"))
            .next(format!("deploy it without [volume], or run `ctl app rm {app} --with-data`")));
    }
    if !accept_data_loss {
        return Err(Failure::new(
            Code::DataLoss,
            format!("this deletes all files of {app}'s volume"),
        )
        .next(format!("see `ctl volume show {app}`, then add --accept-data-loss")));
    }
    Ok(Some(NewOperation {
        kind: "volume-remove".to_owned(),
        summary: format!("delete the volume of {app}"),
        result: format!("the volume of {app} was deleted"),
        subjects: vec![app_subject(app)],
        initial: Vec::new(),
        steps: vec![removal_step(app)],
        compensation: Vec::new(),
    }))
}

/// The steps of a drain that wait until the apps that served from a volume on `node` serve again.
pub(super) fn recovery_steps(
    node: &crate::state::NodeRecord,
    state: &State,
    view: &View,
) -> Vec<StepRecord> {
    let moved =
        state.volumes.values().filter(|it| it.node() == Some(node.id) && view.is_up(node.id));
    let serves = |app: &&String| {
        state.instances_of(app).any(|it| it.node == node.id && view.is_healthy(it.node, it.id))
    };
    let wait = |app: &String| {
        let work = Work::Converged { app: app.clone(), dc: node.dc.clone() };
        StepRecord::new(format!("wait for {app} to be healthy"), work, super::drain_step_ms(state))
    };
    moved.map(|it| &it.app).filter(serves).map(wait).collect()
}

/// Refuses an operation that would wait in vain for a process that needs a volume.
pub(super) fn refuse_outage(new: &NewOperation, state: &State, view: &View) -> Result<(), Failure> {
    let adds_volume = new.initial.iter().any(|command| {
        matches!(command, Command::PutRelease { manifest, .. } if manifest.volume.is_some())
    });
    let outage = new.steps.iter().find_map(|step| {
        let (Work::Converged { app, .. } | Work::Run { app, .. }) = &step.work else { return None };
        let is_used = adds_volume || state.apps.get(app)?.uses_volume();
        crate::queries::volumes::outage(state.volumes.get(app).filter(|_| is_used)?, state, view)
    });
    outage.map_or(Ok(()), Err)
}
