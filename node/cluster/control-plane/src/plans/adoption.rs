//! The steps of a deploy that moves the files of an instance into a new volume.
//!
//! The app stops first, so that the files are final. The release run then fills the volume before
//! it migrates anything. In a project, the first service that mounts a directory fills it.

use rung_api::soft::UnsavedFiles;
use rung_bundle::Manifest;
use rung_proto::{Code, Failure, NodeId};

use super::{Executions, STEP_MS};
use crate::state::command::Command;
use crate::state::operation::{StepRecord, Work};
use crate::state::{AppRecord, Scale, State};

const MAX_ID_BYTES: usize = 256;

/// Makes the new directories of a release's volume start with the files `id`.
pub(super) fn request(manifest: &mut Manifest, id: Option<Box<str>>, executions: &Executions) {
    let (Some(volume), Some(id)) = (&mut manifest.volume, id) else { return };
    if let Some(project) = &manifest.project {
        let name = UnsavedFiles::service_of(&id).or(project.web.as_deref());
        let service = name.and_then(|it| project.services.get(it));
        let Some(service) = service else { return };
        for mount in executions.get(&service.sealed).into_iter().flat_map(|it| &it.options.mounts) {
            let path = service.volume_of(mount).map(|dir| (dir.clone(), mount.target.clone()));
            volume.adopted_paths.extend(path);
        }
    }
    volume.adopt = Some(id);
}

/// The node with the files that a release adopts, which must be one of `allowed`.
pub(super) fn node(
    manifest: &Manifest,
    allowed: &[NodeId],
    state: &State,
) -> Result<Option<NodeId>, Failure> {
    let Some(id) = manifest.adopted_files() else { return Ok(None) };
    let node = id.split_once('/').and_then(|(name, _)| state.node_named(name)).map(|it| it.id);
    let node = node.filter(|_| id.len() <= MAX_ID_BYTES);
    if node.is_some_and(|it| allowed.contains(&it)) {
        return Ok(node);
    }
    Err(Failure::new(Code::Precondition, format!("the volume cannot adopt the files {id}"))
        .because("their node is down or cordoned, or may not run all processes of the app")
        .next("make that node available, or deploy with --adopt none"))
}

pub(super) fn stop(app: &AppRecord, drain_ms: u64) -> Vec<StepRecord> {
    let name = format!("stop {}, so that the volume can adopt its files", app.name);
    let stop = StepRecord::new(name, Work::Apply(scale(app, |_| fixed(0))), STEP_MS);
    let waits = app.processes().map(|process| {
        let name = format!("wait for {} to stop", process.unwrap_or("web"));
        let (app, process) = (app.name.clone(), process.map(str::to_owned));
        let work = Work::InstanceCount { app, count: 0, process };
        StepRecord::new(name, work, STEP_MS.saturating_add(drain_ms))
    });
    std::iter::once(stop).chain(waits).collect()
}

/// Undoes [`stop`]. All data centers switch at once, or one could start the other release.
pub(super) fn resume(app: &AppRecord, release: u32, state: &State) -> StepRecord {
    let mut commands = scale(app, |it| app.scale(it).unwrap_or(fixed(app.want(it))));
    let target = |dc| Command::SetTarget { app: app.name.clone(), dc, release };
    commands.extend(state.data_centers().into_iter().map(target));
    StepRecord::new(format!("resume {}", app.name), Work::Apply(commands), STEP_MS)
}

fn fixed(count: u32) -> Scale {
    Scale { min: count, max: count, target_wait_ms: 0 }
}

fn scale(app: &AppRecord, bounds: impl Fn(Option<&str>) -> Scale) -> Vec<Command> {
    let command = |process: Option<&str>| Command::SetScale {
        app: app.name.clone(),
        process: process.map(str::to_owned),
        scale: bounds(process),
    };
    app.processes().filter(|it| !app.is_held(*it) && !app.is_task(*it)).map(command).collect()
}
