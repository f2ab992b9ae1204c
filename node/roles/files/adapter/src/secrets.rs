//! The secret keys of the buckets. Signatures cannot be checked against a verifier, so every node
//! fetches the keys from a voter, and caches them on disk to serve without one after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use rung_control_plane::State;
use rung_control_plane::queries::bindings::credential_name;
use rung_control_plane::queries::passwords;
use rung_host::Host;
use rung_proto::{Failure, Role, encoding};
use tokio::task::spawn_blocking;

const FILE: &str = "secrets/buckets";

/// By the names that [`names`] returns.
pub type Secrets = BTreeMap<String, String>;

/// The app's name and the ID of each key that its bucket accepts, beginning with the current one.
pub fn names(state: &State, app: &str) -> Vec<String> {
    let verifier = passwords::verifier(state, Role::Files, app).unwrap_or_default();
    passwords::ids(verifier).map(|id| format!("{app}{id}")).collect()
}

/// A missing or damaged file is fetched again.
pub async fn load(host: &Host) -> Secrets {
    let bytes = tokio::fs::read(host.data.join(FILE)).await.unwrap_or_default();
    encoding::decode(&bytes).unwrap_or_default()
}

/// Adds the keys with these names to `known`, and stores the result.
///
/// # Errors
/// When no voter responds.
pub async fn fetch(
    host: Arc<Host>,
    mut known: Secrets,
    names: Vec<String>,
) -> Result<Secrets, Failure> {
    for name in names {
        let secret = host.named_password(credential_name(Role::Files, &name)).await?;
        known.insert(name, secret);
    }
    let bytes = encoding::encode(&known);
    if let Ok(Err(failure)) = spawn_blocking(move || host.data.write_private(FILE, &bytes)).await {
        tracing::warn!(%failure, "the keys of the buckets could not be cached on disk");
    }
    Ok(known)
}
