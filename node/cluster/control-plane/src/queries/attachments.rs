//! Attached stores and further databases: whether an app may use one, and with which credential.

use rung_api::{Operator, app_of_database};
use rung_bundle::Manifest;
use rung_bundle::manifest::LinkedStore;
use rung_proto::{Code, Failure};

use super::bindings::credential_name;
use super::passwords::{current_login_name, current_name};
use crate::state::{AppRecord, DatabaseRecord, State, StoreKind};

impl AppRecord {
    /// The linked stores of the releases that run, or are about to.
    pub fn active_links(&self) -> impl Iterator<Item = LinkedStore<'_>> {
        let is_active = |number: &u32| self.runs(*number) || Some(*number) > self.current;
        let releases = self.releases.iter().filter(move |(number, _)| is_active(number));
        releases.flat_map(|(_, release)| release.manifest.linked_stores())
    }
}

/// The store that another app shares with `app`.
///
/// # Errors
/// When it does not exist, or its owner does not list the app.
pub fn attached<'a>(
    app: &str,
    linked: &LinkedStore<'_>,
    state: &'a State,
) -> Result<&'a DatabaseRecord, Failure> {
    let (name, owner) =
        (credential_name(linked.role, &linked.owner), app_of_database(&linked.owner));
    let Some(store) = state.databases.get(&name).filter(|it| !it.password.is_orphaned) else {
        return Err(Failure::new(Code::NotFound, format!("{app} cannot attach {name}"))
            .because(format!("[{}] names it, but it or its app does not exist", linked.section))
            .next(format!("deploy or restore {owner} first")));
    };
    let manifest = state.apps.get(owner).and_then(AppRecord::manifest);
    if manifest.is_some_and(|it| !it.allows(app, linked)) {
        return Err(Failure::new(Code::Forbidden, format!("{app} may not attach {name}"))
            .because(format!("{owner} does not list it"))
            .next(format!("deploy {owner} with callers = [{app:?}] in that store's section")));
    }
    Ok(store)
}

/// The name from which the current password is derived. A build runs before its deploy has created
/// the login or the further database, and then gets `None`.
///
/// # Errors
/// See [`attached`]. A store that a restore is still filling is unavailable too.
pub fn credential(
    app: &str,
    linked: &LinkedStore<'_>,
    state: &State,
) -> Result<Option<String>, Failure> {
    if linked.is_attached() && state.is_incomplete_restore(attached(app, linked, state)?) {
        let what = format!("{app} waits for the restore of {}", linked.owner);
        return Err(Failure::new(Code::Precondition, what));
    }
    let exists = linked.is_attached() || state.database(&linked.owner).is_some();
    Ok(match &linked.link.login {
        Some(login) => current_login_name(state, &linked.owner, login).ok(),
        None => exists.then(|| current_name(state, linked.role, &linked.owner)),
    })
}

/// Checks the attachments of a new release, and records its logins on PostgreSQL.
///
/// # Errors
/// See [`attached`].
pub fn resolve(manifest: &mut Manifest, state: &State) -> Result<(), Failure> {
    let mut with_logins = Vec::new();
    for linked in manifest.linked_stores().filter(LinkedStore::is_attached) {
        let store = attached(&manifest.name, &linked, state)?;
        // A sharded database cannot have further logins.
        if store.kind == StoreKind::Postgres && store.postgres.citus.is_none() {
            with_logins.push(linked.section.to_owned());
        }
    }
    for (_, link) in manifest.stores.links.iter_mut().filter(|it| with_logins.contains(it.0)) {
        link.login.get_or_insert_with(|| manifest.name.clone());
    }
    Ok(())
}

/// Refuses a release that no longer lists an app which is attached to one of its stores.
pub(crate) fn check_callers(manifest: &Manifest, state: &State) -> Result<(), Failure> {
    for app in state.apps.values().filter(|it| it.name != manifest.name) {
        let mut own = app.active_links().filter(|it| app_of_database(&it.owner) == manifest.name);
        if let Some(linked) = own.find(|it| !manifest.allows(&app.name, it)) {
            let (caller, store) = (&app.name, credential_name(linked.role, &linked.owner));
            return Err(Failure::new(
                Code::Precondition,
                format!("{caller} is attached to {store}"),
            )
            .because("this release does not list it in `callers`")
            .next(format!("list it, or first deploy {caller} without [{}] of", linked.section)));
        }
    }
    Ok(())
}

/// Checks what `callers` does not decide: a database without an app, and the choice of a login.
///
/// # Errors
/// When the deployer's token does not cover that database.
pub fn authorize(deployer: &Operator, manifest: &Manifest, state: &State) -> Result<(), Failure> {
    let is_forbidden = |it: &LinkedStore<'_>| {
        let has_app =
            state.apps.get(app_of_database(&it.owner)).and_then(AppRecord::manifest).is_some();
        let is_chosen = it.link.login.as_ref().is_some_and(|login| *login != manifest.name);
        it.is_attached() && (is_chosen || !has_app) && !deployer.grant.covers_app(&it.owner)
    };
    let Some(linked) = manifest.linked_stores().find(is_forbidden) else { return Ok(()) };
    let (name, owner) = (&deployer.name, &linked.owner);
    Err(Failure::new(Code::Forbidden, format!("{name} may not attach {owner} in this way"))
        .because("only a token that covers it can choose `login`, or attach a store without an app")
        .next("remove `login`, or have an admin deploy the app"))
}
