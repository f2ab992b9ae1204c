//! Backups of databases: a file of SQLite with everything that was acknowledged
//! before, and the way back.
//!
//! Databases are restored by `crate::backup::restore`. Other stores are replaced here, in one transaction.

pub mod ancestry;
pub mod archive;
pub mod offsite;
pub mod restore;
pub(crate) mod sharded;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use rung_api::BackupDone;
use rung_api::soft::CopyState;
use rung_control_plane::State;
use rung_control_plane::queries::databases::copies;
use rung_proto::{Code, Failure, GroupId, NodeId};
use rung_shard::{ReadLevel, Shard};
use rung_sql::sharding::{JoinError, join_shards};
use rung_system::durable;

use crate::local::replicas::Storage;
use crate::supervisor::work::{ScratchDir, blocking};

pub const BACKUPS: &str = "backups";
const MAX_RETRIES: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often the shards are read before a backup fails because they do not fit together.
const MAX_JOINS: u32 = 10;
/// Fewer than the exports that one node accepts at once.
const MAX_PARALLEL_COPIES: usize = 6;
const PATIENCE: Duration = Duration::from_secs(3600);

/// The first shard, which holds a whole database for as long as there are no more, and the
/// tables that are not spread.
const SHARD: u32 = 0;

/// Downloads the shards that this node has no replica of.
pub trait FetchShard: Sync {
    /// Runs [`export_shard`] on `node` and saves the file as `path`. Returns its position.
    fn fetch_shard(
        &self,
        node: NodeId,
        group: GroupId,
        path: PathBuf,
    ) -> BoxFuture<'_, Result<String, Failure>>;
}

fn group_of(database: &str, shard: u32, state: &State) -> Result<GroupId, Failure> {
    let record = state.databases.get(database).and_then(|record| record.shards.get(&shard));
    record.map(|shard| shard.group).ok_or_else(|| not_found(database))
}

pub(crate) fn not_found(database: &str) -> Failure {
    Failure::new(Code::NotFound, format!("there is no database {database}"))
        .next("`ctl db ls` lists them")
}

pub fn local_shard(storage: &Storage, database: &str) -> Result<Shard, Failure> {
    storage.host.control.state().database(database).ok_or_else(|| not_found(database))?;
    local_copy(storage, database, SHARD)
}

pub(crate) fn local_copy(storage: &Storage, database: &str, number: u32) -> Result<Shard, Failure> {
    let state = storage.host.control.state();
    let group = group_of(database, number, &state)?;
    if let Some(shard) = storage.replica(group).and_then(|copy| copy.shard) {
        return Ok(shard);
    }
    let holders = storage
        .host
        .soft
        .all()
        .into_values()
        .filter(|soft| soft.databases.iter().any(|copy| copy.group == group));
    let names: Vec<String> = holders.map(|soft| state.node_name(soft.node)).collect();
    let suffix = if number == SHARD { String::new() } else { format!("/{number}") };
    Err(Failure::new(
        Code::Precondition,
        format!("{} has no replica of {database}{suffix}", storage.host.name()),
    )
    .because(format!("the replicas are on {}", names.join(", ")))
    .next("run the command on one of these nodes, with its data directory"))
}

pub(crate) fn failed(what: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Precondition, what).because(why).next("see `ctl db show`, then try again")
}

/// Writes a backup of what is committed now, to `path` or into the node's own
/// directory of backups.
///
/// # Errors
/// When this node has no copy, no quorum confirms what is committed, or the file
/// cannot be written. A file that exists is never replaced.
pub async fn back_up(
    storage: &Storage,
    database: &str,
    path: Option<PathBuf>,
    fetch: &dyn FetchShard,
) -> Result<BackupDone, Failure> {
    let shard = local_shard(storage, database)?;
    let path = match path {
        Some(path) => path,
        None => {
            let dir = storage.private_dir(BACKUPS).await?;
            let position = shard.position();
            let now_ms = rung_host::machine::clock::now_ms();
            dir.join(format!("{database}-{}-{}-{now_ms}.db", position.epoch, position.sequence))
        }
    };
    if path.exists() {
        let what = format!("{} already exists", path.display());
        return Err(Failure::new(Code::AlreadyExists, what).next("specify another path with --to"));
    }
    let unfinished = path.with_extension("unfinished");
    let written = match shard_numbers(storage, database).len() {
        0 | 1 => copy_shard(storage, database, SHARD, &unfinished, fetch).await,
        _ => write_shards(storage, database, &unfinished, fetch).await,
    };
    let target = path.clone();
    let (token, bytes) = blocking(move || {
        let named = written.and_then(|token| {
            let named = durable::rename(&unfinished, &target).map(|()| token);
            named.map_err(|error| failed("the backup could not be moved to its final path", error))
        });
        let token = named.inspect_err(|_| drop(std::fs::remove_file(&unfinished)))?;
        Ok((token, std::fs::metadata(&target).map_or(0, |file| file.len())))
    })
    .await?;
    tracing::info!(database, path = %path.display(), bytes, position = %token, "wrote a backup");
    let path = path.to_string_lossy().into_owned();
    Ok(BackupDone { path, bytes, position: token })
}

