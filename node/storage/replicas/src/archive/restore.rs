//! From an archive back into a database.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rung_api::{ArchiveContent, ArchiveMoment, ArchiveRange, RestoreDone};
use rung_control_plane::state::MAX_SHARDS;
use rung_pages::archive::{ArchiveError, Catalog, Moment, Target, replay};
use rung_pages::{PagesError, Position};
use rung_proto::{Code, Failure};
use rung_sql::sharding::JoinError;
use tokio::task::spawn_blocking;

use super::shard_dir;
use crate::backup::local_shard;
use crate::replicas::Storage;
use crate::restore::Destination;
use crate::restore::image::{Check, Image};
use crate::work::blocking;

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
    local_shard(storage, database)?;
    let target = match at {
        ArchiveMoment::Latest => Target::Latest,
        ArchiveMoment::Time(at_ms) => Target::At(at_ms),
        ArchiveMoment::Position(sequence) => Target::Sequence(sequence),
    };
    let (destination, scratch) = (Destination::new(storage, database), storage.spool_dir().await?);
    let (work, shards) = (scratch.path().to_owned(), destination.shards());
    let (image, position, at_ms) = blocking(move || rebuild(&dir, &work, target, &shards)).await?;
    let moment = Moment(at_ms).to_string();
    tracing::info!(
        database,
        position = position.sequence,
        moment,
        "rebuilt a database from an archive"
    );
    let done = destination.install(image).await?;
    Ok(RestoreDone { from_archive: Some((position.sequence, at_ms)), ..done })
}

/// Replays all shards that existed at a point. Also returns the position and time of shard 0.
fn rebuild(
    dir: &Path,
    work: &Path,
    target: Target,
    wanted: &BTreeSet<u32>,
) -> Result<(Image, Position, u64), Failure> {
    let others: Vec<u32> = (1..MAX_SHARDS).filter(|it| shard_dir(dir, *it).is_dir()).collect();
    if !others.is_empty() && matches!(target, Target::Sequence(_)) {
        let what = "an archive of several shards cannot be restored by position";
        return Err(Failure::new(Code::Usage, what).next("specify a time"));
    }
    let file_of = |shard: u32| work.join(format!("{shard}.db"));
    let (position, at_ms) = replay_shard(&files(dir.to_owned()), target, &file_of(SHARD))
        .map_err(|error| failure(dir, error))?;
    let (mut replayed, mut missing) = (vec![(SHARD, file_of(SHARD))], None);
    for shard in others {
        let dir = shard_dir(dir, shard);
        match replay_shard(&dir, target, &file_of(shard)) {
            Ok(_) => replayed.push((shard, file_of(shard))),
            // This is an error only if the shard had rows at that time.
            Err(error @ ArchiveError::NotThere(_)) => missing = Some(failure(&dir, error)),
            Err(error) => return Err(failure(&dir, error)),
        }
    }
    let Some(image) = Image::assemble(replayed, wanted)? else {
        return Err(missing.unwrap_or_else(|| {
            Failure::new(Code::Precondition, "the shards are inconsistent at that time")
                .because(JoinError::Moved)
                .next("specify a time a few seconds earlier or later")
        }));
    };
    image.check(Check::Structure).map(|()| (image, position, at_ms))
}

fn replay_shard(
    dir: &Path,
    target: Target,
    output: &Path,
) -> Result<(Position, u64), ArchiveError> {
    let replayed = replay(dir, &output.with_extension("work"), target)?;
    for base in &replayed.passed_over {
        tracing::warn!(base = %base.display(), "a base backup in an archive is damaged");
    }
    let position = replayed.store.position();
    replayed.store.into_file(output)?;
    Ok((position, replayed.at_ms))
}
