//! Unpacks and indexes the static files of one release.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use rung_bundle::htaccess::{Layout, StaticRules};
use rung_host::Host;
use rung_proto::Digest;
use rung_static::{Availability, FileSet, MemoryBudget, Release};
use tokio::sync::Mutex;

/// Where bundles are unpacked, in the data directory.
pub const DIRECTORY: &str = "edge";
/// After a failure, requests go to the app for this long before one tries again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The static files of a release, which are loaded when they are first needed.
#[derive(Debug)]
pub struct ReleaseFiles {
    /// The bundle or layer that contains them.
    pub digest: Digest,
    pub layout: Layout,
    /// Older releases are read from the disk, which leaves the memory to the current ones.
    pub is_older: bool,
    files: OnceLock<FileSet>,
    loading: Mutex<()>,
    failed_at: ArcSwapOption<Instant>,
    is_preloaded: AtomicBool,
}

impl Release for ReleaseFiles {
    fn files(&self) -> Availability<'_> {
        let has_failed = || self.failed_at.load_full().is_some_and(|at| at.elapsed() < RETRY_DELAY);
        match self.files.get() {
            Some(files) => Availability::Ready(files),
            None if has_failed() => Availability::Failed,
            None => Availability::NotLoaded,
        }
    }
}

impl ReleaseFiles {
    pub fn new(digest: Digest, layout: Layout, is_older: bool) -> Arc<Self> {
        let (files, loading, failed_at, is_preloaded) = Default::default();
        Arc::new(Self { digest, layout, is_older, files, loading, failed_at, is_preloaded })
    }

    /// True only for the first call.
    pub fn claim_preload(&self) -> bool {
        !self.is_preloaded.swap(true, Relaxed)
    }

    /// Concurrent calls share one attempt.
    pub async fn load(&self, host: &Host, memory: Arc<MemoryBudget>) {
        let _loading = self.loading.lock().await;
        if !matches!(self.files(), Availability::NotLoaded) {
            return;
        }
        let memory = if self.is_older { MemoryBudget::new(0) } else { memory };
        match self.unpack(host, memory).await {
            Ok(files) => drop(self.files.set(files)),
            Err(error) => {
                let digest = self.digest;
                tracing::warn!(%digest, %error, "cannot load static files; requests go to the app");
                self.failed_at.store(Some(Arc::new(Instant::now())));
            }
        }
    }

    async fn unpack(&self, host: &Host, memory: Arc<MemoryBudget>) -> io::Result<FileSet> {
        let digest = self.digest;
        host.bundles.fetch(digest).await.map_err(io::Error::other)?;
        let (data, store, layout) =
            (Arc::clone(&host.data), host.bundles.store(), self.layout.clone());
        let index = move || {
            let parent = data.make_private_dir(DIRECTORY).map_err(io::Error::other)?;
            let target = parent.join(digest.to_string());
            if target.is_dir() {
                store.repair(digest, &target, None).map_err(io::Error::other)?;
            } else {
                store.unpack(digest, &target, None).map_err(io::Error::other)?;
            }
            let (release, dir) = (target.canonicalize()?, layout.dir.as_str());
            let Some(resolved) = resolve(&release, dir) else {
                tracing::warn!(%digest, dir, "[static] dir is not a folder within the release");
                return Ok(FileSet::default());
            };
            let mut rules = StaticRules::new(&release, &layout);
            FileSet::index(&resolved, &parent, &memory, |name| rules.withholds(name))
        };
        tokio::task::spawn_blocking(index).await?
    }
}

/// Resolves a folder of a release. The links of a build result may lead anywhere.
fn resolve(release: &Path, dir: &str) -> Option<PathBuf> {
    let resolved = release.join(dir.trim_start_matches('/')).canonicalize().ok()?;
    (resolved.starts_with(release) && resolved.is_dir()).then_some(resolved)
}

/// Skips temporary directories: a release is being unpacked into each.
pub fn remove_releases_except(directory: &Path, retained: &[Digest]) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let digest = entry.file_name().to_str().and_then(|name| name.parse().ok());
        if digest.is_some_and(|digest| !retained.contains(&digest)) {
            // It is tried again when the next release is dropped.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_static_directory_may_be_a_link_only_within_the_release() {
        let dir = tempfile::tempdir().unwrap();
        let release = dir.path().canonicalize().unwrap().join("release");
        fs::create_dir_all(release.join("assets")).unwrap();
        std::os::unix::fs::symlink("assets", release.join("near")).unwrap();
        std::os::unix::fs::symlink(dir.path(), release.join("far")).unwrap();
        assert_eq!(resolve(&release, "near"), Some(release.join("assets")));
        assert_eq!(resolve(&release, "far"), None);
        assert_eq!(resolve(&release, "missing"), None);
    }

    #[test]
    fn cleaning_removes_old_releases_but_not_one_that_is_being_unpacked() {
        let dir = tempfile::tempdir().unwrap();
        let (old, current) = (Digest([1; 32]), Digest([2; 32]));
        let names = [old.to_string(), current.to_string(), ".tmp-1-0".to_owned()];
        names.iter().for_each(|name| fs::create_dir(dir.path().join(name)).unwrap());
        remove_releases_except(dir.path(), &[current]);
        assert_eq!(names.map(|name| dir.path().join(name).exists()), [false, true, true]);
    }
}
