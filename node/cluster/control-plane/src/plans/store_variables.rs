//! Warnings for a change that overrides an app's variable, or switches the app to another store.

use rung_api::{Change, Finding};

use super::STEP_MS;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::store_variables::{Binding, STORES, inherited};
use crate::state::{AppRecord, ReleaseRecord, State};

pub(super) fn add_warnings(change: &Change, operation: &mut NewOperation, state: &State) {
    let Some(release) = target_release(change, operation, state) else { return };
    let (manifest, name, new_app) =
        (&release.manifest, &release.manifest.name, AppRecord::default());
    let app = state.apps.get(name).unwrap_or(&new_app);
    let env = operation.initial.iter().find_map(|command| match command {
        Command::SetEnv { names, .. } | Command::StageEnv { names, .. } => {
            Some(names.iter().map(|name| (name.clone(), 0)).collect())
        }
        _ => None,
    });
    let env = env.as_ref().unwrap_or(&app.env_names);
    let current = app.current.and_then(|number| app.releases.get(&number));
    let warnings = STORES.into_iter().filter_map(|store| {
        if let Change::SetEnv { set, unset, .. } = change {
            set.keys().chain(unset).find(|it| store.variables.contains(&it.as_str()))?;
        }
        let was_bound =
            current.map(|it| store.binding(it, &app.env_names, state) != Binding::Unbound);
        let (role, noun, own) = (store.role, store.noun, store.own_variables(manifest, env));
        let names = own.join(" and ");
        match store.binding(&release, env, state) {
            Binding::Implicit if was_bound == Some(false) && manifest.project.is_none() => {
                Some(format!("{name} switches to Rung's {noun}; no data is copied"))
            }
            _ if own.is_empty() => None,
            Binding::Declared if role == rung_proto::Role::Queue && manifest.queue.is_none() => {
                Some(format!("a worker implies [queue], which overrides the app's own {names}"))
            }
            Binding::Declared => Some(format!("[{role}] overrides the app's own {names}")),
            Binding::Legacy => {
                let Finding { message, next, .. } = store.legacy_finding(name, &own, state);
                Some(format!("{message}; {next}"))
            }
            Binding::Unbound if was_bound == Some(true) => {
                Some(format!("{name} switches to its own {names}; no data is copied"))
            }
            Binding::Implicit | Binding::Unbound => None,
        }
    });
    let step = |it| StepRecord::new(format!("warning: {it}"), Work::Apply(Vec::new()), STEP_MS);
    operation.steps.splice(..0, warnings.map(step));
}

/// The release that runs after a deploy, a rollback or a change of variables.
fn target_release(
    change: &Change,
    operation: &NewOperation,
    state: &State,
) -> Option<ReleaseRecord> {
    let later = operation.steps.iter().flat_map(StepRecord::commands);
    operation.initial.iter().chain(later).find_map(|command| match (change, command) {
        (_, Command::PutRelease { app, digest, size, manifest, .. }) => Some(ReleaseRecord {
            legacy_stores: inherited(app, state),
            ..ReleaseRecord::new(*digest, *size, (**manifest).clone(), 0)
        }),
        (Change::Rollback { .. }, Command::SetCurrent { app, release }) => {
            state.apps.get(app)?.releases.get(release).cloned()
        }
        (Change::SetEnv { .. }, Command::SetEnv { app, .. }) => {
            state.apps.get(app).and_then(|app| app.releases.get(&app.current?)).cloned()
        }
        _ => None,
    })
}
