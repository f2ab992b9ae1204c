//! Passwords that can be replaced.
//!
//! The verifier of a credential is a list, `VERIFIER#ID VERIFIER#ID`. Servers accept every entry,
//! and new processes get the password of the first. The ID is a random part of the name from which
//! the password is derived. Entries from before
//! [`crate::state::passwords::FORMAT`] have none.

use std::collections::BTreeMap;

use rung_proto::{Code, Failure, Role};

use crate::queries::bindings::{bound_roles, credential_name};
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::State;
use crate::state::bindings::ByRole;
use crate::state::passwords::PasswordChange;
pub use crate::state::rules::verifier;

/// The `#ID` of each accepted password, or an empty string, beginning with the current one.
pub fn ids(verifier: &str) -> impl Iterator<Item = &str> {
    verifier.split(' ').map(|entry| entry.find('#').map_or("", |at| &entry[at..]))
}

fn current_id<'a>(state: &'a State, role: Role, owner: &str) -> &'a str {
    verifier(state, role, owner).and_then(|it| ids(it).next()).unwrap_or_default()
}

/// The name from which the current password is derived.
pub fn current_name(state: &State, role: Role, owner: &str) -> String {
    credential_name(role, owner) + current_id(state, role, owner)
}

/// The name from which the password of a database's further login is derived.
pub fn login_name(database: &str, login: &str, id: &str) -> String {
    format!("login/{database}/{login}{id}")
}

/// The same for its current password.
///
/// # Errors
/// When there is no such login.
pub fn current_login_name(state: &State, database: &str, login: &str) -> Result<String, Failure> {
    let record = state.login(database, login).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("{database} has no login {login}"))
            .next(format!("`ctl db login add {database} {login}` creates it"))
    })?;
    Ok(login_name(database, login, ids(&record.verifier).next().unwrap_or_default()))
}

/// The verifiers of an app or a database, with those of its further databases and logins. Each is
/// under the name from which its password is derived, without the ID.
pub fn credentials<'a>(state: &'a State, owner: &'a str) -> BTreeMap<String, &'a str> {
    let own = Role::ALL.into_iter().filter_map(|role| Some((role, verifier(state, role, owner)?)));
    let mut all = BTreeMap::from_iter(own.map(|(role, it)| (credential_name(role, owner), it)));
    for store in state.app_stores(owner).chain(state.database(owner)) {
        let logins = store.postgres.logins.iter();
        all.extend(logins.map(|(name, it)| (login_name(&store.name, name, ""), &*it.verifier)));
        all.insert(store.name.clone(), &store.verifier);
    }
    all
}

/// The IDs of those current passwords of an app that have one.
pub fn current_ids(state: &State, app: &str) -> ByRole {
    let each = Role::ALL.into_iter().map(|role| (role, current_id(state, role, app).to_owned()));
    each.filter(|(_, id)| !id.is_empty()).collect()
}

/// The roles whose stores the first deploy of an app would inherit from a removed app.
pub fn orphaned_roles(state: &State, app: &str) -> Vec<Role> {
    if state.apps.get(app).is_some_and(|app| !app.releases.is_empty()) {
        return Vec::new();
    }
    let stores = state.databases.values().filter(|it| it.password.is_orphaned && it.owner() == app);
    stores.map(|store| store.kind.role()).collect()
}

/// A warning for each app whose rotation has not finished.
pub fn warnings(state: &State) -> impl Iterator<Item = String> {
    let is_rotating = |app: &&String| {
        let mut verifiers =
            bound_roles(state, app).into_iter().filter_map(|it| verifier(state, it, app));
        verifiers.any(|it| ids(it).count() > 1)
    };
    state.apps.keys().filter(is_rotating).map(|app| {
        format!("the old passwords of {app} are valid until `ctl app rotate {app}` has succeeded")
    })
}

pub(crate) fn applied(app: &str, state: &State, view: &View) -> Progress {
    reached(last_change(app, state).map_or(0, |change| change.index), state, view)
}

/// Whether every running node has applied the log up to `index`.
pub(crate) fn reached(index: u64, state: &State, view: &View) -> Progress {
    match state.nodes.values().find(|node| view.is_up(node.id) && view.applied(node.id) < index) {
        Some(node) => Progress::Waiting(format!("waiting for {}", node.name)),
        None => Progress::Reached,
    }
}

pub(crate) fn last_change(app: &str, state: &State) -> Option<PasswordChange> {
    state.apps.get(app)?.password_change
}
