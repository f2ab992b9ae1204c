//! The snapshots of a volume in the backup target, their retention, and restores from them.
//!
//! Each generation has its own objects, so a fenced node that still uploads cannot harm its
//! successor's backup, and a later generation always takes precedence.

use std::collections::{BTreeSet, HashSet};
use std::ops::RangeInclusive;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use rung_backup::{RestoredPoint, StoreRestore};
use rung_control_plane::queries::volumes::restore_target;
use rung_control_plane::state::words::utc;
use rung_proto::{Code, Digest, Failure};
use rung_repository::Repository;
use rung_web::volume::{CHUNK_BYTES, Index, digest};
use tokio::task::spawn_blocking;

use super::Volumes;

/// Requests to the target in flight.
const CONCURRENCY: usize = 8;

/// The order is that of precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Snapshot {
    pub generation: u64,
    pub at_ms: u64,
}

/// Names the chunks of a snapshot. Object names are not encrypted, and a plain hash would let the
/// target's owner test guesses of a file's content.
#[derive(Clone, Copy)]
pub(super) struct Names {
    pub generation: u64,
    pub salt: [u8; 32],
}

impl Names {
    pub fn of(self, chunk: Digest) -> String {
        let hash = digest(&[self.salt, chunk.0].concat()).to_string();
        format!("chunks/{}/{}/{hash}", self.generation, &hash[..2])
    }
}

impl Snapshot {
    pub fn name(self) -> String {
        format!("snapshots/{}-{}", self.generation, self.at_ms)
    }

    pub async fn list(folder: &Repository) -> Result<BTreeSet<Self>, Failure> {
        let parse = |name: &str| {
            let (generation, at_ms) = name.strip_prefix("snapshots/")?.split_once('-')?;
            Some(Self { generation: generation.parse().ok()?, at_ms: at_ms.parse().ok()? })
        };
        Ok(folder.list("snapshots/").await?.iter().filter_map(|it| parse(&it.name)).collect())
    }

    fn in_effect(all: &BTreeSet<Self>, at_ms: u64) -> Option<Self> {
        all.iter().rfind(|it| it.at_ms <= at_ms).copied()
    }

    async fn select(folder: &Repository, at_ms: Option<u64>) -> Result<Self, Failure> {
        Self::in_effect(&Self::list(folder).await?, at_ms.unwrap_or(u64::MAX)).ok_or_else(|| {
            let when = at_ms.map_or("yet".to_owned(), |ms| format!("before {}", utc(ms)));
            Failure::new(Code::NotFound, format!("the volume has no backup {when}"))
        })
    }

    pub async fn load(self, folder: &Repository) -> Result<(Names, Index), Failure> {
        let bytes = get(folder, &self.name(), Index::MAX_BYTES).await?;
        let (salt, index) = bytes.split_first_chunk().ok_or_else(|| damaged(self.name()))?;
        let index = rung_sched::blocking(|| Index::decode(index)).map_err(damaged)?;
        Ok((Names { generation: self.generation, salt: *salt }, index))
    }
}

fn damaged(cause: impl std::fmt::Display) -> Failure {
    let failure = Failure::new(Code::ArchiveUnusable, "the volume's backup is damaged");
    failure.because(cause).next("restore another point in time with --at")
}

fn internal(cause: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, "compression failed").because(cause)
}

pub(super) async fn put(folder: &Repository, name: &str, bytes: Vec<u8>) -> Result<(), Failure> {
    let compressed = spawn_blocking(move || zstd::bulk::compress(&bytes, 1)).await;
    Ok(folder.put(name, compressed.map_err(internal)?.map_err(internal)?.into()).await?)
}

async fn get(folder: &Repository, name: &str, max_bytes: u64) -> Result<Vec<u8>, Failure> {
    let stored = folder.get(name, 2 * max_bytes).await;
    let stored = stored.map_err(|it| if it.is_damage() { damaged(it) } else { it.into() })?;
    let size = zstd::zstd_safe::get_frame_content_size(&stored).ok().flatten();
    let size = size.unwrap_or(0).min(max_bytes) as usize;
    let bytes = spawn_blocking(move || zstd::bulk::decompress(&stored, size)).await;
    bytes.map_err(internal)?.map_err(damaged)
}

async fn get_chunk(folder: &Repository, names: Names, chunk: Digest) -> Result<Vec<u8>, Failure> {
    let bytes = get(folder, &names.of(chunk), CHUNK_BYTES).await?;
    if digest(&bytes) == chunk { Ok(bytes) } else { Err(damaged(names.of(chunk))) }
}

