//! Downloads a restore point, and replays it in a scratch server.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use rung_repository::Repository;

use super::base::Manifest;
use super::plan::{self, Piece, RestorePlan};
use super::{CONCURRENCY, OffsiteError, blocking, list_chains, timestamp};
use crate::Problem;
use crate::backup::moment::Recovery;
use crate::backup::replayed::Replayed;
use crate::server::account::{account, give};
use crate::server::home::{Home, make_for};
use crate::server::install::installed;
use crate::server::process::{command, run};
use crate::server::timelines::{PAGE, SEGMENT, places, segment_in_history};

pub(super) const MAX_METADATA_BYTES: u64 = 1 << 20;
/// The scratch server's own copy of the WAL, with PostgreSQL's default `max_wal_size`.
const MAX_REPLAYED_WAL_BYTES: u64 = 1 << 30;
/// Left free for the live databases on the same disk.
const RESERVED_BYTES: u64 = 256 << 20;

/// The restorable periods of a database's folder, the oldest first.
///
/// # Errors
/// When the folder cannot be listed.
pub fn restorable_ranges(
    folder: &Repository,
) -> BoxFuture<'_, Result<Vec<RangeInclusive<u64>>, OffsiteError>> {
    Box::pin(async move {
        let mut ranges = plan::ranges(&list_chains(folder).await?);
        ranges.extend(super::cut::ranges(folder).await?);
        ranges.sort_by_key(|range| *range.end());
        Ok(ranges)
    })
}

/// A base backup and its WAL in a scratch directory. Its methods block on file operations.
#[derive(Debug)]
pub struct DownloadedBackup {
    /// The point in time that it restores.
    pub point_ms: u64,
    scratch: Home,
    database: String,
    recovery: Recovery,
}

/// Downloads what a point in time needs. The caller removes `scratch` afterwards.
///
/// # Errors
/// When the backup does not cover that time or is damaged, or this machine cannot replay it.
pub fn download<'a>(
    folder: &'a Repository,
    at_ms: Option<u64>,
    scratch: &'a Home,
) -> BoxFuture<'a, Result<DownloadedBackup, OffsiteError>> {
    Box::pin(async move {
        let plan = plan::restore(&list_chains(folder).await?, at_ms)?;
        download_plan(folder, plan, 0, scratch).await
    })
}

pub(super) fn download_plan<'a>(
    folder: &'a Repository,
    plan: RestorePlan,
    max_prepared: u32,
    scratch: &'a Home,
) -> BoxFuture<'a, Result<DownloadedBackup, OffsiteError>> {
    Box::pin(async move {
        folder.get(&plan.end_object, 2 * SEGMENT).await?;
        let name = plan.chain.manifest(plan.base);
        let manifest = folder.get(&name, MAX_METADATA_BYTES).await?;
        let Manifest { database, major, bytes } =
            serde_json::from_slice(&manifest).map_err(|_| OffsiteError::Damaged(name))?;
        let wal_bytes = plan.end.position - plan.base.start;
        let parts =
            [plan.base_bytes, wal_bytes, wal_bytes.min(MAX_REPLAYED_WAL_BYTES), RESERVED_BYTES];
        let (home, needed) = (scratch.clone(), parts.into_iter().fold(bytes, u64::saturating_add));
        blocking(move || prepare(&home, major, needed)).await?;
        download_base(folder, &plan, scratch).await?;
        download_wal(folder, &plan, &scratch.path().join("wal")).await?;
        // The server flushes part of a record only up to a page boundary.
        let ends = plan.pieces.iter().map(|piece| piece.range.end);
        let min_position =
            ends.filter(|end| end % PAGE as u64 != 0).max().unwrap_or(plan.base.start);
        let time = |ms| timestamp(ms).strftime("%Y-%m-%d %H:%M:%S%.3f+00").to_string();
        let recovery = Recovery {
            log: scratch.path().to_owned(),
            timeline: Some(plan.end.timeline),
            until: plan.stop_ms.map(time),
            min_position: Some(min_position),
            max_prepared,
        };
        let point_ms = plan.stop_ms.unwrap_or(plan.end.ms);
        Ok(DownloadedBackup { point_ms, scratch: scratch.clone(), database, recovery })
    })
}

