//! Deletes the blobs of buckets that were deleted, or whose group this node has left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rung_control_plane::State;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_host::data_dir::disk_failure;
use rung_proto::{Failure, GroupId};
use rung_storage::blocking;

use crate::{DIRECTORY, FilesRole};

/// A group of each bucket, by `APP.IDENTITY`. A bucket is also absent from a control state that is
/// older than the bucket, so its blobs are deleted only if the state lists that group as dropped.
const GROUPS_FILE: &str = "files/groups.json";
type Groups = BTreeMap<String, GroupId>;

/// Returns the groups of recovered buckets that have no unreplicated writes on this node.
pub async fn run(role: Arc<FilesRole>) -> BTreeSet<GroupId> {
    let state = role.host.control.state();
    if let Err(failure) = delete_unneeded(&role, &state).await {
        tracing::warn!(%failure, "the blobs of former buckets were not deleted");
    }
    let mut without_tails = BTreeSet::new();
    for store in state.stores(StoreKind::Files) {
        if let Some(shard) = store.shards.get(&0).filter(|shard| !shard.retired.is_empty())
            && !role.storage.has_unreplicated_writes(&store.name, shard.group).await
        {
            without_tails.insert(shard.group);
        }
    }
    without_tails
}

async fn delete_unneeded(role: &FilesRole, state: &State) -> Result<(), Failure> {
    let failed = |error| disk_failure("cleaning up", &role.host.data.join(DIRECTORY), &error);
    let data = Arc::clone(&role.host.data);
    let before: Groups = blocking(move || data.read_json(GROUPS_FILE)).await?.unwrap_or_default();
    let key = |app: &str, identity: u64| format!("{app}.{identity}");
    let entry = |store: &DatabaseRecord| {
        Some((key(store.owner(), store.created_ms), store.shards.get(&0)?.group))
    };
    let mut groups: Groups = state.stores(StoreKind::Files).filter_map(entry).collect();
    let mut left = Vec::new();
    for (app, identity) in role.files.stored_buckets().await.map_err(failed)? {
        let key = key(&app, identity);
        match (groups.get(&key), before.get(&key)) {
            (Some(group), _) if role.storage.replica(*group).is_none() => left.push(app),
            (None, Some(group)) if state.is_dropped(*group, &StoreKind::Files.name_for(&app)) => {
                role.files.delete_blobs(&app, identity).await.map_err(failed)?;
            }
            (None, Some(group)) => drop(groups.insert(key, *group)),
            _ => {}
        }
    }
    if groups != before {
        let data = Arc::clone(&role.host.data);
        blocking(move || data.write_json(GROUPS_FILE, &groups)).await?;
    }
    for app in left {
        if let Err(error) = role.files.release_blobs(&app).await {
            tracing::debug!(app, %error, "the blobs of a former replica are retained");
        }
    }
    Ok(())
}
