//! The passwords of linked stores, and the apps that have a password in a variable.

use std::collections::BTreeMap;

use rung_api::{LoginLimits, RoleAccess, store_owner};
use rung_bundle::Manifest;
use rung_control_plane::plans::{DatabaseCredentials, Prepared};
use rung_control_plane::queries::bindings::credential_name;
use rung_control_plane::queries::passwords::{credentials, ids, login_name};
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::env_purpose;
use rung_proto::{Failure, encoding};

use super::LeaderRequests;
use crate::cluster::access;

type Users = BTreeMap<String, (Sealed, Vec<String>)>;

impl LeaderRequests {
    /// New passwords for the further databases of a release and its logins at attached ones. A
    /// rotation replaces those that exist, and a deploy creates the others.
    pub(super) fn linked_credentials(
        &self,
        manifest: &Manifest,
        is_rotation: bool,
    ) -> Result<BTreeMap<String, DatabaseCredentials>, Failure> {
        let (state, mut all) = (self.control.state(), BTreeMap::<_, DatabaseCredentials>::new());
        for linked in manifest.linked_stores() {
            let (name, store) = (&linked.owner, state.database(&linked.owner));
            match &linked.link.login {
                Some(login) if state.login(name, login).is_some() == is_rotation => {
                    let logins =
                        self.new_login(name, login, RoleAccess::ReadWrite, LoginLimits::default())?;
                    all.entry(name.clone()).or_default().logins.extend(logins);
                }
                None if !linked.is_attached()
                    && store.is_some_and(|it| !it.password.is_orphaned) == is_rotation =>
                {
                    let verifier = self.successor(name, store.map(|it| &*it.verifier))?;
                    all.entry(name.clone()).or_default().verifier = Some(verifier);
                }
                _ => {}
            }
        }
        Ok(all)
    }

    /// Finds the apps that use the stores of an app, other than that app itself.
    pub(super) fn prepare_app_removal(&self, app: &str) -> Result<Prepared, Failure> {
        let mut users = self.users_of(&credentials(&self.control.state(), app), None)?;
        users.remove(app);
        Ok(Prepared { users, ..Prepared::default() })
    }

    pub(super) fn prepare_database_removal(&self, name: &str) -> Result<Prepared, Failure> {
        let state = self.control.state();
        let mut all = credentials(&state, store_owner(name));
        all.retain(|it, _| it == name || it.starts_with(&login_name(name, "", "")));
        Ok(Prepared { users: self.users_of(&all, None)?, ..Prepared::default() })
    }

    /// The apps that are linked to one of these credentials, or have one of its valid passwords in
    /// a variable, and the app `also`. In their variables, the password of the given verifier
    /// replaces the others.
    pub(super) fn users_of(
        &self,
        verifiers: &BTreeMap<String, &str>,
        also: Option<&str>,
    ) -> Result<Users, Failure> {
        let (state, key, mut replacements) = (self.control.state(), self.key()?, Vec::new());
        let password = |name: &str, id: &str| access::password(&key, &format!("{name}{id}"));
        for (name, new) in verifiers {
            let owner = store_owner(
                name.strip_prefix("login/").and_then(|it| it.split('/').next()).unwrap_or(name),
            );
            let new = password(name, ids(new).next().unwrap_or_default());
            let old = credentials(&state, owner).get(name).copied().into_iter().flat_map(ids);
            replacements.extend(old.map(|id| (password(name, id), new.clone())));
        }
        let mut users = Users::new();
        for app in state.apps.values().filter(|it| !it.removing) {
            let is_linked = app.active_links().any(|it| {
                let login = it.link.login.as_ref().map(|login| login_name(&it.owner, login, ""));
                verifiers
                    .contains_key(&login.unwrap_or_else(|| credential_name(it.role, &it.owner)))
            });
            let (_, mut variables) = self.variables(&app.name, false)?;
            let mut has_password = false;
            for (old, new) in &replacements {
                // A variable of `ctl env` takes the place of one in `[env]`.
                let declared = app.current_manifest().into_iter().flat_map(|it| &it.env);
                for (name, value) in declared.filter(|(_, value)| value.contains(old)) {
                    variables.entry(name.clone()).or_insert_with(|| value.clone());
                }
                for value in variables.values_mut().filter(|value| value.contains(old)) {
                    (*value, has_password) = (value.replace(old, new), true);
                }
            }
            if is_linked || has_password || also == Some(&app.name) {
                let sealed = key.seal(&env_purpose(&app.name), &encoding::encode(&variables));
                users.insert(app.name.clone(), (sealed, variables.into_keys().collect()));
            }
        }
        Ok(users)
    }
}
