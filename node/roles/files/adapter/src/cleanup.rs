//! Deletes the blobs of buckets that were deleted, or whose group this node has left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rung_control_plane::State;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_host::machine::data_dir::disk_failure;
use rung_proto::{Failure, GroupId};
use rung_storage::blocking;
use serde::{Deserialize, Serialize};

use crate::{DIRECTORY, FilesRole};

const GROUPS_FILE: &str = "files/groups.json";
/// By `APP.IDENTITY`.
type Buckets = BTreeMap<String, KnownBucket>;

/// A bucket's group, and a version of the control state that has the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct KnownBucket {
    group: GroupId,
    generation: u64,
    index: u64,
}

impl KnownBucket {
    /// Whether a state without the bucket proves its deletion. An older state lacks it too, and so
    /// may one that was recovered from a minority.
    fn is_deleted(&self, app: &str, state: &State) -> bool {
        (state.generation == self.generation && state.index > self.index)
            || state.is_dropped(self.group, &StoreKind::Files.name_for(app))
    }
}

pub struct Outcome {
    /// The groups of recovered buckets that have no unreplicated writes on this node.
    pub without_tails: BTreeSet<GroupId>,
    /// Whether blobs of a former bucket may remain, so that another pass is needed.
    pub has_leftovers: bool,
}

pub async fn run(role: Arc<FilesRole>) -> Outcome {
    role.storage.replicas_loaded().await;
    let state = role.host.control.state();
    let has_leftovers = delete_unneeded(&role, &state).await.unwrap_or_else(|failure| {
        tracing::warn!(%failure, "the blobs of former buckets were not deleted");
        true
    });
    let mut without_tails = BTreeSet::new();
    for store in state.stores(StoreKind::Files) {
        if let Some(shard) = store.shards.get(&0).filter(|shard| !shard.retired.is_empty())
            && !role.storage.has_unreplicated_writes(&store.name, shard.group).await
        {
            without_tails.insert(shard.group);
        }
    }
    Outcome { without_tails, has_leftovers }
}

fn key(app: &str, identity: u64) -> String {
    format!("{app}.{identity}")
}

/// Retains the earlier index of each bucket, so that the file rarely changes.
fn current_buckets(state: &State, before: &Buckets) -> Buckets {
    let entry = |store: &DatabaseRecord| {
        let (key, group) = (key(store.owner(), store.created_ms), store.shards.get(&0)?.group);
        let earlier = before.get(&key).filter(|it| it.generation == state.generation);
        let index = earlier.map_or(state.index, |it| it.index);
        Some((key, KnownBucket { group, generation: state.generation, index }))
    };
    state.stores(StoreKind::Files).filter_map(entry).collect()
}

/// Returns whether the blobs of a bucket that the state lacks are still here.
async fn delete_unneeded(role: &FilesRole, state: &State) -> Result<bool, Failure> {
    let failed = |error| disk_failure("cleaning up", &role.host.data.join(DIRECTORY), &error);
    let data = Arc::clone(&role.host.data);
    let before: Buckets = blocking(move || data.read_json(GROUPS_FILE)).await?.unwrap_or_default();
    let mut buckets = current_buckets(state, &before);
    let (mut left, mut has_leftovers) = (Vec::new(), false);
    for (app, identity) in role.files.stored_buckets().await.map_err(failed)? {
        let key = key(&app, identity);
        match (buckets.get(&key), before.get(&key)) {
            (Some(bucket), _) if role.storage.replica(bucket.group).is_none() => left.push(app),
            (None, Some(bucket)) => {
                if bucket.is_deleted(&app, state) {
                    let Err(error) = role.files.delete_blobs(&app, identity).await else {
                        continue;
                    };
                    tracing::warn!(app, %error, "the blobs of a former bucket were not deleted");
                }
                buckets.insert(key, *bucket);
                has_leftovers = true;
            }
            _ => {}
        }
    }
    if buckets != before {
        let data = Arc::clone(&role.host.data);
        blocking(move || data.write_json(GROUPS_FILE, &buckets)).await?;
    }
    for app in left {
        if let Err(error) = role.files.release_blobs(&app).await {
            tracing::debug!(app, %error, "the blobs of a former replica are retained");
        }
    }
    Ok(has_leftovers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_state_of_the_same_generation_or_a_drop_proves_a_deletion() {
        let bucket = KnownBucket { group: GroupId(7), generation: 2, index: 50 };
        let state = |generation, index| State { generation, index, ..State::default() };
        let states = [state(2, 51), state(2, 49), state(1, 90), state(3, 90)];
        assert_eq!(states.map(|it| bucket.is_deleted("shop", &it)), [true, false, false, false]);
        let dropped = [(GroupId(7), "files/shop".to_owned())].into();
        assert!(bucket.is_deleted("shop", &State { dropped, ..state(3, 90) }));
    }
}
