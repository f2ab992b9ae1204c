//! Continuous off-site backups of a database, and point-in-time recovery from them.
//!
//! The primary's node reads WAL from the server's own files, up to a position that a quorum has
//! confirmed, so there is no spool. `docs/design/backups.md` describes the design.

mod base;
mod cut;
mod layout;
mod plan;
mod records;
mod restore;
mod retention;
mod source;
mod upload;

use std::io;
use std::ops::RangeInclusive;

use rung_repository::{Repository, RepositoryError};
use tokio::task::{JoinError, spawn_blocking};

pub use cut::{
    Cut, PositionProbe, SHARD_RETENTION_MARGIN_MS, ShardPoint, expire_cuts, shard_folder,
};
pub use restore::{DownloadedBackup, download, restorable_ranges};
pub use upload::{UploadOptions, UploadStatus, upload};

use crate::Problem;

/// The zstd level of base backups and WAL.
const COMPRESSION: i32 = 3;
/// Small objects are downloaded or deleted this many at a time.
const CONCURRENCY: usize = 8;

/// Why a backup cannot be uploaded or restored.
#[derive(Debug, thiserror::Error)]
pub enum OffsiteError {
    #[error(transparent)]
    Target(#[from] RepositoryError),
    #[error(transparent)]
    Server(#[from] Problem),
    #[error("a local file cannot be used: {0}")]
    File(#[from] io::Error),
    #[error("a task failed: {0}")]
    Task(#[from] JoinError),
    #[error("no majority of the replicas confirms the primary's WAL")]
    NoQuorum,
    #[error("the server removed WAL before it was uploaded, so a new base backup is needed")]
    WalRemoved,
    #[error("the primary's WAL is damaged, so a new base backup is needed; check its disk")]
    WalDamaged,
    #[error("the backup does not cover that time; {}", describe(.0))]
    NotCovered(Vec<RangeInclusive<u64>>),
    #[error("the backup is incomplete: {0} is missing")]
    Missing(String),
    #[error("the backup is damaged: {0} cannot be decoded")]
    Damaged(String),
    #[error("the backup needs PostgreSQL {0}, which is not installed on this machine")]
    Version(u32),
    #[error("replaying the backup needs {} MB of disk space, and {} MB are free", .needed >> 20, .free >> 20)]
    NoSpace { needed: u64, free: u64 },
}

fn timestamp(ms: u64) -> jiff::Timestamp {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX)
}

fn describe(ranges: &[RangeInclusive<u64>]) -> String {
    let range = |it: &RangeInclusive<u64>| {
        format!("{} to {}", timestamp(*it.start()), timestamp(*it.end()))
    };
    match ranges {
        [] => "it has no restore point".to_owned(),
        _ => format!("it covers {}", ranges.iter().map(range).collect::<Vec<_>>().join(", ")),
    }
}

/// The chains of a database's folder, the oldest first.
async fn list_chains(folder: &Repository) -> Result<Vec<layout::Chain>, OffsiteError> {
    let entries = folder.list("").await?;
    blocking(move || Ok(layout::chains(entries.iter().map(|it| (it.name.as_str(), it.size))))).await
}

/// For the fuzzer: any listing yields an error, or a plan whose WAL has no gap.
#[doc(hidden)]
pub fn fuzz_backup_listing(names: &str) {
    records::fuzz(names.as_bytes());
    let _ = (cut::time(names), serde_json::from_str::<Cut>(names));
    let chains = layout::chains(names.lines().map(|name| (name, 1)));
    let times = plan::ranges(&chains).into_iter().map(|range| Some(*range.start()));
    for plan in times.chain([None]).filter_map(|at_ms| plan::restore(&chains, at_ms).ok()) {
        let end = plan.pieces.iter().fold(plan.base.start, |position, piece| {
            assert_eq!(piece.range.start, position);
            assert!(piece.chunk.start <= position && piece.range.end <= piece.chunk.end.position);
            piece.range.end
        });
        assert_eq!(end, plan.end.position);
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OffsiteError> + Send + 'static,
) -> Result<T, OffsiteError> {
    spawn_blocking(work).await?
}
