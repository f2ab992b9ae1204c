//! Point-in-time recovery from the archive of a PostgreSQL database.

use std::path::{Path, PathBuf};

use rung_api::{ArchiveContent, ArchiveMoment, ArchiveRange, RestoreReport};
use rung_postgres::{Moments, moments, replay_archive};
use rung_proto::{Code, Failure};
use tokio::task::spawn_blocking;

use crate::copies::backup::{local_replica, restored};
use crate::copies::restore::{Destination, unusable};
use crate::member::handle::Replicas;

/// The time ranges that can be restored from a directory, if it is an archive of PostgreSQL.
pub async fn content(dir: &Path) -> Option<Result<ArchiveContent, Failure>> {
    let path = dir.to_owned();
    let found = spawn_blocking(move || moments(&path)).await.ok()?;
    let found = match found {
        Ok(found) if found.is_empty() => return None,
        Ok(found) => found,
        Err(error) => {
            let what = format!("{} cannot be read", dir.display());
            return Some(Err(Failure::new(Code::ArchiveUnusable, what).because(error)));
        }
    };
    let range = |it: Moments| ArchiveRange {
        from_ms: it.from_ms,
        from_position: it.from,
        to_ms: it.to_ms,
        to_position: it.to,
        bases: it.bases,
        bytes: it.bytes,
    };
    let dir = dir.to_string_lossy().into_owned();
    let ranges = found.into_iter().map(range).collect();
    Some(Ok(ArchiveContent { dir, ranges, damaged: Vec::new() }))
}

/// Replaces the content of a database with its state at a point in time.
///
/// # Errors
/// When this node is not the primary, or the archive does not cover that time.
#[tracing::instrument(skip(replicas, dir, at))]
pub async fn restore(
    replicas: &Replicas,
    database: &str,
    dir: PathBuf,
    at: ArchiveMoment,
) -> Result<RestoreReport, Failure> {
    let replacement = rung_storage::Replacement::new(&replicas.storage, database)?;
    let destination = Destination::new(replicas, database, replacement)?;
    let at_ms = match at {
        ArchiveMoment::Latest => None,
        ArchiveMoment::Time(ms) => Some(ms),
        ArchiveMoment::Position(_) => {
            let what = "a PostgreSQL archive can only be restored by time";
            return Err(Failure::new(Code::Usage, what).next("`--at 2026-11-29T12:00:00Z`"));
        }
    };
    let scratch = replicas.scratch.allocate().await;
    let live = crate::copies::backup::local_primary(replicas, database)?.home;
    let (home, name) = (scratch.home.clone(), database.to_owned());
    let replay = async move {
        let next = format!("`ctl db archive ls {}` shows what can be restored", dir.display());
        let replayed = replay_archive(&live, &home, &name, (&dir, at_ms)).await;
        replayed.map_err(|problem| unusable(problem).next(next))
    };
    let skipped = destination.restore(replay).await?;
    tracing::warn!(role = "db", database, "restored a database from an archive");
    Ok(restored(&local_replica(replicas, database)?, skipped))
}
