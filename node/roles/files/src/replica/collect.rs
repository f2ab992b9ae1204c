//! Deletes blob files: garbage on a member, and everything on a node that has left the group.
//!
//! Both list the files first and read the metadata linearizably afterwards. A row is committed
//! before its file is written and ids are never reused, so a file without a row is garbage.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use rung_bucket::BucketError;
use rung_shard::{Shard, Token};

use crate::blob::format::BlobId;
use crate::blob::store::{FOLDERS, Listing};
use crate::meta::blobs::next_to_expire;
use crate::protocol::{DiskSpace, Mutation, Query, Request, Response, RowState, expect_response};
use crate::server;
use crate::state::BucketState;

const PAGE: usize = 1000;
/// How many unreferenced blobs a replica tracks, to delete their files without a search.
const MAX_EXPIRING: usize = 10_000;
/// Each file of garbage extends a sweep by this many files.
const FILES_PER_FIND: usize = 64;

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

/// Deletes the selected files, unless collection was suspended meanwhile. Returns those it deleted.
async fn delete(
    state: &BucketState,
    files: &[ListedFile],
    selected: impl IntoIterator<Item = bool>,
) -> Result<Vec<ListedFile>, BucketError> {
    let files: Vec<ListedFile> = files
        .iter()
        .zip(selected)
        .filter_map(|(file, selected)| selected.then_some(*file))
        .collect();
    if files.is_empty() || state.settings().hold {
        return Ok(Vec::new());
    }
    let deleted = state.with_store(|store| {
        files.into_iter().map(|file| store.delete(file).map(|()| file)).collect()
    });
    deleted.await.map_err(disk_error)
}

/// Deletes those of the files that have no row, and returns them.
async fn delete_garbage(
    state: &BucketState,
    shard: &Shard,
    files: &[ListedFile],
) -> Result<Vec<ListedFile>, BucketError> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let response = server::read(shard, rows_query(files), state.limits().request_timeout).await?;
    let rows = expect_response!(response, Response::Rows(rows, _) => rows)?;
    let is_current = state.is_current(shard);
    let is_garbage = Vec::from_iter(rows.iter().map(|row| is_current && *row == RowState::Absent));
    delete(state, files, is_garbage).await
}

/// Initializes the usage figures.
pub(super) async fn count_files(state: &BucketState) {
    for folder in 0..FOLDERS {
        // The next collection reports an unreadable directory.
        let _ = list(state, folder).await;
    }
    state.store.changed.notify_one();
}

/// The garbage collection of one replica. Its cost follows the garbage, not the bucket's size.
#[derive(Default)]
pub(super) struct Collector {
    /// Where the last sweep stopped.
    listing: Option<Listing>,
    /// The blobs that were next to expire at `position`.
    expiring: BTreeSet<BlobId>,
    position: Option<Token>,
    /// Deleted files that the status does not count yet.
    pub deleted: u64,
}

impl Collector {
    /// Deletes the files of expired blobs. If a collection is due or disk space is low, it also
    /// expires rows and sweeps, and returns true.
    pub async fn run(
        &mut self,
        state: &Arc<BucketState>,
        shard: &Shard,
        is_due: bool,
    ) -> Result<bool, BucketError> {
        let space = state.with_store(|store| store.prepare().and_then(|()| store.space()));
        let space = space.await.map_err(disk_error)?;
        if state.settings().hold || !state.is_current(shard) {
            return Ok(false);
        }
        self.delete_expired(state, shard).await?;
        if !is_due && space == DiskSpace::Enough {
            return Ok(false);
        }
        // A witness or learner with a small disk must not shorten the retention for the others.
        let space = if state.serves(state.me()) { space } else { DiskSpace::Enough };
        let is_primary = shard.state().borrow().is_primary();
        let mut more = space != DiskSpace::Enough || is_primary;
        while more {
            let response = state.mutate(Mutation::Expire(space)).await?;
            more = expect_response!(response, Response::Expired { more } => more)?;
            self.delete_expired(state, shard).await?;
        }
        self.sweep(state, shard).await.map(|()| true)
    }

    /// Checks the blobs that have stopped being next to expire.
    async fn delete_expired(
        &mut self,
        state: &BucketState,
        shard: &Shard,
    ) -> Result<(), BucketError> {
        let position = Some(shard.position());
        if position == self.position {
            return Ok(());
        }
        let expiring = server::read_local(shard, |db| next_to_expire(db, MAX_EXPIRING)).await?;
        let expiring = BTreeSet::from_iter(expiring);
        let gone = &self.expiring - &expiring;
        let files = state.with_store(|store| {
            let with_size = |id| Some((id, store.path(id).metadata().ok()?.len()));
            Ok(Vec::from_iter(gone.into_iter().filter_map(with_size)))
        });
        for files in files.await.map_err(disk_error)?.chunks(PAGE) {
            self.deleted += delete_garbage(state, shard, files).await?.len() as u64;
        }
        (self.expiring, self.position) = (expiring, position);
        Ok(())
    }

    /// Checks the next slice of the files, for the garbage that was not tracked.
    async fn sweep(&mut self, state: &BucketState, shard: &Shard) -> Result<(), BucketError> {
        // A random start, so that frequent restarts starve no subdirectory.
        let mut listing = self.listing.take().unwrap_or_else(|| Listing::new(rand::random()));
        let (mut budget, mut folders) = (state.limits().collect_files, 0);
        while budget > 0 && folders < FOLDERS {
            let max = budget.min(PAGE);
            let listed =
                state.with_store(move |store| Ok((store.list_more(&mut listing, max)?, listing)));
            let files;
            (files, listing) = listed.await.map_err(disk_error)?;
            let deleted = delete_garbage(state, shard, &files).await?;
            deleted.iter().for_each(|(_, size)| listing.seen.remove_file(*size));
            self.deleted += deleted.len() as u64;
            folders += u8::from(files.len() < max);
            budget = budget - files.len() + deleted.len() * FILES_PER_FIND;
        }
        self.listing = Some(listing);
        Ok(())
    }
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
            retained += files.len() - delete(state, files, redundant).await?.len();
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
