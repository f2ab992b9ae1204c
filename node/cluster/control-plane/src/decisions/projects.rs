//! The order in which the services of a Compose project start.

use super::instances::is_on_target;
use crate::queries::view::View;
use crate::queries::volumes::is_stranded;
use crate::state::{AppRecord, InstanceRecord, State};

/// Whether an instance holds the volume for a service that was removed or renamed.
pub(super) fn is_displaced(instance: &InstanceRecord, app: &AppRecord) -> bool {
    let process = instance.process.as_deref();
    let wanted = app.target_manifest().and_then(|it| it.service_of(process)).map(|it| it.0);
    let running = app.service_in(instance.release, process);
    running.is_some_and(|(name, service)| !service.volumes.is_empty() && Some(name) != wanted)
}

/// Whether a service must wait for others. As under Compose, `depends_on` does not delay restarts.
pub(super) fn must_wait(
    app: &AppRecord,
    process: Option<&str>,
    state: &State,
    view: &View,
) -> bool {
    let Some(project) = app.target_manifest().and_then(|it| it.project.as_ref()) else {
        return false;
    };
    let Some((_, service)) = project.service_of(process).filter(|_| app.want(process) > 0) else {
        return false;
    };
    let is_ready = |(name, needs_health): (&String, &bool)| {
        let process = project.process_of(name);
        let mut current = state
            .processes_of(&app.name, process)
            .filter(|it| !it.drain && is_on_target(it, app, state));
        let has_started =
            |it: &InstanceRecord| view.instance(it.node, it.id).is_some_and(|it| it.pid.is_some());
        app.want(process) == 0
            || is_stranded(app, process, state, view)
            || current.any(|it| view.is_healthy(it.node, it.id) || !needs_health && has_started(it))
    };
    app.is_deploying() && !service.depends_on.iter().all(is_ready)
        || !service.volumes.is_empty()
            && state.instances_of(&app.name).any(|it| is_displaced(it, app))
}
