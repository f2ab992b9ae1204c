//! The rollback of a project's failed or canceled deploy.
//!
//! A new image may convert the data in its volume, which the old image then must not open. Such a
//! deploy rolls back to an additional release: the previous one, with the images that have started.

use std::collections::BTreeMap;

use rung_bundle::manifest::project::Service;

use super::{Attempt, replay};
use crate::state::command::Command;
use crate::state::operation::{OperationRecord, Work};
use crate::state::projects::upgraded_services;
use crate::state::{AppRecord, InstanceRecord, ReleaseRecord, State, Update};

impl Attempt<'_> {
    /// Returns `None` if the planned rollback applies.
    pub(super) fn keep_started_images(&mut self, operation: &mut OperationRecord) -> Option<()> {
        let state = &self.machine.state;
        if operation.kind != "deploy" || state.format < replay::STARTED_IMAGES {
            return None;
        }
        let app = state.apps.get(state.app_of_operation(operation.id)?)?.clone();
        let (name, previous, number) = (&app.name, app.current?, app.next_release());
        let failed = app.targets.values().copied().find(|it| *it > previous)?;
        let started = started_services(&app, failed, state).filter(|it| !it.is_empty())?;
        let release = self.combine(&app, failed, &started)?;
        self.put_release(name, number, release).ok()?;
        self.switch_to(name, number)?;

        for step in operation.compensation.iter_mut() {
            step.name =
                step.name.replace(&format!("release {previous} "), &format!("release {number} "));
            let Work::Apply(commands) = &mut step.work else { continue };
            for command in commands {
                if let Command::SetTarget { release, .. } | Command::SetCurrent { release, .. } =
                    command
                {
                    *release = number;
                }
            }
        }
        let next = &mut operation.failure.as_mut()?.next;
        *next += &format!(
            "{}release {number} keeps the new image of {}, which may have converted the data in its \
             volume; deploy a fix, or run `ctl rollback {name} --accept-data-loss`",
            if next.is_empty() { "" } else { "; " },
            Vec::from_iter(started.into_keys()).join(", ")
        );
        Some(())
    }

    fn combine(
        &self,
        app: &AppRecord,
        failed: u32,
        started: &BTreeMap<&str, &Service>,
    ) -> Option<ReleaseRecord> {
        let (mut release, failed) =
            (app.releases.get(&app.current?)?.clone(), app.releases.get(&failed)?);
        let project = release.manifest.project.as_mut()?;
        for (&name, &new) in started {
            let service = project.services.get_mut(name)?;
            let Service { instances, networks, depends_on, port, .. } = service.clone();
            *service = Service { instances, networks, depends_on, port, ..new.clone() };
        }
        // The previous variables were retained only as far as they fit.
        let staged = self.machine.secrets.staged_env.get(&app.name);
        if staged.is_some_and(|env| !project.sealed_names().all(|it| env.names.contains_key(it))) {
            release = failed.clone();
        }
        release.manifest.derive_volume();
        Some(ReleaseRecord { created_ms: self.proposal.at_ms, ..release })
    }

    /// Makes a release current with the staged variables. A rollout to it would run its tasks.
    fn switch_to(&mut self, name: &str, release: u32) -> Option<()> {
        let mut app = self.app(name).ok()?;
        let unchanged =
            self.machine.state.instances_of(name).filter(|it| app.is_unchanged(it, release));
        let unchanged = Vec::from_iter(unchanged.cloned());
        app.staged_env.iter_mut().for_each(|it| it.release = release);
        for old in unchanged {
            let new = InstanceRecord { release, env_version: app.env_version_of(release), ..old };
            self.put(Update::Instance(new.id, Some(Box::new(new))));
        }
        self.put_app(app);
        self.set_current(name, release).ok()
    }
}

/// The services of a release that may have opened their volumes, by their current names. A service
/// with a volume starts only after its predecessor has exited.
fn started_services<'a>(
    app: &'a AppRecord,
    release: u32,
    state: &State,
) -> Option<BTreeMap<&'a str, &'a Service>> {
    let has_exited = |name: &str| {
        let mut old = state.instances_of(&app.name).filter(|it| it.release != release);
        !old.any(|it| {
            app.service_in(it.release, it.process.as_deref()).is_some_and(|it| it.0 == name)
        })
    };
    let mut all = upgraded_services(app.current_manifest()?, &app.releases.get(&release)?.manifest);
    all.retain(|name, it| !it.is_task && has_exited(name));
    Some(all)
}