/// The restorable period of a volume. A time in it yields the last snapshot before that time.
///
/// # Errors
/// When the target cannot be listed.
pub async fn ranges(folder: &Repository) -> Result<Vec<RangeInclusive<u64>>, Failure> {
    let all = Snapshot::list(folder).await?;
    Ok(Vec::from_iter(all.first().zip(all.last()).map(|(first, last)| first.at_ms..=last.at_ms)))
}

/// Deletes what no time since `since_ms` needs. It never touches a generation after `own`.
pub(super) async fn prune(folder: &Repository, own: u64, since_ms: u64) -> Result<(), Failure> {
    let mut all = Snapshot::list(folder).await?;
    all.retain(|it| it.generation <= own);
    let Some(oldest) = Snapshot::in_effect(&all, since_ms) else { return Ok(()) };
    let is_own = |name: &String| {
        name.split('/').nth(1).and_then(|it| it.parse::<u64>().ok()).is_some_and(|it| it <= own)
    };
    let stored = folder.list("chunks/").await?;
    let mut unused: HashSet<_> = stored.into_iter().map(|it| it.name).filter(is_own).collect();
    let retained = all.split_off(&oldest);
    for snapshot in all {
        folder.delete(&snapshot.name()).await?;
    }
    for snapshot in retained {
        let (names, index) = snapshot.load(folder).await?;
        rung_sched::blocking(|| {
            for chunk in index.chunks() {
                unused.remove(&names.of(chunk.digest));
            }
        });
    }
    for name in unused {
        folder.delete(&name).await?;
    }
    Ok(())
}

/// Runs several requests at a time, until one fails.
pub(super) async fn for_each<T, F: Future<Output = Result<(), Failure>>>(
    items: Vec<T>,
    request: impl FnMut(T) -> F,
) -> Result<(), Failure> {
    stream::iter(items).map(request).buffer_unordered(CONCURRENCY).try_collect().await
}

impl StoreRestore for Volumes {
    fn ranges(
        &self,
        folder: Repository,
    ) -> BoxFuture<'_, Result<Vec<RangeInclusive<u64>>, Failure>> {
        async move { ranges(&folder).await }.boxed()
    }

    fn verify(&self, folder: Repository, at: Option<u64>) -> BoxFuture<'_, Result<u64, Failure>> {
        Box::pin(async move {
            let (folder, snapshot) = (&folder, Snapshot::select(&folder, at).await?);
            let (names, index) = snapshot.load(folder).await?;
            let chunks =
                rung_sched::blocking(|| BTreeSet::from_iter(index.chunks().map(|it| it.digest)));
            let check =
                |chunk: Digest| async move { get_chunk(folder, names, chunk).await.map(drop) };
            for_each(Vec::from_iter(chunks), check).await.map(|()| snapshot.at_ms)
        })
    }

    fn restore<'a>(
        &'a self,
        folder: Repository,
        at: Option<u64>,
        store: &'a str,
    ) -> BoxFuture<'a, Result<RestoredPoint, Failure>> {
        Box::pin(async move {
            let state = self.host.control.state();
            let new = restore_target(store, &state).filter(|it| it.node == self.host.id);
            let Some((new, volume)) = new.zip(state.volume_of_store(store)) else {
                return Err(Failure::new(Code::Precondition, "the restore was canceled"));
            };
            let (folder, directory) = (&folder, &self.directory(&volume.app, new.id));
            let snapshot = Snapshot::select(folder, at).await?;
            if !directory.is_complete().await? {
                let (names, index) = snapshot.load(folder).await?;
                let (pass, missing) = directory.begin(index).await?;
                for_each(missing, |chunk| async move {
                    let bytes = get_chunk(folder, names, chunk.digest).await?;
                    directory.write(chunk, bytes).await
                })
                .await?;
                directory.end(pass, true).await?;
            }
            self.completed.send_replace(());
            Ok(snapshot.at_ms.into())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_snapshot_of_a_fenced_generation_is_never_selected() {
        let all =
            [(1, 10), (2, 20), (1, 30)].map(|(generation, at_ms)| Snapshot { generation, at_ms });
        let selected = |at_ms| Snapshot::in_effect(&all.into(), at_ms).map(|it| it.at_ms);
        assert_eq!([9, 19, 20, 99].map(selected), [None, Some(10), Some(20), Some(20)]);
    }
}
