//! What attached stores, further databases and pasted URLs add to other plans.

use std::collections::BTreeMap;

use rung_api::{RoleAccess, app_of_database};
use rung_bundle::Manifest;
use rung_proto::{Code, Failure};

use super::{DatabaseCredentials, Planned, Prepared, STEP_MS, database_roles, databases};
use crate::queries::attachments::{check_callers, credential};
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::{StepRecord, Work};

/// The commands that create the further databases of a release, and the steps that wait for them
/// and create its logins at attached databases.
pub(super) fn deploy(
    manifest: &Manifest,
    prepared: &BTreeMap<String, DatabaseCredentials>,
    state: &State,
    view: &View,
) -> Result<(Vec<Command>, Vec<StepRecord>), Failure> {
    check_callers(manifest, state)?;
    let (mut commands, mut steps) = (Vec::new(), Vec::new());
    for linked in manifest.linked_stores().filter(|it| !it.is_attached()) {
        let name = &linked.owner;
        let kind = databases::kind_of_database(name, linked.link.engine, state, view)?;
        let verifier = prepared.get(name).and_then(|it| it.verifier.clone());
        if state.database(name).is_some() {
            commands.extend(verifier.map(|it| set_verifier(name, it)));
        } else {
            let (create, wait) =
                databases::creation(name, kind, linked.replicas() + 1, verifier, state)?;
            commands.extend(create);
            steps.extend(wait);
        }
    }
    for (database, DatabaseCredentials { logins, .. }) in prepared {
        steps.extend(database_roles::deploy_steps(database, logins, RoleAccess::ReadWrite, state)?);
    }
    Ok((commands, steps))
}

pub(super) fn set_verifier(database: &str, verifier: String) -> Command {
    Command::Database {
        database: database.to_owned(),
        change: DatabaseCommand::SetVerifier { verifier },
    }
}

/// Refuses to start a release whose linked stores or logins are gone.
pub(super) fn check_available(manifest: &Manifest, state: &State) -> Result<(), Failure> {
    for linked in manifest.linked_stores() {
        credential(&manifest.name, &linked, state)?.ok_or_else(|| {
            Failure::new(Code::Precondition, format!("the release needs {}", linked.owner))
                .because(format!(
                    "that database, or the login of [{}], was removed",
                    linked.section
                ))
                .next("restore it, or deploy to create it again")
        })?;
    }
    Ok(())
}

/// Refuses to delete data that other apps use.
pub(super) fn refuse_users(name: &str, prepared: &Prepared) -> Result<(), Failure> {
    refuse(name, prepared.users.keys())
}

/// An app's stores outlive it, but can no longer be attached. Pasted URLs continue to work.
pub(super) fn removal(
    mut planned: Planned,
    app: &str,
    prepared: &Prepared,
    state: &State,
) -> Result<Planned, Failure> {
    let is_attached = |user: &&String| {
        let mut linked = state.apps.get(*user).into_iter().flat_map(|it| it.active_links());
        linked.any(|it| app_of_database(&it.owner) == app)
    };
    refuse(app, prepared.users.keys().filter(is_attached))?;
    if let Some((operation, users)) = planned.as_mut().zip(list(prepared.users.keys())) {
        let warning = format!("warning: the stores of {app} are still used by {users}");
        operation.steps.insert(0, StepRecord::new(warning, Work::Apply(Vec::new()), STEP_MS));
    }
    Ok(planned)
}

fn refuse<'a>(name: &str, users: impl Iterator<Item = &'a String>) -> Result<(), Failure> {
    let Some(users) = list(users) else { return Ok(()) };
    Err(Failure::new(Code::Precondition, format!("{name} is used by {users}"))
        .because("a section of rung.toml names its store, or a variable has its password")
        .next("first deploy without that section, unset the variable, or remove those apps"))
}

fn list<'a>(apps: impl Iterator<Item = &'a String>) -> Option<String> {
    Some(Vec::from_iter(apps.map(String::as_str)).join(", ")).filter(|it| !it.is_empty())
}
