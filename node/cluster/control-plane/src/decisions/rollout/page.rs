//! Compares the page of new instances with that of the old ones, for releases and variables alike.
//!
//! A node requests the page before a new instance gets traffic, and reports the result. The leader
//! warns about a worse one. It also stores the result, so that a silent app is not awaited again
//! and an app that stops its old instances first has something to be compared with.

use rung_api::page::{PageReport, PageResult};

use crate::decisions::instances::is_on_target;
use crate::decisions::scheduler::processes::Layout;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{OperationRecord, app_subject};
use crate::state::{AppRecord, InstanceRecord, State};

/// The consequence of a worse page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consequence {
    Warn,
    /// A new server error fails the instance. Other changes warn.
    RollBack,
}

/// `None` unless the instance is part of a rollout that compares pages.
pub fn consequence(instance: &InstanceRecord, state: &State) -> Option<Consequence> {
    let subject = app_subject(&instance.app);
    let mut running = state.operations.values().filter(|it| !it.state.is_finished());
    consequence_in(running.find(|it| it.subjects.contains(&subject))?, instance, state)
}

fn consequence_in(
    operation: &OperationRecord,
    instance: &InstanceRecord,
    state: &State,
) -> Option<Consequence> {
    let app = state.apps.get(&instance.app)?;
    let web = &app.releases.get(&instance.release)?.manifest.web;
    if !is_started_by(operation, instance) || web.auto_rollback == Some(false) {
        return None;
    }
    match operation.kind.as_str() {
        "deploy" if app.current? < instance.release => Some(Consequence::Warn),
        "env" if operation.compensation.is_empty() => Some(Consequence::Warn),
        "env" => Some(Consequence::RollBack),
        _ => None,
    }
}

/// Operations and instances take their IDs from one counter.
fn is_started_by(operation: &OperationRecord, instance: &InstanceRecord) -> bool {
    !operation.undoing && instance.process.is_none() && operation.id.0 < instance.id.0
}

/// The report of a healthy instance that is not being replaced.
fn report(
    instance: &InstanceRecord,
    app: &AppRecord,
    state: &State,
    view: &View,
) -> Option<PageReport> {
    let InstanceRecord { node, id, drain, .. } = *instance;
    let report = view.instance(node, id)?.page?;
    (!drain && view.is_healthy(node, id) && is_on_target(instance, app, state)).then_some(report)
}

/// Stores each app's newest result. An app is silent only if none of its instances has responded.
pub(crate) fn changes(layout: &Layout, state: &State, view: &View) -> Vec<Command> {
    let groups = layout.groups.iter().filter(|it| it.process.is_none());
    Vec::from_iter(groups.filter_map(|group| {
        let (app, instances) = (group.app, group.instances.iter());
        let results =
            instances.filter_map(|it| Some((report(it, app, state, view)?.result, it.id)));
        let (result, _) =
            results.max_by_key(|(result, id)| (*result != PageResult::Silent, *id))?;
        (app.page != Some(result)).then(|| Command::SetPageResult { app: app.name.clone(), result })
    }))
}

/// The note of a step whose instances have become healthy, unless an earlier step has it.
pub(crate) fn warning(
    operation: &OperationRecord,
    name: &str,
    state: &State,
    view: &View,
) -> Option<String> {
    let app = state.apps.get(name)?;
    let mut new = state.instances_of(name).filter(|it| is_started_by(operation, it));
    let note = new.find_map(|instance| {
        let PageReport { result, before } =
            report(instance, app, state, view).filter(|it| it.result.is_worse_than(it.before))?;
        let manifest = &app.releases.get(&instance.release)?.manifest;
        let path = manifest.checked_page().unwrap_or("/");
        let earlier = before.map(|it| format!(" instead of {it}")).unwrap_or_default();
        let is_compared = consequence_in(operation, instance, state).is_some();
        let was_awaited = result == PageResult::Silent && manifest.web.health.is_none();
        let next = if was_awaited && (before.is_none() || !is_compared) {
            "instances get traffic once their port is open; set `[web] health` to a path, or to \
             \"tcp\" if that is intended"
                .to_owned()
        } else if !is_compared {
            return None;
        } else if operation.kind == "env" {
            undo_variables(name)
        } else {
            format!("`ctl rollback {name}` returns to release {}", app.current?)
        };
        Some(format!("warning: GET {path} on {name} gets {result}{earlier}; {next}"))
    })?;
    operation.steps.iter().all(|step| step.note != note).then_some(note)
}

pub(super) fn undo_variables(app: &str) -> String {
    format!(
        "to go back, set the previous values with `ctl env set {app}`, and remove added variables \
         with `ctl env rm {app}`"
    )
}

/// What to append to the advice of a failed step.
pub(crate) fn failure_advice(operation: &OperationRecord) -> &'static str {
    if operation.kind != "env" || operation.undoing {
        ""
    } else if operation.compensation.is_empty() {
        "; the new values stay, but instances that were not replaced still use the previous ones"
    } else {
        "; the previous values apply again, unless you repeat the command with --no-rollback"
    }
}
