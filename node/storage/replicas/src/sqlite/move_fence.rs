//! Removes the fence that a failed move to PostgreSQL has left in an embedded database.
//!
//! The rollback gives up on a database without a majority, and a recovery may choose a replica that
//! has the fence but not its removal. Each new primary therefore checks once.

// `SqlError` is large, and this is not a hot path.
#![allow(clippy::result_large_err)]

use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::State;
use rung_proto::OperationId;
use rung_shard::{Cancel, ReadLevel, Shard, ShardError, Turn};
use rung_sql::Executor;
use tokio::sync::watch;

use crate::local::lifecycle::RETRY_DELAY;
use crate::local::replicas::ReplicaRecord;
use crate::local::replicas::shard_of;

/// Identifies the fence of a blocking move, which has no operation and ends only when it is repeated.
pub const BLOCKING_FENCE: u64 = 1;
const TIMEOUT: Duration = Duration::from_secs(10);

pub async fn clear(shard: Shard, record: ReplicaRecord, mut state: watch::Receiver<Arc<State>>) {
    while let Err(error) = attempt(&shard, &record, &mut state).await {
        tracing::debug!(role = "db", ?shard, %error, "postponed the check for a move's fence");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn attempt(
    shard: &Shard,
    record: &ReplicaRecord,
    state: &mut watch::Receiver<Arc<State>>,
) -> Result<(), ShardError> {
    let (cancel, refused) = (Cancel::new(), |error| ShardError::Refused(Box::new(error)));
    let read = |executor: &mut Executor, _: &Turn| executor.moved_by();
    let (fence, _) = shard.read(ReadLevel::Linearizable, TIMEOUT, &cancel, read).await?;
    let Some(id) = fence.map_err(refused)?.filter(|it| *it != BLOCKING_FENCE) else {
        return Ok(());
    };
    // This node's state may predate the operation. A successful move replaces the group.
    let has_failed = |state: &Arc<State>| {
        state.operations.keys().any(|known| known.0 >= id)
            && !state.is_running(OperationId(id))
            && shard_of(record, state).is_some_and(|it| it.group == record.group)
    };
    if state.wait_for(has_failed).await.is_ok() {
        let remove = move |executor: &mut Executor| executor.set_moved(false, id);
        shard.alone(TIMEOUT, &cancel, remove).await?.0.map_err(refused)?;
    }
    Ok(())
}
