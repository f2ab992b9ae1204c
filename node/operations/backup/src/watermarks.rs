//! `watermarks.json`, which records the time through which each store's backup is complete.
//!
//! An idle store uploads nothing, so its own files cannot show that it is current. One object for
//! the whole cluster costs far fewer requests than a heartbeat of each store.

use std::collections::BTreeMap;

use rung_proto::Failure;
use rung_repository::Repository;
use serde::{Deserialize, Serialize};

use crate::{Backups, requests};

const NAME: &str = "watermarks.json";
const MAX_BYTES: u64 = 16 << 20;

/// By the store's folder.
pub(crate) type Watermarks = BTreeMap<String, Watermark>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Watermark {
    /// The store's last uploaded restore point. A backup that ends earlier has lost objects.
    pub point_ms: u64,
    /// That point has everything that was acknowledged before this time.
    pub complete_ms: u64,
}

/// A missing or damaged object counts as empty.
pub(crate) async fn load(repository: &Repository) -> Result<Watermarks, Failure> {
    match repository.get(NAME, MAX_BYTES).await {
        Ok(json) => Ok(serde_json::from_slice(&json).unwrap_or_default()),
        Err(error) if error.is_damage() => Ok(Watermarks::new()),
        Err(error) => Err(error.into()),
    }
}

/// Uploads the watermarks of all stores, if they differ from `uploaded`.
pub(crate) async fn upload(
    backups: &Backups,
    repository: &Repository,
    uploaded: &mut Watermarks,
) -> Result<(), Failure> {
    let (state, mut current) = (backups.host.control.state(), Watermarks::new());
    for app in requests::current(backups).apps {
        for shards in app.stores.chunk_by(|a, b| a.store == b.store) {
            let Some(folder) = state.backup_folder(&shards[0].store) else { continue };
            let point_ms = shards.iter().map(|it| it.point_ms).min().flatten();
            let complete_ms = match app.stores.len() {
                // No other store has to match it, so it causes no uploads while it is idle.
                1 => point_ms,
                _ => shards.iter().map(|it| it.complete_ms).min().flatten(),
            };
            let reported = point_ms
                .zip(complete_ms)
                .map(|(point_ms, complete_ms)| Watermark { point_ms, complete_ms });
            // The reports of a node disappear when it fails.
            current.extend(reported.max(uploaded.get(&folder).copied()).map(|it| (folder, it)));
        }
    }
    if current != *uploaded {
        repository.put(NAME, rung_host::handle::role::json(&current)?).await?;
        *uploaded = current;
    }
    Ok(())
}
