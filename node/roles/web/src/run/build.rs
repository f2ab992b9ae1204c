//! Builds, each with the cache of its app.
//!
//! `cache/APP/files` belongs to the app and holds downloads and compiler output.
//! `cache/APP/dependencies` holds the dependency and runtime directories of the last build.
//! `cache/APP/layer` and `cache/APP/runtime-layer` hold their fingerprints and digests.

use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rung_bundle::Owner;
use rung_bundle::build::resolved;
use rung_bundle::layer::{self, DEPENDENCY_DIRS, Part, RUNTIME_DIR};
use rung_proto::Digest;

use super::build_queue::{BuildQueue, Permit};
use super::execution::{Execution, Step, failed};
use crate::builtin::Builtin;
use crate::launch::Process;
use crate::{Layer, Publish, disk, folders};

/// A larger cache is deleted after the build.
const MAX_CACHE_BYTES: u64 = 8 << 30;
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(180);

pub(crate) struct Builder {
    caches: PathBuf,
    publish: Publish,
    queue: BuildQueue,
}

impl Builder {
    pub fn new(caches: PathBuf, publish: Publish) -> Self {
        Self { caches, publish, queue: BuildQueue::new(MAX_QUEUE_WAIT) }
    }

    pub(super) async fn turn(&self, app: &str) -> Permit<'_> {
        self.queue.acquire(app).await
    }

    /// Removes the caches of apps that are gone. Blocks on the disk.
    pub fn remove_caches_except(&self, exists: impl Fn(&str) -> bool) {
        for entry in fs::read_dir(&self.caches).into_iter().flatten().flatten() {
            // Renamed first, so that a new app of that name starts with an empty cache.
            let doomed = rung_bundle::store::temporary_beside(&entry.path());
            if !entry.file_name().to_str().is_some_and(&exists)
                && fs::rename(entry.path(), &doomed).is_ok()
            {
                folders::remove(&doomed);
            }
        }
    }

    /// Builds the source in the run's folder, and returns the published layers.
    pub(super) async fn build(&self, execution: &Execution) -> Step<Vec<Digest>> {
        let (shared, spec) = (&execution.launch.shared, &execution.launch.spec);
        let settings = spec.manifest.build.clone().ok_or_else(|| failed("there is no [build]"))?;
        let user = shared.user_of(&spec.app).await.map_err(failed)?;
        let private = shared.private_dir(spec.id);
        let cache = Cache { dir: self.caches.join(&spec.app), folder: private.join("app") };
        let (program, files) = (Some(Builtin::Build(settings).into()), Some(cache.files()));
        let restore = move || cache.restore(user).map(|installed| (cache, installed));
        let (cache, installed) = on_disk(restore).await?;
        let layers = async {
            restore_runtime(execution, &cache, user).await?;
            restore_record(execution, &cache.folder, user).await?;
            execution.logged(Process { program, cache: files, ..Process::default() }).await?;
            execution.report("==> store the result\n");
            let archive = private.join("layer");
            let app = self.pack(execution, Part::App, archive.clone()).await?;
            let dependencies = self.store(execution, &cache, Part::Dependencies, &archive).await?;
            let mut layers = vec![app, dependencies];
            if cache.has_runtime().await {
                layers.push(self.store(execution, &cache, Part::Runtime, &archive).await?);
            }
            Ok(layers)
        };
        let layers = layers.await;
        // A build does not fail for its cache. The warning is in the node's log.
        let _ = on_disk(move || cache.save(&installed)).await;
        layers
    }

    /// Packing takes most of the time of a small change, so an unchanged layer is reused. It is
    /// still published, which replicates it where it is missing.
    async fn store(
        &self,
        execution: &Execution,
        cache: &Cache,
        part: Part,
        archive: &Path,
    ) -> Step<Digest> {
        let store = execution.launch.shared.releases.store();
        let record = cache.dir.join(if part == Part::Runtime { "runtime-layer" } else { "layer" });
        let (known, folder) = (record.clone(), cache.folder.clone());
        let (fingerprint, stored) = on_disk(move || {
            let fingerprint = layer::fingerprint(&folder, part, store.limits()).ok();
            let known = fs::read_to_string(known).unwrap_or_default();
            let digest: Option<Digest> =
                fingerprint.and_then(|it| known.strip_prefix(&format!("{it} "))?.parse().ok());
            // A missing or damaged layer is packed again.
            Ok((fingerprint, digest.filter(|digest| store.renew(*digest).is_ok())))
        })
        .await?;
        if let Some(digest) = stored {
            return (self.publish)(Layer::Stored(digest)).await.map_err(failed);
        }
        let digest = self.pack(execution, part, archive.to_owned()).await?;
        if let Some(fingerprint) = fingerprint {
            on_disk(move || fs::write(record, format!("{fingerprint} {digest}"))).await?;
        }
        Ok(digest)
    }

    async fn pack(&self, execution: &Execution, part: Part, path: PathBuf) -> Step<Digest> {
        let unwritten = |error| failed(format!("the result cannot be written: {error}"));
        let options = tokio::fs::OpenOptions::from(archive_options());
        let mut file = options.open(&path).await.map_err(unwritten)?;
        let program = Some(Builtin::Pack { app: execution.launch.spec.app.clone(), part }.into());
        let spawned = execution.launch.spawn(Process { program, ..Process::default() }).await;
        let (family, mut child) = spawned.map_err(failed)?;
        let archive = child.stdout.take().ok_or_else(|| failed("the packer has no output"))?;
        let written = async move {
            let mut archive = tokio::io::BufReader::with_capacity(1 << 20, archive);
            tokio::io::copy_buf(&mut archive, &mut file).await
        };
        let (written, packed) = tokio::join!(written, execution.finish_logged(family, child));
        written.map_err(unwritten)?;
        packed?;
        (self.publish)(Layer::Packed(path)).await.map_err(failed)
    }
}

