//! Point-in-time recovery from the archive of a PostgreSQL database.

use std::path::{Path, PathBuf};

use rung_postgres::{Moments, moments, restore_moment};
use rung_proto::api::{ArchiveContent, ArchiveMoment, ArchiveRange, RestoreReport};
use rung_proto::{Code, Failure};
use tokio::task::spawn_blocking;

use crate::Replicas;
use crate::backup::{NOT_RESTORED, local_primary, restored, scratch_file};
use crate::thread::on_own_thread;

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
    let member = local_primary(replicas, database)?;
    let at_ms = match at {
        ArchiveMoment::Latest => None,
        ArchiveMoment::Time(ms) => Some(ms),
        ArchiveMoment::Position(_) => {
            let what = "a PostgreSQL archive can only be restored by time";
            return Err(Failure::new(Code::Usage, what).next("`--at 2026-11-29T12:00:00Z`"));
        }
    };
    let (host, database) = (replicas.host.clone(), database.to_owned());
    let scratch = replicas.scratch.allocate().await;
    on_own_thread(async move {
        let files = [scratch_file(&host, NOT_RESTORED)?, scratch_file(&host, NOT_RESTORED)?];
        let from = (dir.as_path(), at_ms);
        let result = restore_moment(&member.home, &scratch.home, &database, from, files).await;
        let skipped = result.map_err(|error| {
            Failure::new(Code::ArchiveUnusable, NOT_RESTORED)
                .because(error)
                .next(format!("`ctl db archive ls {}` shows what can be restored", dir.display()))
        })?;
        tracing::warn!(role = "db", database, "restored a database from an archive");
        Ok(restored(&member, skipped))
    })
    .await
}
