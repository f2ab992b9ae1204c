//! From an archive back into a database.

use std::path::{Path, PathBuf};

use rung_control_plane::state::MAX_SHARDS;
use rung_pages::archive::{ArchiveError, Catalog, Moment, Restored, Target, replay};
use rung_pages::{PagesError, Position};
use rung_proto::api::{ArchiveContent, ArchiveMoment, ArchiveRange, RestoreDone};
use rung_proto::{Code, Failure};
use rung_sql::sharding::join_shards;
use tokio::task::spawn_blocking;

use super::shard_dir;
use crate::backup::{self, BACKUPS, write_backup};
use crate::replicas::Storage;
use crate::work::ScratchDir;

/// The first shard, which holds a whole database for as long as there are no more.
const SHARD: u32 = 0;

fn failure(dir: &Path, error: ArchiveError) -> Failure {
    let next = match &error {
        ArchiveError::Damaged { before: Some((_, sequence)), .. } => {
            format!("`--at position:{sequence}` restores the data before the damage")
        }
        ArchiveError::NotThere(_) | ArchiveError::Damaged { .. } => {
            format!("`ctl db archive ls {}` shows what can be restored", dir.display())
        }
        _ => "see `ctl explain archive-unusable`".to_owned(),
    };
    let code = match &error {
        ArchiveError::Damaged { .. } => Code::DataCorrupt,
        ArchiveError::NotThere(_) => Code::NotFound,
        ArchiveError::Pages(PagesError::DiskFull(_)) => Code::DiskFull,
        _ => Code::ArchiveUnusable,
    };
    Failure::new(code, "the archive cannot restore that point in time").because(error).next(next)
}

/// Where the files are: in the folder of the first shard, or right here.
fn files(dir: PathBuf) -> PathBuf {
    let shard = shard_dir(&dir, SHARD);
    if shard.is_dir() { shard } else { dir }
}

/// What can be restored from an archive.
///
/// # Errors
/// When the directory cannot be read.
pub async fn content(dir: PathBuf) -> Result<ArchiveContent, Failure> {
    let read = spawn_blocking(move || {
        let catalog = Catalog::read(&files(dir.clone())).map_err(|error| failure(&dir, error))?;
        let range = |range: rung_pages::archive::Range| ArchiveRange {
            from_ms: range.from_ms,
            from_position: range.from.sequence,
            to_ms: range.to_ms,
            to_position: range.to.sequence,
            bases: range.bases as u64,
            bytes: range.bytes,
        };
        let damaged = catalog.damaged.iter().map(|damage| {
            format!("{} at byte {}: {}", damage.path.display(), damage.offset, damage.what)
        });
        Ok(ArchiveContent {
            dir: dir.to_string_lossy().into_owned(),
            ranges: catalog.ranges().into_iter().map(range).collect(),
            damaged: damaged.collect(),
        })
    });
    read.await.map_err(|error| Failure::new(Code::Internal, error.to_string()))?
}

/// Puts what a database was at a moment in the place of what it holds.
///
/// # Errors
/// When the archive does not have that moment, or the database cannot be replaced.
pub async fn restore(
    storage: &Storage,
    database: &str,
    dir: PathBuf,
    at: ArchiveMoment,
) -> Result<RestoreDone, Failure> {
    let backups = storage.private_dir(BACKUPS).await?;
    let target = match at {
        ArchiveMoment::Latest => Target::Latest,
        ArchiveMoment::Time(at_ms) => Target::At(at_ms),
        ArchiveMoment::Position(sequence) => Target::Sequence(sequence),
    };
    let scratch = ScratchDir::new_in(backups).await.map_err(|error| unwritable(&error))?;
    let work = scratch.path().to_path_buf();
    let made = spawn_blocking(move || make(&dir, &work, target));
    let (path, position, at_ms) =
        made.await.map_err(|error| Failure::new(Code::Internal, error.to_string()))??;
    let moment = Moment(at_ms).to_string();
    tracing::info!(
        database,
        position = position.sequence,
        moment,
        "rebuilt a database from an archive"
    );
    let done = backup::restore(storage, database, path).await?;
    Ok(RestoreDone { from_archive: Some((position.sequence, at_ms)), ..done })
}

fn unwritable(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::DiskFailed, "the restored database cannot be written on this node")
        .because(error)
}

/// Makes the database of a moment, from the archives of all shards that there were. Gives its
/// file, and the place of the first shard.
fn make(dir: &Path, work: &Path, target: Target) -> Result<(PathBuf, Position, u64), Failure> {
    let (first, position, at_ms) = make_shard(&files(dir.to_owned()), work, target)
        .map_err(|error| error.unwrap_or_else(|error| failure(dir, error)))?;
    let mut read = vec![first.clone()];
    let others: Vec<PathBuf> =
        (1..MAX_SHARDS).map(|shard| shard_dir(dir, shard)).filter(|dir| dir.is_dir()).collect();
    if others.is_empty() {
        return Ok((first, position, at_ms));
    }
    if matches!(target, Target::Sequence(_)) {
        let what = "an archive of several shards cannot be restored by position";
        return Err(Failure::new(Code::Usage, what).next("specify a time"));
    }
    let mut missing = None;
    for (number, other) in others.iter().enumerate() {
        let work = work.join(format!("other-{number}"));
        std::fs::create_dir(&work).map_err(|error| unwritable(&error))?;
        match make_shard(other, &work, target) {
            Ok((path, ..)) => {
                // One that was given up before it had begun has nothing.
                if is_split(&path).map_err(|error| unwritable(&error))? {
                    read.push(path);
                }
            }
            // There was no such shard then, or no more. If there was, its rows will lack.
            Err(Err(error @ ArchiveError::NotThere(_))) => missing = Some(failure(other, error)),
            Err(error) => return Err(error.unwrap_or_else(|error| failure(other, error))),
        }
    }
    // Before the first split it was one file.
    if is_split(&first).map_err(|error| unwritable(&error))? {
        join_shards(&first, &read).map_err(|error| match missing {
            Some(missing) => missing,
            None => Failure::new(Code::Precondition, "the shards are inconsistent at that time")
                .because(error)
                .next("specify a time a few seconds earlier or later"),
        })?;
    }
    Ok((first, position, at_ms))
}

pub fn is_split(path: &Path) -> rusqlite::Result<bool> {
    let text = "SELECT count(*) FROM sqlite_schema WHERE name = '_rung_slots'";
    rusqlite::Connection::open(path)?.query_row(text, [], |row| row.get(0))
}

type Made = (PathBuf, Position, u64);

/// An error is one of the archive, or of what is made here.
fn make_shard(
    dir: &Path,
    work: &Path,
    target: Target,
) -> Result<Made, Result<Failure, ArchiveError>> {
    let made = replay(dir, work, target).map_err(Err)?;
    let path = work.join("moment.db");
    let position = extract(&made, &path).map_err(|error| Ok(unwritable(&error)))?;
    for base in &made.passed_over {
        tracing::warn!(base = %base.display(), "a base backup in an archive is damaged");
    }
    Ok((path, position, made.at_ms))
}

/// Writes what a store has as a file that stands by itself.
pub fn extract(made: &Restored, path: &Path) -> Result<Position, String> {
    let gate = made.store.gate();
    let reader = gate.connect().map_err(|error| error.to_string())?;
    let reading =
        gate.begin(&reader.connection, reader.ticket).map_err(|error| error.to_string())?;
    let written = write_backup(&reader.connection, path).map_err(|error| error.to_string());
    reading.end(&reader.connection).map_err(|error| error.to_string())?;
    written.map(|()| made.store.position())
}
