//! Checks of a change that overrides an app's variable, or switches the app to another store.

use rung_api::{Change, Finding};
use rung_proto::{Code, Failure, Role};

use super::STEP_MS;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::store_variables::{
    Binding, DATABASE, STORES, Store, current, implicit, inherited,
};
use crate::state::{AppRecord, ReleaseRecord, State};

/// Refuses a deploy that replaces the store of a running app, and adds warnings about the rest.
pub(super) fn check(
    change: &Change,
    accepts_loss: bool,
    operation: &mut NewOperation,
    state: &State,
) -> Result<(), Failure> {
    let Some(release) = target_release(change, operation, state) else { return Ok(()) };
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
    let current = current(name, state);
    if let Change::SetEnv { unset, .. } = change
        && unset.iter().any(|it| DATABASE.variables.contains(&it.as_str()))
    {
        let names = Vec::from_iter(env.keys().cloned());
        super::database_roles::check_deploy(manifest, Some(&names), state)?;
    }
    let is_deploy = matches!(change, Change::Deploy { .. } | Change::DeployWithEnv { .. });
    let is_replaced = |store: &Store| {
        let uses_own = |old: &ReleaseRecord| {
            store.binding(old, &app.env_names, state) == Binding::Unbound
                && !store.own_variables(&old.manifest, &app.env_names).is_empty()
        };
        let is_imported = state.database(name).is_some_and(|it| it.postgres.import.is_some());
        // A cache may be empty at any time.
        let hides_data = store.role != Role::Cache && !(store.role == Role::Db && is_imported);
        hides_data
            && current.is_some_and(uses_own)
            && manifest.uses(store.role)
            && store.binding(&release, env, state) == Binding::Declared
    };
    let replaced = STORES.into_iter().filter(is_replaced);
    let replaced = Vec::from_iter(replaced.flat_map(|it| it.own_variables(manifest, env)));
    if is_deploy && !accepts_loss && !replaced.is_empty() {
        let what = format!("this deploy would override the app's own {}", replaced.join(" and "));
        return Err(Failure::new(Code::DataLoss, what)
            .because(format!("{name} would switch to a store of Rung, and no data is copied"))
            .next("remove the store's section from rung.toml, or switch with --accept-data-loss"));
    }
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
            Binding::Unbound if own.is_empty() && was_bound == Some(true) => {
                Some(format!("{name} stops using Rung's {noun}; no data is copied"))
            }
            _ if own.is_empty() => None,
            Binding::Declared => Some(format!("[{role}] overrides the app's own {names}")),
            Binding::Legacy => {
                let Finding { message, next, .. } = store.legacy_finding(name, &own);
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
    Ok(())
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
            implicit_stores: implicit(app, current(app, state), state),
            ..ReleaseRecord::new(*digest, *size, (**manifest).clone(), 0)
        }),
        (Change::Rollback { .. }, Command::SetCurrent { app, release }) => {
            state.apps.get(app)?.releases.get(release).cloned()
        }
        (Change::SetEnv { .. }, Command::SetEnv { app, .. }) => {
            let release = current(app, state)?;
            let implicit_stores = implicit(app, Some(release), state);
            Some(ReleaseRecord { implicit_stores, ..release.clone() })
        }
        _ => None,
    })
}
