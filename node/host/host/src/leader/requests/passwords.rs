//! Creates the verifiers of new passwords and lists known secrets. Both need the cluster key.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{RoleAccess, RoleChange};
use rung_bundle::Manifest;
use rung_control_plane::State;
use rung_control_plane::plans::{Prepared, Verifiers};
use rung_control_plane::queries::bindings::{bound_roles, credential_name};
use rung_control_plane::queries::passwords;
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::logins::{LoginRecord, Logins};
use rung_control_plane::state::restore::Restore;
use rung_control_plane::state::secrets::env_purpose;
use rung_control_plane::state::{AppRecord, StoreKind};
use rung_proto::{Code, Failure, Role, encoding};
use rung_scram::ScramVerifier;

use super::LeaderRequests;
use crate::cluster::access;
use crate::cluster::protocol::EnvAnswer;

impl LeaderRequests {
    /// The verifiers of these roles and owners. A credential that exists keeps its password.
    pub(super) fn verifiers<'a>(
        &self,
        credentials: impl IntoIterator<Item = (Role, &'a str)>,
    ) -> Result<Verifiers, Failure> {
        let state = self.control.state();
        let verifier = |(role, owner)| match passwords::verifier(&state, role, owner) {
            Some(existing) => Ok((role, existing.to_owned())),
            None => Ok((role, self.new_verifier(&state, role, owner)?)),
        };
        credentials.into_iter().map(verifier).collect()
    }

    /// Verifiers of new passwords for the roles that `select` returns.
    pub(super) fn new_verifiers(
        &self,
        app: &str,
        select: fn(&State, &str) -> Vec<Role>,
    ) -> Result<Verifiers, Failure> {
        let state = self.control.state();
        let verifier = |role| Ok((role, self.new_verifier(&state, role, app)?));
        select(&state, app).into_iter().map(verifier).collect()
    }

    fn new_verifier(&self, state: &State, role: Role, owner: &str) -> Result<String, Failure> {
        self.successor(&credential_name(role, owner), passwords::verifier(state, role, owner))
    }

    fn successor(&self, credential: &str, old: Option<&str>) -> Result<String, Failure> {
        let id = format!("#{:016x}", rand::random::<u64>());
        let password = access::password(&self.key()?, &format!("{credential}{id}"));
        let verifier = match old.map(str::parse::<ScramVerifier>) {
            Some(Ok(old)) => old.successor(&password),
            _ => ScramVerifier::new(&password),
        };
        Ok(format!("{verifier}{id}"))
    }

    /// A further login of a database with a new password. An existing one keeps its access.
    fn new_login(&self, database: &str, name: &str, access: RoleAccess) -> Result<Logins, Failure> {
        let (state, credential) = (self.control.state(), passwords::login_name(database, name, ""));
        let old = state.login(database, name);
        let verifier = self.successor(&credential, old.map(|it| &*it.verifier))?;
        let access = old.map_or(access, |it| it.access);
        Ok([(name.to_owned(), LoginRecord { verifier, access })].into())
    }

    pub(super) fn prepare_role(
        &self,
        database: &str,
        name: &str,
        change: &RoleChange,
    ) -> Result<Prepared, Failure> {
        let access =
            if let RoleChange::Add { access, .. } = change { *access } else { RoleAccess::Granted };
        Ok(Prepared { logins: self.new_login(database, name, access)?, ..Prepared::default() })
    }

    /// The login of a release, if it has no password yet or only that of a removed app.
    pub(super) fn deploy_logins(&self, manifest: &Manifest) -> Result<Logins, Failure> {
        let (state, app) = (self.control.state(), &manifest.name);
        let is_orphaned = passwords::orphaned_roles(&state, app).contains(&Role::Db);
        let name =
            manifest.db_login.as_ref().filter(|it| is_orphaned || state.login(app, it).is_none());
        name.map_or(Ok(Logins::new()), |name| self.new_login(app, name, RoleAccess::Granted))
    }

    /// A new database gets the logins of its backup. An existing one keeps its own, so that a
    /// removed login returns only if the restored release needs it.
    pub(super) fn restored_logins(&self, restore: &Restore) -> Result<Logins, Failure> {
        let Some(store) = restore.stores.iter().find(|it| it.kind == StoreKind::Postgres) else {
            return Ok(Logins::new());
        };
        let state = self.control.state();
        let existing = state.database(&restore.name).filter(|it| it.kind == store.kind);
        let mut logins = existing.map(|it| it.postgres.logins.clone()).unwrap_or_default();
        let needed = restore.app.as_ref().and_then(|app| app.current_manifest()?.db_login.as_ref());
        for (name, login) in &store.postgres.logins {
            if !logins.contains_key(name) && (existing.is_none() || needed == Some(name)) {
                logins.extend(self.new_login(&restore.name, name, login.access)?);
            }
        }
        Ok(logins)
    }

    /// See [`EnvAnswer::logins`].
    pub(super) fn login_passwords(
        &self,
        state: &State,
        app: &AppRecord,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let logins = app.releases.values().filter_map(|it| it.manifest.db_login.as_ref());
        let names = logins.flat_map(|it| passwords::current_login_name(state, &app.name, it));
        names.map(|name| Ok((name.clone(), access::password(&self.key()?, &name)))).collect()
    }

    /// The valid passwords of an app, and all known values of its variables. The app may have been
    /// removed, as after a failed first deploy.
    pub(super) fn known_secrets(&self, app: &str, index: u64) -> Result<EnvAnswer, Failure> {
        let (state, secrets) = self.control.published().with_secrets();
        // A new voter has followed the state before its log has the secrets.
        let version = secrets.env.get(app).map_or(0, |record| record.version);
        if state.index < index || state.apps.get(app).is_some_and(|it| it.env_version != version) {
            return Err(Failure::new(Code::Precondition, "this voter has not caught up yet"));
        }
        let (key, mut values) = (self.key()?, BTreeSet::new());
        for sealed in secrets.known_env(app) {
            values.extend(
                self.open_encoded::<Environment>(&env_purpose(app), sealed)?
                    .into_iter()
                    .flat_map(super::projects::secrets_in),
            );
        }
        for role in Role::ALL {
            for id in passwords::verifier(&state, role, app).into_iter().flat_map(passwords::ids) {
                values.insert(access::password(&key, &(credential_name(role, app) + id)));
            }
        }
        for (name, login) in state.database(app).iter().flat_map(|it| &it.postgres.logins) {
            let names =
                passwords::ids(&login.verifier).map(|id| passwords::login_name(app, name, id));
            values.extend(names.map(|name| access::password(&key, &name)));
        }
        let variables = values.into_iter().enumerate().map(|(at, it)| (at.to_string(), it));
        Ok(EnvAnswer { variables: variables.collect(), ..EnvAnswer::default() })
    }

    pub(super) fn prepare_rotation(&self, app: &str) -> Result<Prepared, Failure> {
        let (_, variables) = self.variables(app, false)?;
        let sealed = self.key()?.seal(&env_purpose(app), &encoding::encode(&variables));
        let env = Some((sealed, variables.into_keys().collect()));
        let state = self.control.state();
        let login = state.apps.get(app).and_then(|it| it.current_manifest()?.db_login.as_ref());
        let logins =
            login.map(|name| self.new_login(app, name, RoleAccess::Granted)).transpose()?;
        Ok(Prepared {
            env,
            logins: logins.unwrap_or_default(),
            verifiers: self.new_verifiers(app, bound_roles)?,
            ..Prepared::default()
        })
    }
}
