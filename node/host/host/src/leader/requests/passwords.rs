//! Creates the verifiers of new passwords and lists known secrets. Both need the cluster key.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{LoginLimits, RoleAccess, RoleChange};
use rung_bundle::Manifest;
use rung_control_plane::State;
use rung_control_plane::plans::{Prepared, Verifiers};
use rung_control_plane::queries::bindings::{bound_roles, credential_name};
use rung_control_plane::queries::{attachments, passwords};
use rung_control_plane::state::AppRecord;
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::logins::{LoginRecord, Logins};
use rung_control_plane::state::restore::{BackedUpStore, Restore};
use rung_control_plane::state::secrets::env_purpose;
use rung_proto::{Code, Failure, Role};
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

    pub(super) fn successor(&self, credential: &str, old: Option<&str>) -> Result<String, Failure> {
        self.verifier_of(credential, old, None)
    }

    /// The verifier of an `earlier` password, or else of a new one.
    pub(super) fn verifier_of(
        &self,
        credential: &str,
        old: Option<&str>,
        earlier: Option<&String>,
    ) -> Result<String, Failure> {
        let (key, mut id) = (self.key()?, format!("#{:016x}", rand::random::<u64>()));
        id.extend(
            earlier.and_then(|it| access::suffix_for(&key, &format!("{credential}{id}"), it)),
        );
        let password = access::password(&key, &format!("{credential}{id}"));
        let verifier = match old.map(str::parse::<ScramVerifier>) {
            Some(Ok(old)) => old.successor(&password),
            _ => ScramVerifier::new(&password),
        };
        Ok(format!("{verifier}{id}"))
    }

    /// A further login of a database with a new password. An existing one keeps its settings.
    pub(super) fn new_login(
        &self,
        database: &str,
        name: &str,
        access: RoleAccess,
        limits: LoginLimits,
    ) -> Result<Logins, Failure> {
        let (state, credential) = (self.control.state(), passwords::login_name(database, name, ""));
        let old = state.login(database, name);
        let verifier = self.successor(&credential, old.map(|it| &*it.verifier))?;
        let (access, limits) = old.map_or((access, limits), |it| (it.access, it.limits));
        Ok([(name.to_owned(), LoginRecord { verifier, access, limits })].into())
    }

    pub(super) fn prepare_role(
        &self,
        database: &str,
        name: &str,
        change: &RoleChange,
    ) -> Result<Prepared, Failure> {
        let (access, limits) = match change {
            RoleChange::Add { access, limits, .. } => (*access, *limits),
            _ => Default::default(),
        };
        let mut prepared = Prepared {
            logins: self.new_login(database, name, access, limits)?,
            ..Prepared::default()
        };
        if matches!(change, RoleChange::Rotate | RoleChange::RemoveLogin) {
            prepared.users = self.users_of(&new_verifiers(database, &prepared), None)?;
        }
        Ok(prepared)
    }

    /// The login of a release, if it has no password yet or only that of a removed app.
    pub(super) fn deploy_logins(&self, manifest: &Manifest) -> Result<Logins, Failure> {
        let (state, app) = (self.control.state(), &manifest.name);
        let is_orphaned = passwords::orphaned_roles(&state, app).contains(&Role::Db);
        let name =
            manifest.db_login.as_ref().filter(|it| is_orphaned || state.login(app, it).is_none());
        name.map_or(Ok(Logins::new()), |name| {
            self.new_login(app, name, RoleAccess::Granted, LoginLimits::default())
        })
    }

    /// A new database gets the logins of its backup. An existing one keeps its own, so that a
    /// removed login returns only if the restored release needs it.
    pub(super) fn restored_logins(
        &self,
        restore: &Restore,
        store: &BackedUpStore,
        earlier: &Environment,
    ) -> Result<Logins, Failure> {
        let (state, database) = (self.control.state(), store.owner(&restore.name));
        let existing = state.database(&database).filter(|it| it.kind == store.kind);
        let mut logins = existing.map(|it| it.postgres.logins.clone()).unwrap_or_default();
        let needed = restore.app.as_ref().and_then(|app| app.current_manifest()?.db_login.as_ref());
        for (name, login) in &store.postgres.logins {
            if !logins.contains_key(name) && (existing.is_none() || needed == Some(name)) {
                let credential = passwords::login_name(&database, name, "");
                // The password of a login that was removed stays revoked.
                let earlier = earlier.get(&credential).filter(|_| existing.is_none());
                let verifier = self.verifier_of(&credential, None, earlier)?;
                logins.insert(name.clone(), LoginRecord { verifier, ..*login });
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
        let linked = app.releases.values().flat_map(|it| it.manifest.linked_stores());
        let names = names
            .chain(linked.filter_map(|it| attachments::credential(&app.name, &it, state).ok()?));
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
        let releases = state.apps.get(app).into_iter().flat_map(|it| it.releases.values());
        let owners = releases.flat_map(|it| it.manifest.linked_stores()).map(|it| it.owner);
        for owner in BTreeSet::from_iter(owners.chain([app.to_owned()])) {
            for (name, verifier) in passwords::credentials(&state, &owner) {
                values.extend(
                    passwords::ids(verifier)
                        .map(|id| access::password(&key, &format!("{name}{id}"))),
                );
            }
        }
        let variables = values.into_iter().enumerate().map(|(at, it)| (at.to_string(), it));
        Ok(EnvAnswer { variables: variables.collect(), ..EnvAnswer::default() })
    }

    pub(super) fn prepare_rotation(&self, app: &str) -> Result<Prepared, Failure> {
        let state = self.control.state();
        let manifest = state.apps.get(app).and_then(|it| it.current_manifest());
        let login = manifest.and_then(|it| it.db_login.as_ref());
        let logins = login
            .map(|name| self.new_login(app, name, RoleAccess::Granted, LoginLimits::default()));
        let mut prepared = Prepared {
            logins: logins.transpose()?.unwrap_or_default(),
            verifiers: self.new_verifiers(app, bound_roles)?,
            databases: manifest
                .map_or(Ok(BTreeMap::new()), |it| self.linked_credentials(it, true))?,
            ..Prepared::default()
        };
        prepared.users = self.users_of(&new_verifiers(app, &prepared), Some(app))?;
        prepared.env = prepared.users.remove(app);
        Ok(prepared)
    }
}

/// The verifiers that a change of `owner` has prepared, by credential name.
fn new_verifiers<'a>(owner: &str, prepared: &'a Prepared) -> BTreeMap<String, &'a str> {
    let own = prepared.verifiers.iter().map(|(role, it)| (credential_name(*role, owner), &**it));
    let mut all = BTreeMap::from_iter(own);
    let others =
        prepared.databases.iter().map(|(name, it)| (&**name, it.verifier.as_deref(), &it.logins));
    for (database, verifier, logins) in others.chain([(owner, None, &prepared.logins)]) {
        all.extend(verifier.map(|it| (database.to_owned(), it)));
        all.extend(
            logins
                .iter()
                .map(|(name, it)| (passwords::login_name(database, name, ""), &*it.verifier)),
        );
    }
    all
}
