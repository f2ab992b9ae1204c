//! The unpacked releases on this node, one directory for each bundle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use rung_bundle::Store;
use rung_bundle::owners::Ownership;
use rung_proto::Digest;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinError;

use crate::Fetch;

/// A verification stays valid for this multiple of its duration, so that starts share it.
const VERIFICATION_VALIDITY: u32 = 20;
/// Marks the directory of a layer that was unpacked for a container.
const MAPPED: &str = ".ids";

/// The exclusive right to change a bundle's directory.
type Turn = OwnedMutexGuard<Use>;

#[derive(Default)]
struct Use {
    requested: Option<Instant>,
    verified_until: Option<Instant>,
}

pub(crate) struct Releases {
    dir: PathBuf,
    store: Store,
    fetch: Fetch,
    /// One at a time for each bundle; the others wait and find it done.
    busy: Mutex<BTreeMap<Digest, Arc<tokio::sync::Mutex<Use>>>>,
}

impl Releases {
    /// Removes what an interrupted start left. The directory must exist.
    pub fn open(dir: PathBuf, store: Store, fetch: Fetch) -> io::Result<Self> {
        rung_bundle::store::remove_temporaries(&dir)?;
        Ok(Self { dir, store, fetch, busy: Mutex::new(BTreeMap::new()) })
    }

    /// The directory of a release, fetched and unpacked if need be, all of it `owner`'s.
    pub async fn ready(
        &self,
        digest: Digest,
        owner: impl Into<Ownership>,
    ) -> Result<PathBuf, String> {
        let owner: Ownership = owner.into();
        let mut usage = self.turn(digest).lock_owned().await;
        let started = *usage.requested.insert(Instant::now());
        let valid_until = || Some(started + started.elapsed() * VERIFICATION_VALIDITY);
        let target = self.path(digest, matches!(owner, Ownership::Mapped(_)));
        match fs::symlink_metadata(&target) {
            Ok(found)
                if owner
                    .of(0, 0)
                    .is_none_or(|(uid, gid)| (found.uid(), found.gid()) == (uid, gid)) =>
            {
                if usage.verified_until < Some(started) {
                    usage = self.verify(usage, digest, &target, owner).await?;
                    usage.verified_until = valid_until();
                }
                return Ok(target);
            }
            // Its app had another user, in another life of this node.
            Ok(_) => usage = remove(usage, target.clone()).await?,
            Err(_) => {}
        }
        if !self.store.has(digest) {
            // The transfer ends when it stalls.
            (self.fetch)(digest)
                .await
                .map_err(|why| format!("the bundle {digest} could not be fetched: {why}"))?;
        }
        let (store, path) = (self.store.clone(), target.clone());
        let (mut usage, unpacked) = on_disk(usage, move || store.unpack(digest, &path, owner))
            .await
            .map_err(|error| format!("unpacking the bundle was interrupted: {error}"))?;
        unpacked.map_err(|error| format!("the bundle {digest} could not be unpacked: {error}"))?;
        usage.verified_until = valid_until();
        Ok(target)
    }

    /// Repairs an unpacked release from its bundle. If no node has that, the files are the last copy
    /// and are used as they are.
    async fn verify(
        &self,
        turn: Turn,
        digest: Digest,
        target: &Path,
        owner: Ownership,
    ) -> Result<Turn, String> {
        if !self.store.has(digest)
            && let Err(why) = (self.fetch)(digest).await
        {
            tracing::warn!(%digest, why, "a release cannot be verified without its bundle");
            return Ok(turn);
        }
        let (store, target) = (self.store.clone(), target.to_owned());
        let (turn, paths) = on_disk(turn, move || store.repair(digest, &target, owner))
            .await
            .map_err(|error| format!("verifying the release was interrupted: {error}"))?;
        let paths = paths
            .map_err(|error| format!("the release {digest} could not be verified: {error}"))?;
        if let Some(first) = paths.first() {
            tracing::error!(%digest, first, files = paths.len(), "repaired a damaged release");
        }
        Ok(turn)
    }

    fn path(&self, digest: Digest, is_mapped: bool) -> PathBuf {
        self.dir.join(format!("{digest}{}", if is_mapped { MAPPED } else { "" }))
    }

    /// Whether a layer is unpacked, for a container or for other processes.
    pub fn has(&self, digest: Digest, is_mapped: bool) -> bool {
        self.path(digest, is_mapped).exists()
    }

    pub fn has_container_layers(&self) -> bool {
        let mut entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().ends_with(MAPPED))
    }

    pub fn store(&self) -> Store {
        self.store.clone()
    }

    fn turn(&self, digest: Digest) -> Arc<tokio::sync::Mutex<Use>> {
        Arc::clone(self.busy.lock().entry(digest).or_default())
    }

    /// Removes the releases that are not in `keep` and were not requested since it was computed.
    /// Blocks on the disk.
    pub fn gc(&self, keep: &BTreeSet<Digest>, computed: Instant) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let digest: Option<Digest> = entry
                .file_name()
                .to_str()
                .and_then(|name| name.trim_end_matches(MAPPED).parse().ok());
            let Some(digest) = digest.filter(|digest| !keep.contains(digest)) else {
                continue;
            };
            let turn = self.turn(digest);
            let Ok(usage) = turn.try_lock() else { continue };
            // Another collection may have removed it.
            if usage.requested.is_none_or(|requested| requested < computed) && entry.path().exists()
            {
                // Renamed first, so that a crash never leaves half of a release under its name.
                let doomed = rung_bundle::store::temporary_beside(&entry.path());
                fs::rename(entry.path(), &doomed)?;
                drop(usage);
                fs::remove_dir_all(doomed)?;
            }
        }
        Ok(())
    }
}

async fn remove(turn: Turn, release: PathBuf) -> Result<Turn, String> {
    let removed = on_disk(turn, move || fs::remove_dir_all(release)).await;
    let removed = removed.map_err(io::Error::other).and_then(|(turn, it)| it.map(|()| turn));
    removed.map_err(|error| format!("an old copy of the release could not be removed: {error}"))
}

/// The thread holds the turn, because it continues if the caller is canceled.
async fn on_disk<T: Send + 'static>(
    turn: Turn,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<(Turn, T), JoinError> {
    tokio::task::spawn_blocking(move || (turn, work())).await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rung_bundle::{Limits, pack_to_vec};

    use super::*;

    #[tokio::test]
    async fn a_canceled_start_does_not_fail_the_next_one() {
        let [app, bundles, unpacked] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        fs::write(app.path().join("rung.toml"), "name = 'a'\n[worker.w]\ncommand = 'true'")
            .unwrap();
        (0..500).for_each(|name| fs::write(app.path().join(name.to_string()), "x").unwrap());
        let store = Store::open(bundles.path(), Limits::default()).unwrap();
        let digest = store.put(&pack_to_vec(app.path(), store.limits()).unwrap().1).unwrap();
        let fetch: Fetch = Arc::new(|_| unreachable!("the store has the bundle"));
        let releases = Releases::open(unpacked.path().to_owned(), store, fetch).unwrap();

        drop(releases.ready(digest, Ownership::Single(None)).now_or_never());
        let release = releases.ready(digest, Ownership::Single(None)).await.unwrap();
        assert_eq!(fs::read_dir(release).unwrap().count(), 501);
        assert_eq!(fs::read_dir(unpacked.path()).unwrap().count(), 1);
    }
}
