//! `watermarks.json`, which records the time through which each store's backup is complete.
//!
//! An idle store uploads nothing, so its own files cannot show that it is current. One object for
//! the whole cluster costs far fewer requests than a heartbeat of each store.

use std::collections::BTreeMap;

use rung_control_plane::restore::PARTIAL_FORMAT;
use rung_proto::Failure;
use rung_repository::Repository;

use crate::{Backups, requests};

const NAME: &str = "watermarks.json";
const MAX_BYTES: u64 = 16 << 20;

/// Times by the store's folder.
pub(crate) type Watermarks = BTreeMap<String, u64>;

/// A missing or damaged object counts as empty.
pub(crate) async fn load(repository: &Repository) -> Result<Watermarks, Failure> {
    match repository.get(NAME, MAX_BYTES).await {
        Ok(json) => Ok(serde_json::from_slice(&json).unwrap_or_default()),
        Err(error) if error.is_damage() => Ok(Watermarks::new()),
        Err(error) => Err(error.into()),
    }
}

/// Uploads the times of the apps with several stores, if they differ from `uploaded`.
pub(crate) async fn upload(
    backups: &Backups,
    repository: &Repository,
    uploaded: &mut Watermarks,
) -> Result<(), Failure> {
    let (state, mut current) = (backups.host.control.state(), Watermarks::new());
    for app in requests::current(backups).apps.iter().filter(|app| app.stores.len() > 1) {
        for shards in app.stores.chunk_by(|a, b| a.store == b.store) {
            let Some(store) = state.databases.get(&shards[0].store) else { continue };
            let folder = store.backup_folder();
            // The reports of a node disappear when it fails.
            let reported = shards.iter().map(|it| it.complete_ms).min().flatten();
            current.extend(reported.max(uploaded.get(&folder).copied()).map(|ms| (folder, ms)));
        }
    }
    if state.format >= PARTIAL_FORMAT && current != *uploaded {
        repository.put(NAME, rung_host::role::json(&current)?).await?;
        *uploaded = current;
    }
    Ok(())
}
