//! The parts of app changes that need stored bundles or the cluster key.

use std::collections::BTreeMap;

use rung_control_plane::Command;
use rung_control_plane::plans::{Prepared, merge_env};
use rung_control_plane::queries::passwords::{current_ids, current_name, orphaned_roles};
use rung_control_plane::queries::{attachments, bindings};
use rung_control_plane::state::ReleaseRecord;
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::operation::NewOperation;
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::env_purpose;
use rung_proto::{Code, Digest, Failure, encoding};

use super::LeaderRequests;
use crate::cluster::access;
use crate::cluster::protocol::{EnvAnswer, EnvRequest};
use crate::machine::clock::now_ms;

impl LeaderRequests {
    pub(super) async fn prepare_deploy(
        &self,
        bundle: Digest,
        set: &Environment,
    ) -> Result<Prepared, Failure> {
        let (mut manifest, size) = self.bundles.manifest(bundle).await?;
        for layer in std::collections::BTreeSet::from_iter(manifest.image_layers()) {
            // Another app's layer would expose its files.
            if self.bundles.layer_owner(layer).await? != manifest.name {
                return Err(Failure::new(
                    Code::InvalidManifest,
                    "[image] names a layer of another app",
                )
                .next("remove the section, and deploy with `ctl deploy --image`"));
            }
        }
        attachments::resolve(&mut manifest, &self.control.state())?;
        let databases = self.linked_credentials(&manifest, false)?;
        let roles = bindings::requested_by(&manifest);
        let mut verifiers = self.verifiers(roles.map(|role| (role, manifest.name.as_str())))?;
        verifiers.extend(self.new_verifiers(&manifest.name, orphaned_roles)?);
        let mut variables = self.retained_variables(&manifest.name)?;
        variables.extend(set.clone());
        let env = match &mut manifest.project {
            Some(project) => self.seal_project(&manifest.name, project, set)?,
            None => self.seal_env(&manifest.name, &variables, &[])?,
        };
        let executions = self.executions(&manifest, set)?;
        let logins = self.deploy_logins(&manifest)?;
        let release = Some(ReleaseRecord::new(bundle, size, manifest, now_ms()));
        Ok(Prepared {
            release,
            env,
            verifiers,
            logins,
            databases,
            executions,
            ..Prepared::default()
        })
    }

    pub(super) fn prepare_restart(&self, app: &str) -> Result<Prepared, Failure> {
        let (_, variables) = self.variables(app, false)?;
        let sealed = match self.secrets().env.remove(app) {
            Some(record) => record.sealed,
            None => self.key()?.seal(&env_purpose(app), &encoding::encode(&variables)),
        };
        Ok(Prepared { env: Some((sealed, variables.into_keys().collect())), ..Prepared::default() })
    }

    /// The app's variables after a change, with their names, or `None` if it changes nothing.
    pub(super) fn seal_env(
        &self,
        app: &str,
        set: &Environment,
        unset: &[String],
    ) -> Result<Option<(Sealed, Vec<String>)>, Failure> {
        for (name, value) in set {
            rung_bundle::check_variable(name, value)
                .map_err(|why| Failure::new(Code::Usage, why))?;
        }
        let (_, old) = self.variables(app, false)?;
        let new = merge_env(old.clone(), set, unset)?;
        if new == old {
            return Ok(None);
        }
        let sealed = self.key()?.seal(&env_purpose(app), &encoding::encode(&new));
        Ok(Some((sealed, new.into_keys().collect())))
    }

    /// The lines of a plan that name the variables of a change. An operation's steps omit them,
    /// because every operator can read those.
    pub(super) fn variable_changes(
        &self,
        change: &rung_api::Change,
        new: &NewOperation,
    ) -> Result<Vec<String>, Failure> {
        let (set, unset) = match change {
            rung_api::Change::SetEnv { set, unset, .. } => (set, &unset[..]),
            rung_api::Change::DeployWithEnv { set, .. } => (set, &[][..]),
            _ => return Ok(Vec::new()),
        };
        let app = new.initial.iter().find_map(|command| match command {
            Command::SetEnv { app, .. } | Command::StageEnv { app, .. } => Some(app),
            _ => None,
        });
        let Some((_, old)) = app.map(|app| self.variables(app, false)).transpose()? else {
            return Ok(Vec::new());
        };
        let changed = set.iter().filter(|(name, value)| old.get(*name) != Some(value));
        let set =
            changed.map(|(name, _)| (if old.contains_key(name) { "replace" } else { "add" }, name));
        let removed =
            unset.iter().filter(|name| old.contains_key(*name)).map(|name| ("remove", name));
        Ok(set.chain(removed).map(|(verb, name)| format!("{verb} the variable {name}")).collect())
    }

    /// The current or staged variables of an app, and their version. Any voter can open them.
    pub(super) fn variables(&self, app: &str, staged: bool) -> Result<(u64, Environment), Failure> {
        let secrets = &self.control.published().secrets;
        let record = match staged {
            true => secrets.read().staged_env.get(app).and_then(|env| env.record.clone()),
            false => secrets.read().env.get(app).cloned(),
        };
        let Some(record) = record else { return Ok((0, BTreeMap::new())) };
        Ok((record.version, self.open_env(app, &record.sealed)?))
    }

    /// The generated variables that were kept with an app's data.
    fn retained_variables(&self, app: &str) -> Result<Environment, Failure> {
        let mut variables = Environment::new();
        for (name, sealed) in self.secrets().retained_env.remove(app).unwrap_or_default() {
            variables.extend(self.open_env(app, &sealed)?.remove_entry(&name));
        }
        Ok(variables)
    }

    pub(super) fn open_env(&self, app: &str, sealed: &Sealed) -> Result<Environment, Failure> {
        let unreadable = |error: &dyn std::fmt::Display| {
            Failure::new(Code::Internal, format!("the variables of {app} cannot be read"))
                .because(error)
        };
        let opened = self.key()?.open(&env_purpose(app), sealed);
        let opened = opened.map_err(|error| unreadable(&error))?;
        encoding::decode(&opened).map_err(|error| unreadable(&error))
    }

    /// The variables of an app and their version, for a node that runs it.
    ///
    /// # Errors
    /// When this node has no replica, or a stale one. The caller then asks another voter.
    pub fn env_answer(&self, request: &EnvRequest) -> Result<EnvAnswer, Failure> {
        if self.control.group().is_none() {
            return Err(Failure::new(Code::Precondition, "this node is not a control voter"));
        }
        let (app, state) = (&request.app, self.control.state());
        if let Some(index) = request.all_as_of {
            return self.known_secrets(app, index);
        }
        let record = state.apps.get(app);
        let record =
            record.ok_or_else(|| Failure::new(Code::NotFound, format!("there is no app {app}")))?;
        let wanted = if request.staged {
            record.staged_env.map(|it| it.version)
        } else {
            Some(record.env_version)
        };
        let (version, variables) = self.variables(app, request.staged)?;
        if Some(version) != wanted {
            return Err(Failure::new(Code::Precondition, "this voter has not caught up yet"));
        }
        let mut passwords = BTreeMap::new();
        for role in bindings::bound_roles(&state, app) {
            passwords
                .insert(role, access::password(&self.key()?, &current_name(&state, role, app)));
        }
        let (password_ids, logins) =
            (current_ids(&state, app), self.login_passwords(&state, record)?);
        Ok(EnvAnswer { version, variables, passwords, password_ids, logins })
    }
}