/// Copies a shard from this node or from its primary. If that replica moves meanwhile, the copy
/// restarts from the new one.
async fn copy_shard(
    storage: &Storage,
    database: &str,
    number: u32,
    path: &Path,
    fetch: &dyn FetchShard,
) -> Result<String, Failure> {
    let group = group_of(database, number, &storage.host.control.state())?;
    let mut failure =
        failed("the backup was not written", format!("shard {number} has no primary"));
    let mut tried = None;
    for _ in 0..MAX_RETRIES {
        if let Some(node) = source(storage, database, number) {
            if tried.replace(node) == Some(node) {
                break;
            }
            // An earlier attempt may have left it behind.
            let _ = tokio::fs::remove_file(path).await;
            let copied = match node == storage.host.id {
                true => export_shard(storage, group, path).await,
                false => fetch.fetch_shard(node, group, path.to_owned()).await,
            };
            let Err(error) = copied else { return copied };
            failure = error;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(failure)
}

/// The node from which a shard is best copied.
fn source(storage: &Storage, database: &str, number: u32) -> Option<NodeId> {
    let (me, state, view) = (storage.host.id, storage.host.control.state(), storage.host.view());
    let shard = state.database(database)?.shards.get(&number)?;
    let serves = copies(shard, &state).contains(&me)
        && view.copy(me, shard.group).is_some_and(|it| it.state == CopyState::Serving);
    if serves {
        return Some(me);
    }
    view.primary(shard.group).map(|(node, _)| node)
}

/// Writes the committed contents of a local replica to a file, and returns their position.
///
/// # Errors
/// When this node has no replica, the shard has no quorum, or the file cannot be written.
pub async fn export_shard(
    storage: &Storage,
    group: GroupId,
    path: &Path,
) -> Result<String, Failure> {
    let shard = storage.replica(group).and_then(|it| it.shard).ok_or_else(|| {
        let why = format!("{} has no open replica of a shard", storage.host.name());
        failed("the backup was not written", why)
    })?;
    let token = shard.export(ReadLevel::Linearizable, PATIENCE, path).await;
    token.map(|it| it.to_string()).map_err(|error| failed("the backup was not written", error))
}

fn shard_numbers(storage: &Storage, database: &str) -> Vec<u32> {
    let state = storage.host.control.state();
    state.database(database).iter().flat_map(|record| record.shards.keys()).copied().collect()
}

/// Writes the rows of all shards as one database, each shard from its own snapshot but all at one
/// schema. Returns the position of the first one.
async fn write_shards(
    storage: &Storage,
    database: &str,
    path: &Path,
    fetch: &dyn FetchShard,
) -> Result<String, Failure> {
    let (mut attempts, mut is_reversed, mut parallel) = (0, false, 1);
    loop {
        let dir = path.parent().unwrap_or(Path::new("/")).to_owned();
        let scratch = ScratchDir::new_in(dir).await;
        let scratch = scratch.map_err(|error| failed("the backup was not written", error))?;
        let file_of = |number: u32| match number {
            SHARD => path.to_owned(),
            other => scratch.path().join(format!("{other}.db")),
        };
        let mut shards = shard_numbers(storage, database);
        if is_reversed {
            shards.reverse();
        }
        let (read, mut token) = (Vec::from_iter(shards.iter().copied().map(file_of)), None);
        for batch in shards.chunks(parallel) {
            let mut copies = Vec::new();
            for &number in batch {
                let file = file_of(number);
                copies.push(async move {
                    (number, copy_shard(storage, database, number, &file, fetch).await)
                });
            }
            for (number, position) in join_all(copies).await {
                token = token.or((number == SHARD).then_some(position?));
            }
        }
        let (token, first) = (token.ok_or_else(|| not_found(database))?, path.to_owned());
        let Err(error) = blocking(move || Ok(join_shards(&first, &read))).await? else {
            return Ok(token);
        };
        let next = match error {
            // Rows move to the newest shard, or away from one that is merged, so one of the two
            // directions misses none.
            JoinError::Moved => {
                (is_reversed, parallel) = (!is_reversed, 1);
                format!("try again when `ctl shard ls {database}` shows nothing to move")
            }
            // Simultaneous snapshots fit even between frequent migrations. New reference rows need
            // shard 0 to be read last, and deleted ones need it first.
            JoinError::Migrated => {
                (is_reversed, parallel) = (!is_reversed, MAX_PARALLEL_COPIES);
                format!("try again after it; `ctl shard ls {database}` shows a shard that is stuck")
            }
            JoinError::Sql(_) => return Err(failed("the backup was not written", error)),
        };
        attempts += 1;
        if attempts == MAX_JOINS {
            return Err(failed("the backup was not written", error).next(next));
        }
        tracing::info!(database, reason = %error, "retrying a backup");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
