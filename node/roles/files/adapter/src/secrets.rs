//! The secret keys of the buckets. Signatures cannot be checked against a verifier, so every node
//! fetches the keys from a voter, and caches them on disk to serve without one after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use rung_host::Host;
use rung_proto::{Failure, Role, encoding};
use tokio::task::spawn_blocking;

const FILE: &str = "secrets/buckets";

/// By app.
pub type Secrets = BTreeMap<String, String>;

/// A missing or damaged file is fetched again.
pub async fn load(host: &Host) -> Secrets {
    let bytes = tokio::fs::read(host.data.join(FILE)).await.unwrap_or_default();
    encoding::decode(&bytes).unwrap_or_default()
}

/// Adds the keys of `apps` to `known`, and stores the result.
///
/// # Errors
/// When no voter responds.
pub async fn fetch(
    host: Arc<Host>,
    mut known: Secrets,
    apps: Vec<String>,
) -> Result<Secrets, Failure> {
    for app in apps {
        let secret = host.password(Role::Files, &app).await?;
        known.insert(app, secret);
    }
    let bytes = encoding::encode(&known);
    if let Ok(Err(failure)) = spawn_blocking(move || host.data.write_private(FILE, &bytes)).await {
        tracing::warn!(%failure, "the keys of the buckets could not be cached on disk");
    }
    Ok(known)
}
