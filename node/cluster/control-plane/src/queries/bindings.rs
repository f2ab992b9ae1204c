//! The credentials that a release requests and that an app has.

use rung_api::Change;
use rung_bundle::Manifest;
use rung_proto::{Code, Failure, Role};

use crate::state::State;
use crate::state::rules::{Credential, rules};

/// The name from which the password of `owner` for a role is derived. The owner is an app, or a
/// database that belongs to no app. The ID of the password follows it; see [`super::passwords`].
pub fn credential_name(role: Role, owner: &str) -> String {
    match rules(role).credential {
        Some(Credential::Store(kind)) => kind.name_for(owner),
        Some(Credential::App) | None => format!("{role}/{owner}"),
    }
}

/// The roles for which a release needs credentials.
pub fn requested_by(manifest: &Manifest) -> impl Iterator<Item = Role> {
    Role::ALL.into_iter().filter(|role| rules(*role).credential.is_some() && manifest.uses(*role))
}

/// The role and owner of the credential that a change other than a deploy creates.
///
/// # Errors
/// When the owner's name is invalid.
pub fn created_by(change: &Change) -> Result<Option<(Role, &str)>, Failure> {
    match change {
        Change::CreateDatabase { name }
        | Change::CreateDatabaseOn { name, .. }
        | Change::CreatePostgresDatabase { name, .. } => {
            rung_bundle::check_name(name).map_err(|why| Failure::new(Code::Usage, why))?;
            Ok(Some((Role::Db, name)))
        }
        _ => Ok(None),
    }
}

/// The roles for which an app has credentials. A credential outlives the release that requested
/// it, so that a rollback finds it.
pub fn bound_roles(state: &State, app: &str) -> Vec<Role> {
    let is_bound = |role: &Role| crate::queries::passwords::verifier(state, *role, app).is_some();
    Role::ALL.into_iter().filter(is_bound).collect()
}