fn prepare(scratch: &Home, major: u32, needed: u64) -> Result<(), OffsiteError> {
    if !installed().iter().any(|version| version.major == major) {
        return Err(OffsiteError::Version(major));
    }
    scratch.prepare()?;
    let free = scratch.free_disk();
    if free < needed {
        return Err(OffsiteError::NoSpace { needed, free });
    }
    Ok(make_for(&scratch.path().join("wal"), account()?)?)
}

async fn download_base(
    folder: &Repository,
    plan: &RestorePlan,
    scratch: &Home,
) -> Result<(), OffsiteError> {
    // In a directory that other users cannot enter.
    let (name, path) = (plan.chain.archive(plan.base.id), scratch.link().join("base.tar.zst"));
    folder.get_file(&name, &path).await?;
    let home = scratch.clone();
    let (archive, mut extract) = blocking(move || {
        let (archive, account) = (File::open(&path)?, account()?);
        fs::remove_file(path)?;
        let mut extract = command(Path::new("tar"), account, home.path());
        // With -i, tar reads its input to the end.
        extract.args(["-xif", "-", "-C"]).arg(home.begin(account)?);
        Ok((archive, extract))
    })
    .await?;
    let (reader, writer) = io::pipe()?;
    extract.stdin(reader);
    let decode = blocking(move || match zstd::stream::copy_decode(archive, writer) {
        // The error of tar explains a broken pipe.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(OffsiteError::Damaged(name)),
        _ => Ok(()),
    });
    let (decoded, extracted) = tokio::join!(decode, run(extract));
    decoded?;
    Ok(extracted?)
}

/// Assembles the chunks into segment files as PostgreSQL names them.
async fn download_wal(
    folder: &Repository,
    plan: &RestorePlan,
    directory: &Path,
) -> Result<(), OffsiteError> {
    let (timeline, account) = (plan.end.timeline, blocking(|| Ok(account()?)).await?);
    let mut forks = Vec::new();
    if timeline > 1 {
        let history = folder.get(&plan.chain.history(timeline), MAX_METADATA_BYTES).await?;
        forks = places(&String::from_utf8_lossy(&history));
        let path = directory.join(format!("{timeline:08X}.history"));
        blocking(move || Ok(fs::write(&path, history).and_then(|()| give(&path, account))?))
            .await?;
    }
    let forks = &forks;
    let download = |piece: Piece| async move {
        let name = plan.chain.chunk(piece.chunk);
        let compressed = folder.get(&name, 2 * SEGMENT).await?;
        let path = directory.join(segment_in_history(timeline, forks, piece.range.start));
        blocking(move || {
            let bytes = decode(&piece, &compressed).ok_or(OffsiteError::Damaged(name))?;
            let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
            file.set_len(SEGMENT)?;
            file.write_all_at(&bytes, piece.range.start % SEGMENT)?;
            Ok(give(&path, account)?)
        })
        .await
    };
    stream::iter(plan.pieces.clone())
        .map(download)
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await
}

pub(super) fn decode(Piece { chunk, range }: &Piece, compressed: &[u8]) -> Option<Vec<u8>> {
    let length = (chunk.end.position - chunk.start) as usize;
    let mut bytes =
        zstd::bulk::decompress(compressed, length).ok().filter(|it| it.len() == length)?;
    bytes.truncate((range.end - chunk.start) as usize);
    bytes.drain(..(range.start - chunk.start) as usize);
    Some(bytes)
}

impl DownloadedBackup {
    /// Starts a scratch server at the restore point.
    ///
    /// # Errors
    /// When PostgreSQL cannot replay the backup.
    pub async fn replay(self) -> Result<Replayed, Problem> {
        let replayed = Replayed::start(&self.scratch, &self.database, &self.recovery).await?;
        let wal = self.scratch.path().join("wal");
        fs::remove_dir_all(&wal).map_err(|error| Problem::io(wal.display(), error))?;
        Ok(replayed)
    }
}
