//! Rebuilds a store from the target as one SQLite file, and restores databases and queues.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use rung_backup::{RestoredPoint, StoreRestore};
use rung_pages::archive::{Moment, Replay, Target};
use rung_proto::{Code, Failure};
use rung_repository::Repository;

use super::index::{self, Chain, StoreIndex, Unrestorable};
use super::points::Plan;
use super::space::{database_bytes, decompressed_bytes, require_space};
use super::{archive_failure, disk_failure, list_store};
use crate::backup::restore::image::{Check, Image, Mismatch};
use crate::backup::restore::{Destination, migration, rehearse};
use crate::local::replicas::Storage;
use crate::supervisor::work::{ScratchDir, blocking};

const PARALLEL_DOWNLOADS: usize = 8;
/// The part of a base that precedes its compressed pages.
const BASE_HEADER_BYTES: u64 = 104;

/// A store at one point in time, as a checked SQLite file. Dropping it deletes the file.
pub struct Rebuilt {
    pub path: PathBuf,
    pub point_ms: u64,
    /// Whether the requested point was inside a migration, so that this one is earlier.
    precedes_migration: bool,
    image: Image,
    dir: ScratchDir,
}

impl Rebuilt {
    /// A directory for further scratch files, which is deleted together with the file.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// The restorable periods of the store in `folder`, the oldest first.
///
/// # Errors
/// When the target cannot be listed.
pub async fn ranges(folder: &Repository) -> Result<Vec<RangeInclusive<u64>>, Failure> {
    Ok(list_store(folder).await?.ranges())
}

/// Downloads and replays the files that a point needs. See [`StoreRestore`] for `at`.
///
/// # Errors
/// When the point is not restorable, or one of its files is missing or damaged.
pub async fn rebuild(
    storage: &Storage,
    folder: &Repository,
    at: Option<u64>,
) -> Result<Rebuilt, Failure> {
    rebuild_shards(storage, folder, at, &BTreeSet::new(), Check::Full).await
}

/// Like [`rebuild`], but does not join the shards if they can be installed as `shards`.
async fn rebuild_shards(
    storage: &Storage,
    folder: &Repository,
    at: Option<u64>,
    shards: &BTreeSet<u32>,
    depth: Check,
) -> Result<Rebuilt, Failure> {
    let mut store = list_store(folder).await?;
    // A listing is not atomic, and the uploader may have added files during it.
    if matches!(store.plan(at), Err(Unrestorable::Missing)) {
        store = list_store(folder).await?;
    }
    let first = store.plan(at).map_err(|why| unrestorable(&store, at, why))?;
    let point_ms = first.point_ms;
    let (mut next, mut precedes_migration) = (Some(first), false);
    let mut fallbacks = store.fallbacks(point_ms);
    while let Some(plan) = next {
        let (dir, at_ms) = (storage.spool_dir().await?, plan.point_ms);
        match build(folder, &plan, dir.path(), shards.clone()).await? {
            Ok(image) => {
                let image = blocking(move || image.check(depth).map(|()| image)).await?;
                let path = image.first.clone();
                return Ok(Rebuilt { path, point_ms: at_ms, precedes_migration, image, dir });
            }
            Err(Mismatch::Migration) if !precedes_migration => {
                precedes_migration = true;
                let ends = plan.shards.iter().map(|(_, chain)| chain.end_ms);
                fallbacks = migration::earlier_times(at_ms, ends);
            }
            Err(_) => {}
        }
        next = fallbacks.iter().filter(|it| **it < at_ms).find_map(|it| store.plan(Some(*it)).ok());
    }
    if precedes_migration {
        return Err(migration::unrestorable(point_ms));
    }
    Err(Failure::new(Code::NotFound, format!("the backup cannot restore {}", Moment(point_ms)))
        .because("a shard that had rows at that time has no backup of it")
        .next("if shards were being split or merged, choose a time a few minutes earlier or later"))
}

fn unrestorable(store: &StoreIndex, at: Option<u64>, why: Unrestorable) -> Failure {
    let describe =
        |it: &RangeInclusive<u64>| format!("{} to {}", Moment(*it.start()), Moment(*it.end()));
    let ranges: Vec<String> = store.ranges().iter().map(describe).collect();
    let (code, why) = match why {
        Unrestorable::Missing => (Code::DataCorrupt, "files are missing from the target"),
        Unrestorable::Gap => (Code::NotFound, "the backup was interrupted at that time"),
        Unrestorable::TooEarly if ranges.is_empty() => (Code::NotFound, "nothing was uploaded yet"),
        Unrestorable::TooEarly => (Code::NotFound, "the backup begins later"),
    };
    let point = at.map_or_else(|| "its newest point".to_owned(), |at| Moment(at).to_string());
    let failure = Failure::new(code, format!("the backup cannot restore {point}"));
    if ranges.is_empty() {
        return failure.because(why).next("see `ctl backup status`");
    }
    failure
        .because(format!("{why}; restorable times: {}", ranges.join(", ")))
        .next("choose one of these times with --at")
}

async fn build(
    store: &Repository,
    plan: &Plan<'_>,
    dir: &Path,
    shards: BTreeSet<u32>,
) -> Result<Result<Image, Mismatch>, Failure> {
    let file_of = |shard: u32| dir.join(format!("{shard}.db"));
    let mut files = Vec::new();
    for (shard, chain) in &plan.shards {
        let folder = store.folder(&index::shard_folder(*shard));
        replay(&folder, chain, plan.point_ms, file_of(*shard)).await?;
        files.push((*shard, file_of(*shard)));
    }
    blocking(move || Image::assemble(files, &shards)).await
}

/// Writes one shard to `output`. Each downloaded file is deleted once it is applied.
async fn replay(
    folder: &Repository,
    chain: &Chain<'_>,
    point_ms: u64,
    output: PathBuf,
) -> Result<(), Failure> {
    let work = output.with_extension("work");
    let created = work.clone();
    blocking(move || std::fs::create_dir(created).map_err(disk_failure)).await?;
    let base = download(folder, chain.base.name.clone(), chain.base.bytes, &work).await?;
    let pages = work.join("pages");
    let mut replay = blocking(move || {
        require_space(&base, database_bytes(&base, BASE_HEADER_BYTES)?)?;
        let replay = Replay::from_base(&base, &pages).map_err(archive_failure)?;
        remove(&base).map(|()| Box::new(replay))
    })
    .await?;
    let files: Vec<_> = chain.entries.iter().map(|file| (file.name.clone(), file.bytes)).collect();
    let downloads = stream::iter(files).map(|(name, bytes)| download(folder, name, bytes, &work));
    let mut downloads = downloads.buffered(PARALLEL_DOWNLOADS);
    while let Some(compressed) = downloads.next().await {
        let compressed = compressed?;
        let is_done;
        (replay, is_done) = blocking(move || {
            let is_done = apply(&mut replay, &compressed, point_ms)?;
            Ok((replay, is_done))
        })
        .await?;
        if is_done {
            break;
        }
    }
    drop(downloads);
    blocking(move || {
        replay.finish().store.into_file(&output).map_err(|it| archive_failure(it.into()))?;
        std::fs::remove_dir_all(work.join("pages")).map_err(disk_failure)
    })
    .await
}

async fn download(
    folder: &Repository,
    name: String,
    bytes: u64,
    dir: &Path,
) -> Result<PathBuf, Failure> {
    let checked = dir.to_owned();
    blocking(move || require_space(&checked, bytes)).await?;
    let path = dir.join(name.rsplit('/').next().unwrap_or(&name));
    folder.get_file(&name, &path).await?;
    Ok(path)
}

/// Returns whether the point lies within the file.
fn apply(replay: &mut Replay, compressed: &Path, point_ms: u64) -> Result<bool, Failure> {
    // The decompressed file, and the pages that it changes.
    require_space(compressed, 2 * decompressed_bytes(compressed, 0)?)?;
    let path = compressed.with_extension("");
    let decompress = || zstd::stream::copy_decode(File::open(compressed)?, File::create(&path)?);
    decompress().map_err(disk_failure)?;
    let is_done = replay.apply_entries(&path, Target::At(point_ms)).map_err(archive_failure)?;
    remove(compressed)?;
    remove(&path).map(|()| is_done)
}

fn remove(path: &Path) -> Result<(), Failure> {
    std::fs::remove_file(path).map_err(disk_failure)
}

/// Restores stores that consist of their shards alone.
pub struct ShardRestore(pub Storage);

impl StoreRestore for ShardRestore {
    fn ranges(
        &self,
        folder: Repository,
    ) -> BoxFuture<'_, Result<Vec<RangeInclusive<u64>>, Failure>> {
        async move { ranges(&folder).await }.boxed()
    }

    fn verify(&self, folder: Repository, at: Option<u64>) -> BoxFuture<'_, Result<u64, Failure>> {
        async move {
            let rebuilt = rebuild(&self.0, &folder, at).await?;
            rehearse(rebuilt.image.clone()).await?;
            Ok(rebuilt.point_ms)
        }
        .boxed()
    }

    fn restore<'a>(
        &'a self,
        folder: Repository,
        at: Option<u64>,
        store: &'a str,
    ) -> BoxFuture<'a, Result<RestoredPoint, Failure>> {
        async move {
            let destination = Destination::for_step(&self.0, store)?;
            let shards = destination.shards();
            let rebuilt = rebuild_shards(&self.0, &folder, at, &shards, Check::Structure).await?;
            destination.install(rebuilt.image.clone()).await?;
            let at_ms = rebuilt.point_ms;
            let note = format!("skipped {}", migration::skipped(at_ms));
            Ok(RestoredPoint { at_ms, note: rebuilt.precedes_migration.then_some(note) })
        }
        .boxed()
    }
}