/// Passes on what the build of the current release resolved, unless the source has its own record.
async fn restore_record(execution: &Execution, folder: &Path, user: Owner) -> Step<()> {
    let (releases, path) = (&execution.launch.shared.releases, folder.join(resolved::FILE_NAME));
    let run = execution.launch.spec.run.as_ref();
    let mut layers = run.map(|run| run.build.previous.clone()).unwrap_or_default();
    layers.truncate(Part::Runtime as usize);
    if layers.is_empty() || tokio::fs::symlink_metadata(&path).await.is_ok() {
        return Ok(());
    }
    let store = releases.store();
    let read = async move {
        for &digest in &layers {
            if !store.has(digest) {
                releases.ready(digest, user).await.map_err(io::Error::other)?;
            }
        }
        let read = move || {
            let files: Result<Vec<_>, _> = layers.iter().map(|it| store.open_bundle(*it)).collect();
            resolved::read(files.map_err(io::Error::other)?, store.limits())
                .map_err(io::Error::other)
        };
        tokio::task::spawn_blocking(read).await?
    };
    // A deploy must be able to replace a release that is lost.
    let record = read.await.unwrap_or_else(|error: io::Error| {
        execution.report(&format!(
            "warning: the current release cannot be read, so versions are selected again: {error}\n"
        ));
        Vec::new()
    });
    on_disk(move || {
        let mut file = fs::File::create_new(path)?;
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        file.write_all(&record)
    })
    .await
}

/// Gives a builder without a cache the runtimes of the current release, so that their versions do
/// not depend on which node builds.
async fn restore_runtime(execution: &Execution, cache: &Cache, user: Owner) -> Step<()> {
    let current = execution.launch.spec.run.as_ref().and_then(|run| run.build.current.as_ref());
    let layer = current.and_then(|layers| layers.get(Part::Runtime as usize));
    let Some(&digest) = layer else { return Ok(()) };
    if cache.has_runtime().await {
        return Ok(());
    }
    let unpacked = match execution.launch.shared.releases.ready(digest, user).await {
        Ok(directory) => directory.join(RUNTIME_DIR),
        Err(error) => {
            tracing::warn!(%error, "the build cannot reuse the runtimes of the current release");
            return Ok(());
        }
    };
    let (staging, target) = (cache.dir.join("staging"), cache.folder.join(RUNTIME_DIR));
    on_disk(move || {
        // The app's processes must not reach the copy while the node writes it.
        folders::remove(&staging);
        folders::make_own(&staging, None)?;
        folders::copy(&unpacked, &staging.join(RUNTIME_DIR))?;
        move_directory(&staging.join(RUNTIME_DIR), &target)
    })
    .await
}

/// Only the node may read an archive: other apps can enter the run's folder if it has no overlay.
fn archive_options() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Step<T> {
    let result = tokio::task::spawn_blocking(work).await.map_err(failed)?;
    result.map_err(|error| {
        tracing::warn!(%error, "the build cache cannot be used");
        failed(format!("the build cache cannot be used: {error}"))
    })
}

/// The cache of one app. The node only renames and removes entries of directories whose parents
/// it owns, so a link that a build has left is never followed.
#[derive(Clone)]
struct Cache {
    dir: PathBuf,
    /// The folder in which the build runs.
    folder: PathBuf,
}

impl Cache {
    fn files(&self) -> PathBuf {
        self.dir.join("files")
    }

    async fn has_runtime(&self) -> bool {
        tokio::fs::symlink_metadata(self.folder.join(RUNTIME_DIR)).await.is_ok()
    }

    fn saved(&self, name: &str) -> PathBuf {
        self.dir.join("dependencies").join(name)
    }

    /// Moves the cached dependencies into the folder. Returns the directories that are not part
    /// of the source.
    fn restore(&self, user: Owner) -> io::Result<Vec<&'static str>> {
        let is_owned = |found: fs::Metadata| user.is_none_or(|(uid, _)| found.uid() == uid);
        if !fs::symlink_metadata(self.files()).is_ok_and(is_owned) {
            folders::remove(&self.dir);
            fs::create_dir_all(self.dir.join("dependencies"))?;
            folders::make_own(&self.files(), user)?;
        }
        let mut installed = DEPENDENCY_DIRS.to_vec();
        installed.push(RUNTIME_DIR);
        installed.retain(|name| fs::symlink_metadata(self.folder.join(name)).is_err());
        for name in &installed {
            move_directory(&self.saved(name), &self.folder.join(name))?;
        }
        Ok(installed)
    }

    fn save(&self, installed: &[&str]) -> io::Result<()> {
        for name in installed {
            move_directory(&self.folder.join(name), &self.saved(name))?;
        }
        if disk::size(&self.dir) > MAX_CACHE_BYTES {
            tracing::info!(cache = %self.dir.display(), "removing a build cache above its limit");
            folders::remove(&self.dir);
        }
        Ok(())
    }
}

fn move_directory(from: &Path, to: &Path) -> io::Result<()> {
    match fs::symlink_metadata(from) {
        Ok(found) if found.is_dir() => fs::rename(from, to),
        _ => Ok(()),
    }
}
