//! The further logins of a database on PostgreSQL. Nodes check their passwords; the roles
//! themselves are in the database's servers.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{LoginLimits, RoleAccess};
use rung_bundle::Manifest;
use rung_proto::{Code, Failure, Role};
use serde::{Deserialize, Serialize};

use super::State;
use super::formats::not_yet;
use super::store_variables::DATABASE;

/// By name.
pub type Logins = BTreeMap<String, LoginRecord>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginRecord {
    /// See [`crate::queries::passwords`].
    pub verifier: String,
    /// What its role is created with, after a restore to a time before it existed.
    pub access: RoleAccess,
    #[serde(default, skip_serializing_if = "LoginLimits::is_empty")]
    pub limits: LoginLimits,
}

/// Refuses to import a dump with the restricted `roles` while the app connects as the owner.
///
/// # Errors
/// When a running release has no `[db] login`, or not all nodes could enforce one.
pub fn check_import(database: &str, roles: &str, state: &State) -> Result<(), Failure> {
    if state.format < Manifest::OWNER_LOGIN_FORMAT {
        return Err(not_yet("an import with row-level security", &[]));
    }
    let Some(app) = state.apps.get(database) else { return Ok(()) };
    let mut running = app.releases.iter().filter(|(number, _)| app.runs(**number));
    running.try_for_each(|(_, release)| check_login(&release.manifest, &app.env_names, roles))
}

/// Refuses a release that would connect as the owner without saying so. `env` has the names of
/// its variables from `ctl env`.
pub(crate) fn check_login<T>(
    manifest: &Manifest,
    env: &BTreeMap<String, T>,
    roles: &str,
) -> Result<(), Failure> {
    let uses_database = manifest.db.is_some() || DATABASE.own_variables(manifest, env).is_empty();
    if !uses_database || manifest.db_login.is_some() || manifest.db_login_is_owner {
        return Ok(());
    }
    let app = &manifest.name;
    Err(Failure::new(Code::Precondition, format!("{app} would bypass row-level security"))
        .because(format!("it connects as the owner, but the imported policies restrict {roles}"))
        .next(format!(
            "deploy it with `[db] login` set to its role (a role {app} becomes {app}_app), or to \
             \"{app}\" if it may see every row"
        )))
}

impl State {
    /// The further logins of a database with which apps connect. `None` if no app uses it.
    pub fn app_logins(&self, database: &str) -> Option<Vec<String>> {
        let own = self.apps.get(database).into_iter().flat_map(|app| app.releases.values());
        let own = own.map(|release| release.manifest.db_login.clone());
        let linked = self.apps.values().flat_map(|app| app.releases.values());
        let linked = linked.flat_map(|release| release.manifest.linked_stores());
        let linked = linked.filter(|it| it.role == Role::Db && it.owner == database);
        let all = BTreeSet::from_iter(own.chain(linked.map(|it| it.link.login.clone())));
        (!all.is_empty()).then(|| all.into_iter().flatten().collect())
    }

    pub fn login(&self, database: &str, name: &str) -> Option<&LoginRecord> {
        self.databases.get(database)?.postgres.logins.get(name)
    }
}
