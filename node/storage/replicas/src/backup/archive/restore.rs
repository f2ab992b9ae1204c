//! From an archive back into a database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use rung_api::{ArchiveContent, ArchiveMoment, ArchiveRange, RestoreDone, RestoreReport};
use rung_control_plane::state::MAX_SHARDS;
use rung_pages::archive::{ArchiveError, Catalog, Moment, Target, replay};
use rung_pages::{PagesError, Position};
use rung_proto::{Code, Failure};
use rung_sql::sharding::JoinError;
use tokio::task::spawn_blocking;

use super::shard_dir;
use crate::backup::local_shard;
use crate::backup::offsite::disk_failure;
use crate::backup::restore::image::{Check, Image, Mismatch};
use crate::backup::restore::{Destination, migration};
use crate::local::replicas::Storage;
use crate::supervisor::work::blocking;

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
) -> Result<RestoreReport, Failure> {
    local_shard(storage, database)?;
    let target = match at {
        ArchiveMoment::Latest => Target::Latest,
        ArchiveMoment::Time(at_ms) => Target::At(at_ms),
        ArchiveMoment::Position(sequence) => Target::Sequence(sequence),
    };
    let (destination, scratch) = (Destination::new(storage, database)?, storage.spool_dir().await?);
    let (work, shards) = (scratch.path().to_owned(), destination.shards());
    let Rebuilt { image, position, at_ms, skipped } =
        blocking(move || rebuild(&dir, &work, target, &shards)).await?;
    let moment = Moment(at_ms).to_string();
    tracing::info!(
        database,
        position = position.sequence,
        moment,
        "rebuilt a database from an archive"
    );
    let done = destination.install(image).await?;
    let done = RestoreDone { from_archive: Some((position.sequence, at_ms)), ..done };
    Ok(RestoreReport { done, skipped: Vec::from_iter(skipped), warnings: Vec::new() })
}

/// A checked image, with the position and time of its shard 0.
struct Rebuilt {
    image: Image,
    position: Position,
    at_ms: u64,
    skipped: Option<String>,
}

/// Replays all shards that existed at a point, or shortly before it if it is inside a migration.
fn rebuild(
    dir: &Path,
    work: &Path,
    target: Target,
    wanted: &BTreeSet<u32>,
) -> Result<Rebuilt, Failure> {
    let others: Vec<u32> = (1..MAX_SHARDS).filter(|it| shard_dir(dir, *it).is_dir()).collect();
    if !others.is_empty() && matches!(target, Target::Sequence(_)) {
        let what = "an archive of several shards cannot be restored by position";
        return Err(Failure::new(Code::Usage, what).next("specify a time"));
    }
    let mut shards = Shards { dir, work, others, replayed: BTreeMap::new() };
    if let Some(rebuilt) = shards.rebuild(target, wanted)? {
        return Ok(rebuilt);
    }
    let ends = Vec::from_iter(shards.replayed.values().map(|(_, at_ms)| *at_ms));
    let newest_ms = ends.iter().copied().max().unwrap_or(0);
    for at_ms in migration::earlier_times(newest_ms, ends) {
        shards.discard_after(at_ms).map_err(disk_failure)?;
        match shards.rebuild(Target::At(at_ms), wanted) {
            Ok(Some(it)) => return Ok(Rebuilt { skipped: Some(migration::skipped(at_ms)), ..it }),
            Ok(None) => {}
            // The archive begins later.
            Err(failure) if failure.code == Code::NotFound => break,
            Err(failure) => return Err(failure),
        }
    }
    Err(migration::unrestorable(newest_ms))
}

/// The shards of the archive in `dir`, which are replayed into `work`.
struct Shards<'a> {
    dir: &'a Path,
    work: &'a Path,
    others: Vec<u32>,
    /// The position and time of the last commit in each file.
    replayed: BTreeMap<u32, (Position, u64)>,
}

impl Shards<'_> {
    fn file(&self, shard: u32) -> PathBuf {
        self.work.join(format!("{shard}.db"))
    }

    /// Deletes the files that have later commits. The others are valid for that time too, even if
    /// their archives end before it.
    fn discard_after(&mut self, at_ms: u64) -> std::io::Result<()> {
        let later = Vec::from_iter(self.replayed.extract_if(.., |_, (_, last)| *last > at_ms));
        later.iter().try_for_each(|(shard, _)| std::fs::remove_file(self.file(*shard)))
    }

    /// Replays the shards that have no file. Returns `None` inside a migration.
    fn rebuild(
        &mut self,
        target: Target,
        wanted: &BTreeSet<u32>,
    ) -> Result<Option<Rebuilt>, Failure> {
        let first = self.replay(SHARD, &files(self.dir.to_owned()), target);
        let (position, at_ms) = first.map_err(|error| failure(self.dir, error))?;
        let mut missing = None;
        for shard in self.others.clone() {
            let dir = shard_dir(self.dir, shard);
            match self.replay(shard, &dir, target) {
                Ok(_) => {}
                // This is an error only if the shard had rows at that time.
                Err(error @ ArchiveError::NotThere(_)) => missing = Some(failure(&dir, error)),
                Err(error) => return Err(failure(&dir, error)),
            }
        }
        let files = self.replayed.keys().map(|shard| (*shard, self.file(*shard))).collect();
        match Image::assemble(files, wanted)? {
            Ok(image) => {
                image.check(Check::Structure)?;
                Ok(Some(Rebuilt { image, position, at_ms, skipped: None }))
            }
            Err(Mismatch::Migration) => Ok(None),
            Err(Mismatch::MissingRows) => Err(missing.unwrap_or_else(|| {
                Failure::new(Code::Precondition, "the shards are inconsistent at that time")
                    .because(JoinError::Moved)
                    .next("specify a time a few seconds earlier or later")
            })),
        }
    }

    fn replay(
        &mut self,
        shard: u32,
        dir: &Path,
        target: Target,
    ) -> Result<(Position, u64), ArchiveError> {
        if let Some(end) = self.replayed.get(&shard) {
            return Ok(*end);
        }
        let scratch = tempfile::tempdir_in(self.work).map_err(|source| ArchiveError::Io {
            what: "create a directory in",
            path: self.work.to_owned(),
            source,
        })?;
        let replayed = replay(dir, scratch.path(), target)?;
        for base in &replayed.passed_over {
            tracing::warn!(base = %base.display(), "a base backup in an archive is damaged");
        }
        let end = (replayed.store.position(), replayed.at_ms);
        replayed.store.into_file(&self.file(shard))?;
        self.replayed.insert(shard, end);
        Ok(end)
    }
}
