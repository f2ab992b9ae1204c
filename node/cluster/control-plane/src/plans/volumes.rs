//! The parts of plans that concern volumes.

use rung_api::DataGuard;
use rung_bundle::Manifest;
use rung_bundle::manifest::Volume;
use rung_proto::{Code, Failure, Role};

use super::{Planned, STEP_MS, adoption};
use crate::decisions::volumes;
use crate::queries::view::View;
use crate::queries::volumes::outage;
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

/// Makes a new release mount the directories that the current one does, except those that the
/// operator unmounts. Returns a step that names them.
pub(super) fn inherit(
    manifest: &mut Manifest,
    guard: &DataGuard,
    state: &State,
) -> Result<Option<StepRecord>, Failure> {
    let app = manifest.name.clone();
    let unmount = guard.unmount.iter().map(|it| it.trim_start_matches("./").trim_end_matches('/'));
    if let Some(dir) = unmount.clone().find(|it| manifest.is_on_volume(it)) {
        return Err(Failure::new(Code::Usage, format!("{dir:?} cannot be unmounted"))
            .because("the new release declares it")
            .next("remove it from `[volume] dirs`"));
    }
    let current = state.apps.get(&app).and_then(AppRecord::current_manifest);
    let Some(current) = current.filter(|it| {
        state.format >= Volume::INHERIT_FORMAT
            && it.project.is_none()
            && manifest.project.is_none()
            && !is_missing(it, state)
    }) else {
        return Ok(None);
    };
    let mut kept = Vec::new();
    for dir in current.volume_dirs() {
        // An image has absolute paths, and an app from source has relative ones.
        let other_form = dir.strip_prefix('/').map_or_else(|| format!("/{dir}"), str::to_owned);
        let is_declared = manifest.is_on_volume(dir) || manifest.is_on_volume(&other_form);
        if is_declared || unmount.clone().any(|it| it == dir) {
            continue;
        }
        match manifest.add_volume_dir(dir) {
            Ok(()) => kept.push(dir.as_str()),
            Err(_) if guard.accept_data_loss => {}
            Err(error) => {
                let what = format!("this deploy would hide the files in {dir:?} from {app}");
                return Err(Failure::new(Code::DataLoss, what)
                    .because(format!("it cannot stay mounted: {}", error.message))
                    .next(format!("if the app no longer needs them, add --unmount {dir}")));
            }
        }
    }
    let name = format!("keep {} mounted, until a deploy with --unmount", kept.join(", "));
    Ok((!kept.is_empty()).then(|| step(name, &app, None)))
}

/// The manifest that runs after a rollback to `target`, and the step that stores it
/// if it differs.
pub(super) fn roll_back(
    app: &AppRecord,
    (release, target): (u32, &Manifest),
    state: &State,
) -> (Manifest, Option<StepRecord>) {
    let mut manifest = target.clone();
    if state.format >= Volume::INHERIT_FORMAT {
        state.inherit_volume(app, &mut manifest);
    }
    let name = match manifest.volume_dirs() {
        [] => "start without the deleted volume".to_owned(),
        dirs => format!("keep {} mounted", dirs.join(", ")),
    };
    let change = Some(VolumeCommand::Inherit { release });
    let step = (manifest != *target).then(|| step(name, &target.name, change));
    (manifest, step)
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

/// An app that uses a lost volume gets an empty one instead.
pub(super) fn remove(
    app: &str,
    accept_data_loss: bool,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let Some(volume) = state.volumes.get(app) else {
        return Err(Failure::new(Code::NotFound, format!("{app} has no volume"))
            .next("`ctl volume ls` lists the volumes"));
    };
    let mut steps = vec![removal_step(app)];
    if let Some(user) = state.apps.get(app).filter(|it| it.uses_volume()) {
        if outage(volume, state, view).is_none() {
            return Err(Failure::new(Code::Precondition, format!("{app} uses its volume"))
                .next(format!("first run `ctl deploy --unmount DIR`, or `ctl app rm {app}`")));
        }
        // Without the files that it once adopted.
        let manifest = user.manifest().map(|it| Manifest { volume: None, ..it.clone() });
        steps.push(begin(app, manifest.as_ref(), VolumePhase::Create, state, view)?);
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
        steps,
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

/// Refuses an operation that would wait in vain for a process that needs a volume. If only side
/// services of a project need it, adds a warning.
pub(super) fn check_outage(
    new: &mut NewOperation,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let mut commands = new.initial.iter().chain(new.steps.iter().flat_map(StepRecord::commands));
    let target = commands.find_map(|command| match command {
        Command::PutRelease { manifest, .. } => Some(&**manifest),
        Command::SetTarget { app, release, .. } => {
            Some(&state.apps.get(app)?.releases.get(release)?.manifest)
        }
        _ => None,
    });
    let mut warning = None;
    for StepRecord { work, .. } in &new.steps {
        let (Work::Converged { app, .. } | Work::Run { app, .. }) = work else { continue };
        let Some(failure) = state.volumes.get(app).and_then(|it| outage(it, state, view)) else {
            continue;
        };
        let record = state.apps.get(app);
        let current = record.and_then(AppRecord::current_manifest);
        let mounts = target.or(current).is_some_and(|it| it.volume.is_some());
        let can_proceed =
            match (current, target.or(current).filter(|it| it.project.is_some()), work) {
                (_, Some(target), Work::Run { kind, .. }) => !target.run_mounts_volume(kind),
                (Some(current), Some(target), _) => serves_without_volume(current, target),
                _ => !mounts && !record.is_some_and(AppRecord::uses_volume),
            };
        if !can_proceed {
            return Err(failure);
        } else if mounts && matches!(work, Work::Converged { .. }) {
            let text = format!(
                "warning: {}, so its services stay stopped; {}",
                failure.what, failure.next
            );
            warning = Some(step(text, app, None));
        }
    }
    new.steps.splice(..0, warning);
    Ok(())
}

/// Whether a project needs its volume only for side services that are not running anyway.
fn serves_without_volume(current: &Manifest, target: &Manifest) -> bool {
    let mut services = target.project.iter().flat_map(|it| &it.services);
    !target.mounts_volume(None)
        && services.clone().any(|(_, it)| it.volumes.is_empty())
        && services.all(|(name, it)| {
            let is_running =
                current.service_of(Some(name)).is_some_and(|old| old.1.volumes.is_empty());
            it.volumes.is_empty() || !(it.is_task || is_running)
        })
}
