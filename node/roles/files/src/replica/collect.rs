//! Deletes blob files: garbage on a member, and everything on a node that has left the group.
//!
//! Both list the files first and read the metadata linearizably afterwards. A row is committed
//! before its file is written and ids are never reused, so a file without a row is garbage.

use std::io;
use std::sync::Arc;

use rung_bucket::BucketError;
use rung_shard::Shard;

use crate::blob::format::BlobId;
use crate::blob::store::FOLDERS;
use crate::protocol::{DiskSpace, Mutation, Query, Request, Response, RowState, expect_response};
use crate::server;
use crate::state::BucketState;

const PAGE: usize = 1000;

type ListedFile = (BlobId, u64);

pub(super) fn disk_error(error: io::Error) -> BucketError {
    BucketError::Unavailable(format!("its directory cannot be accessed: {error}"))
}

async fn list(state: &BucketState, folder: u8) -> Result<Vec<ListedFile>, BucketError> {
    state.with_store(move |store| store.list(folder)).await.map_err(disk_error)
}

fn rows_query(files: &[ListedFile]) -> Query {
    Query::Rows(files.iter().map(|(id, _)| *id).collect())
}

/// Deletes the selected files, unless collection was suspended meanwhile. Returns their number.
async fn delete(
    state: &BucketState,
    files: &[ListedFile],
    selected: impl IntoIterator<Item = bool>,
) -> Result<u64, BucketError> {
    let files: Vec<ListedFile> = files
        .iter()
        .zip(selected)
        .filter_map(|(file, selected)| selected.then_some(*file))
        .collect();
    if files.is_empty() || state.settings().hold {
        return Ok(0);
    }
    let count = files.len() as u64;
    let deleted =
        state.with_store(|store| files.into_iter().try_for_each(|file| store.delete(file)));
    deleted.await.map(|()| count).map_err(disk_error)
}

/// Initializes the usage figures.
pub(super) async fn count_files(state: &BucketState) {
    for folder in 0..FOLDERS {
        // The next collection reports an unreadable directory.
        let _ = list(state, folder).await;
    }
    state.store.changed.notify_one();
}

/// Collects garbage if that is due or disk space is low. Returns the number of deleted files.
pub(super) async fn run(
    state: &Arc<BucketState>,
    shard: &Shard,
    is_due: bool,
) -> Result<Option<u64>, BucketError> {
    let space = state.with_store(|store| store.prepare().and_then(|()| store.space()));
    let space = space.await.map_err(disk_error)?;
    if (!is_due && space == DiskSpace::Enough) || state.settings().hold || !state.is_current(shard)
    {
        return Ok(None);
    }
    // A witness or learner with a small disk must not shorten the retention for the others.
    let space = if state.serves(state.me()) { space } else { DiskSpace::Enough };
    let is_primary = shard.state().borrow().is_primary();
    let mut more = space != DiskSpace::Enough || is_primary;
    while more {
        let response = state.mutate(Mutation::Expire(space)).await?;
        more = expect_response!(response, Response::Expired { more } => more)?;
    }
    let mut deleted = 0;
    for folder in 0..FOLDERS {
        for files in list(state, folder).await?.chunks(PAGE) {
            let response =
                server::read(shard, rows_query(files), state.limits().request_timeout).await?;
            let rows = expect_response!(response, Response::Rows(rows, _) => rows)?;
            if !state.is_current(shard) {
                return Ok(Some(deleted));
            }
            let is_garbage: Vec<bool> = rows.iter().map(|row| *row == RowState::Absent).collect();
            deleted += delete(state, files, is_garbage).await?;
        }
    }
    Ok(Some(deleted))
}

/// Deletes the files that the group no longer needs from this node. Returns whether none is left.
pub(crate) async fn release(state: &Arc<BucketState>) -> Result<bool, BucketError> {
    let Ok(_exclusive) = state.maintenance.try_lock() else { return Ok(false) };
    let mut retained = 0;
    for folder in 0..FOLDERS {
        for files in list(state, folder).await?.chunks(PAGE) {
            if state.settings().hold || state.shard().is_some() {
                return Ok(false);
            }
            let Some(redundant) = redundant(state, files).await? else { return Ok(false) };
            retained += files.len() as u64 - delete(state, files, redundant).await?;
        }
    }
    if retained > 0 {
        return Ok(false);
    }
    state.with_store(|store| store.remove_empty()).await.map_err(disk_error)?;
    Ok(true)
}

/// Which files are garbage or on every voter. Returns `None` if this node is a member.
async fn redundant(
    state: &Arc<BucketState>,
    files: &[ListedFile],
) -> Result<Option<Vec<bool>>, BucketError> {
    let response = state.query(rows_query(files)).await?;
    let (rows, members) =
        expect_response!(response, Response::Rows(rows, members) => (rows, members))?;
    if members.voters.is_empty() || members.all().any(|node| node == state.me()) {
        return Ok(None);
    }
    let mut replicated: Vec<bool> = rows.iter().map(|row| *row == RowState::Stored).collect();
    let request = Request::Holds(files.to_vec());
    for voter in members.voters {
        let response = state.send(voter, &request, state.limits().request_timeout).await?;
        let holds = expect_response!(response, Response::Holds(holds) => holds)?;
        replicated = replicated.into_iter().zip(holds).map(|(all, this)| all && this).collect();
    }
    let pairs = rows.into_iter().zip(replicated);
    Ok(Some(pairs.map(|(row, replicated)| replicated || row == RowState::Absent).collect()))
}
