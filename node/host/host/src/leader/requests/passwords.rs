//! Creates the verifiers of new passwords and lists known secrets. Both need the cluster key.

use std::collections::BTreeSet;

use rung_control_plane::State;
use rung_control_plane::plans::{Prepared, Verifiers};
use rung_control_plane::queries::bindings::{bound_roles, credential_name};
use rung_control_plane::queries::passwords;
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::secrets::env_purpose;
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
        let id = match state.format >= rung_control_plane::state::passwords::FORMAT {
            true => format!("#{:016x}", rand::random::<u64>()),
            false => String::new(),
        };
        let password = access::password(&self.key()?, &(credential_name(role, owner) + &id));
        let verifier =
            match passwords::verifier(state, role, owner).map(str::parse::<ScramVerifier>) {
                Some(Ok(old)) => old.successor(&password),
                _ => ScramVerifier::new(&password),
            };
        Ok(format!("{verifier}{id}"))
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
        let variables = values.into_iter().enumerate().map(|(at, it)| (at.to_string(), it));
        Ok(EnvAnswer { variables: variables.collect(), ..EnvAnswer::default() })
    }

    pub(super) fn prepare_rotation(&self, app: &str) -> Result<Prepared, Failure> {
        let (_, variables) = self.variables(app, false)?;
        let sealed = self.key()?.seal(&env_purpose(app), &encoding::encode(&variables));
        let env = Some((sealed, variables.into_keys().collect()));
        Ok(Prepared {
            env,
            verifiers: self.new_verifiers(app, bound_roles)?,
            ..Prepared::default()
        })
    }
}
