//! How many processes of each kind an app should have.
//!
//! The manifest says it first. What a person says afterwards stays until a release
//! changes the manifest's own word.

use rung_bundle::{Instances, Manifest, Worker};
use rung_proto::{Code, Failure};

use super::{Attempt, refuse, replay};
use crate::state::{AppRecord, MAX_INSTANCES, ReleaseRecord, Scale, WorkerRecord};

/// The bounds for the cluster's choice, if it has one.
fn range(instances: Instances, target_wait_ms: u64) -> Option<Scale> {
    let Instances { min, max } = instances;
    instances.is_range().then_some(Scale { min, max, target_wait_ms })
}

/// Those of web processes. A cluster of the first format always has as many as its lower
/// end.
pub(super) fn web_scale(manifest: &Manifest, format: u32) -> Option<Scale> {
    range(manifest.web.instances, 0).filter(|_| format >= replay::WEB_RANGES)
}

/// What a manifest says of a worker.
pub(super) fn wanted(worker: &Worker) -> WorkerRecord {
    let Worker { instances, target_wait_ms, .. } = worker;
    let scale = range(*instances, *target_wait_ms);
    WorkerRecord { want: instances.min, scale, ..WorkerRecord::default() }
}

/// Makes an app's first web processes part of the rollout that brings them, so that it checks them.
pub(super) fn begin_rollout(app: &mut AppRecord, release: u32, format: u32) {
    // So are the services that a rollback brings back.
    let project = app.releases.get(&release).filter(|it| it.manifest.project.is_some());
    for (name, worker) in project.into_iter().flat_map(|it| &it.manifest.workers) {
        app.workers.entry(name.clone()).or_insert_with(|| wanted(worker));
    }
    let has_none = app.current_manifest().is_some_and(|current| !current.has_web());
    if let Some(ReleaseRecord { manifest, .. }) = app.releases.get(&release)
        && has_none
        && manifest.has_web()
    {
        (app.web, app.web_scale) = (manifest.web.instances.min, web_scale(manifest, format));
    }
}

/// Takes over what the manifest of the new current release says otherwise than the one
/// before it did. A rollback gives a process with data files no further instances.
pub(super) fn follow(app: &mut AppRecord, manifest: &Manifest, is_rollback: bool, format: u32) {
    let stays_lone =
        |app: &AppRecord, process: Option<&str>| is_rollback && app.own_files(process).is_some();
    app.workers.retain(|name, _| manifest.workers.contains_key(name));
    let before = app.current.and_then(|current| app.releases.get(&current));
    let before = before.map(|release| release.manifest.clone());
    let has_changed = |before: &Manifest| before.web.instances != manifest.web.instances;
    let exceeds_volume = manifest.volume.is_some()
        && manifest.project.is_none()
        && (app.web > 1 || app.web_scale.is_some());
    let is_changed = before.as_ref().is_some_and(has_changed) && !stays_lone(app, None);
    if !manifest.has_web() || exceeds_volume || is_changed {
        (app.web, app.web_scale) = (manifest.web.instances.min, web_scale(manifest, format));
    }
    for (name, worker) in &manifest.workers {
        let old = before.as_ref().and_then(|before| before.workers.get(name));
        let old = old.filter(|_| !stays_lone(app, Some(name.as_str())));
        let said = |worker: &Worker| (worker.instances, worker.target_wait_ms);
        if !app.workers.contains_key(name) || old.is_some_and(|old| said(old) != said(worker)) {
            app.workers.insert(name.clone(), wanted(worker));
        }
    }
}

impl Attempt<'_> {
    pub(super) fn set_scale(
        &mut self,
        app: &str,
        process: Option<&str>,
        scale: Scale,
    ) -> Result<(), Failure> {
        if scale.min > scale.max || scale.max > MAX_INSTANCES {
            return refuse(
                Code::Usage,
                format!("the range must be MIN..MAX, with at most {MAX_INSTANCES} instances"),
            );
        }
        let want = self.app(app)?.want(process).clamp(scale.min, scale.max);
        let chooses = (scale.min != scale.max).then_some(scale);
        // Here rather than in a reconcile pass, which the autoscaler's next change could precede.
        let retiring = self.machine.state.processes_of(app, process).filter(|it| it.retiring);
        for id in retiring.map(|it| it.id).collect::<Vec<_>>() {
            self.drain_instance(id, false);
        }
        self.set_processes(app, process, want, chooses, false)
    }

    pub(super) fn set_want(
        &mut self,
        app: &str,
        process: Option<&str>,
        want: u32,
    ) -> Result<(), Failure> {
        let scale = self.app(app)?.scale(process);
        // Somebody may have changed the bounds since this was worked out.
        if scale.is_none_or(|scale| !(scale.min..=scale.max).contains(&want)) {
            return refuse(
                Code::IndexChanged,
                format!("{want} is outside the autoscaling range of {app}"),
            );
        }
        // Older voters do not have the flag, and all voters must reach the same state.
        let autoscaled = self.machine.state.format >= replay::AUTOSCALED_FLAG;
        self.set_processes(app, process, want, scale, autoscaled)
    }

    fn set_processes(
        &mut self,
        app: &str,
        process: Option<&str>,
        want: u32,
        scale: Option<Scale>,
        autoscaled: bool,
    ) -> Result<(), Failure> {
        if let Some(name) = process {
            return self.update_worker(app, name, |worker| {
                (worker.want, worker.scale, worker.autoscaled) = (want, scale, autoscaled);
            });
        }
        let mut app = self.app(app)?;
        (app.web, app.web_scale) = (want, scale);
        self.put_app(app);
        Ok(())
    }

    pub(super) fn update_worker(
        &mut self,
        app: &str,
        name: &str,
        update: impl FnOnce(&mut WorkerRecord),
    ) -> Result<(), Failure> {
        let mut app = self.app(app)?;
        let Some(worker) = app.workers.get_mut(name) else {
            return refuse(Code::NotFound, format!("{} has no worker {name}", app.name));
        };
        update(worker);
        self.put_app(app);
        Ok(())
    }
}
