//! The actor that backs up one generation of a volume.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use rung_backup::{Reporter, Target};
use rung_control_plane::queries::restore::is_damage;
use rung_control_plane::state::VolumeRecord;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Digest, Failure};
use rung_repository::Repository;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_web::volume::{Discard, Index, Sink, digest, write};
use tempfile::TempDir;

use super::Volumes;
use super::directory::{Directory, on_disk};
use super::snapshots::{self, Names, Snapshot, for_each, put};

const MAX_PAUSE: Duration = Duration::from_secs(120);
/// Requests and retries leave the app running for this multiple of the last pause.
const REST_FACTOR: u32 = 20;
const MIN_REST: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(20);
const MAX_PRUNE_INTERVAL_MS: u64 = 86_400_000;

enum Message {
    Check,
    Flush,
    Repair,
}

struct Uploader {
    volumes: Arc<Volumes>,
    volume: VolumeRecord,
    directory: Directory,
    folder: Repository,
    keep_ms: u64,
    reporter: Reporter,
    names: Names,
    /// The time of the generation's newest snapshot, or 0. `None` until the target has been read.
    newest_ms: Option<u64>,
    is_requested: bool,
    /// Whether the last attempt succeeded, so that the target lacks only recent changes.
    is_incremental: bool,
    rest_until: Instant,
    pruned_ms: u64,
    timer: Timer,
}

/// A local copy of the chunks that the target lacks.
struct Spool {
    dir: TempDir,
    names: Names,
    uploaded: HashSet<String>,
    spooled: HashSet<Digest>,
}

impl Sink for Spool {
    fn has(&self, digest: Digest) -> bool {
        self.spooled.contains(&digest) || self.uploaded.contains(&self.names.of(digest))
    }

    fn put(&mut self, digest: Digest, bytes: &[u8]) -> io::Result<()> {
        write::require_space(self.dir.path(), bytes.len() as u64)?;
        fs::write(self.dir.path().join(digest.to_string()), bytes)?;
        self.spooled.insert(digest);
        Ok(())
    }
}

pub(super) fn spec(
    volumes: Arc<Volumes>,
    volume: VolumeRecord,
    id: u64,
    target: Target,
) -> ChildSpec {
    ChildSpec::actor(format!("uploader:{}.{id}", volume.app), move |cx| {
        cx.watch(volumes.host.control.watch_state(), || Message::Check);
        cx.watch(volumes.backups.flushes(), || Message::Flush);
        cx.watch(volumes.backups.repairs(&volume.store_name()), || Message::Repair);
        cx.notify(Message::Check);
        Uploader {
            volumes: Arc::clone(&volumes),
            volume: volume.clone(),
            directory: volumes.directory(&volume.app, id),
            folder: target.repository.folder(&volume.backup_folder()),
            keep_ms: target.keep_ms,
            reporter: volumes.backups.reporter(&volume.store_name(), 0, &target),
            names: Names { generation: id, salt: rand::random() },
            newest_ms: None,
            is_requested: false,
            is_incremental: false,
            rest_until: Instant::now(),
            pruned_ms: 0,
            timer: cx.timer(|| Message::Check),
        }
    })
}

impl Actor for Uploader {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        self.is_requested |= !matches!(message, Message::Check);
        if matches!(message, Message::Repair) {
            // With new names, every chunk is uploaded again.
            (self.names.salt, self.is_incremental) = (rand::random(), false);
        }
        // A removed app is not paused, and `--with-data` waits only briefly for its last snapshot.
        let is_removed = !self.volumes.host.control.state().apps.contains_key(&self.volume.app);
        if (Instant::now() >= self.rest_until || (is_removed && self.is_incremental))
            && let Err(failure) = Box::pin(self.step()).await
        {
            self.reporter.failed(&failure);
            self.is_incremental = false;
            self.rest_until = self.rest_until.max(Instant::now() + RETRY_DELAY);
        }
        let rest = self.rest_until.saturating_duration_since(Instant::now());
        self.timer.set(self.until_due().max(rest));
        Ok(())
    }
}

impl Uploader {
    fn until_due(&self) -> Duration {
        let state = self.volumes.host.control.state();
        let interval_ms = state.backup_interval_ms(&self.volume.store_name());
        // The first snapshot should have what the first deploy creates.
        let is_deploying = state.apps.get(&self.volume.app).is_some_and(|it| it.current.is_none());
        Duration::from_millis(match self.newest_ms.filter(|_| !self.is_requested) {
            None => 0,
            Some(0) if is_deploying => interval_ms,
            Some(newest_ms) => (newest_ms + interval_ms).saturating_sub(now_ms()),
        })
    }

    #[tracing::instrument(name = "volume_backup", skip_all, fields(app = self.volume.app))]
    async fn step(&mut self) -> Result<(), Failure> {
        if self.newest_ms.is_none() {
            self.newest_ms = Some(self.resume().await?);
        }
        if !self.until_due().is_zero() {
            return Ok(());
        }
        let at_ms = self.back_up().await?;
        (self.newest_ms, self.is_requested, self.is_incremental) = (Some(at_ms), false, true);
        self.reporter.complete(at_ms, at_ms);
        if at_ms >= self.pruned_ms + (self.keep_ms / 4).min(MAX_PRUNE_INTERVAL_MS) {
            self.pruned_ms = at_ms;
            let since_ms = now_ms().saturating_sub(self.keep_ms);
            if let Err(failure) =
                snapshots::prune(&self.folder, self.names.generation, since_ms).await
            {
                tracing::warn!(%failure, "cannot delete the expired snapshots of a volume");
            }
        }
        Ok(())
    }

    /// Continues from the generation's newest snapshot, and returns its time.
    async fn resume(&mut self) -> Result<u64, Failure> {
        let all = Snapshot::list(&self.folder).await?;
        let newest = all.into_iter().rfind(|it| it.generation == self.names.generation);
        let Some(newest) = newest else { return Ok(0) };
        match newest.load(&self.folder).await {
            Err(failure) if is_damage(&failure) => self.is_requested = true,
            loaded => {
                self.names = loaded?.0;
                self.reporter.complete(newest.at_ms, newest.at_ms);
            }
        }
        Ok(newest.at_ms)
    }

    async fn uploaded(&self) -> Result<HashSet<String>, Failure> {
        let stored = self.folder.list(&format!("chunks/{}/", self.names.generation)).await?;
        Ok(stored.into_iter().map(|it| it.name).collect())
    }

    /// Uploads chunks straight from the live files, so that the spool need not hold all of them.
    async fn upload_live(&self) -> Result<(), Failure> {
        let (mut known, names) = (self.uploaded().await?, self.names);
        let missing = self.directory.run(move |path, scanner| {
            let index = scanner.scan_live(path, &mut Discard)?;
            Ok(Vec::from_iter(index.chunks().filter(|it| known.insert(names.of(it.digest)))))
        });
        for_each(missing.await?, |chunk| async move {
            let bytes = self.directory.read(chunk).await?;
            put(&self.folder, &names.of(digest(&bytes)), bytes).await
        })
        .await
    }

    /// Returns the time of the new snapshot.
    async fn back_up(&mut self) -> Result<u64, Failure> {
        if !self.is_incremental {
            self.upload_live().await?;
        }
        let dir = on_disk(self.volumes.backups.spool(), |path| TempDir::new_in(path)).await?;
        let (names, uploaded) = (self.names, self.uploaded().await?);
        let mut spool = Spool { dir, names, uploaded, spooled: HashSet::new() };
        let spool =
            self.directory.run(|path, it| it.scan_live(path, &mut spool).map(|_| spool)).await?;

        let started = Instant::now();
        let captured = self.capture(spool).await;
        let pause = started.elapsed();
        self.rest_until = Instant::now() + (pause * REST_FACTOR).max(MIN_REST);
        let (at_ms, index, Spool { dir, mut spooled, .. }) = captured?;
        let (changed, snapshot) = rung_sched::blocking(|| {
            let changed = index.chunks().map(|it| it.digest).filter(|it| spooled.remove(it));
            (Vec::from_iter(changed), [names.salt.to_vec(), index.encode()].concat())
        });
        let (folder, path, chunks) = (&self.folder, dir.path(), changed.len());
        for_each(changed, |chunk| async move {
            let bytes = on_disk(path.join(chunk.to_string()), |path| fs::read(path)).await?;
            put(folder, &names.of(chunk), bytes).await
        })
        .await?;
        put(folder, &Snapshot { generation: names.generation, at_ms }.name(), snapshot).await?;
        rung_sched::blocking(|| drop(dir));
        let pause_ms = pause.as_millis() as u64;
        self.volumes.report(names.generation, |it| it.pause_ms = Some(pause_ms));
        tracing::info!(pause_ms, chunks, "backed up a volume");
        Ok(at_ms)
    }

    /// Freezes the app, and adds the latest changes to the spool.
    async fn capture(&self, mut spool: Spool) -> Result<(u64, Index, Spool), Failure> {
        // Before the freeze, so that the app does not wait for the scan of a move.
        let reservation = self.directory.reserve().await;
        let _frozen = self.volumes.web.freeze(&self.volume.app).await.map_err(|error| {
            Failure::new(Code::Precondition, "the app cannot be paused").because(error)
        })?;
        let at_ms = now_ms().max(self.newest_ms.unwrap_or(0) + 1);
        let scan =
            reservation.run(move |path, it| Ok((at_ms, it.scan_quiet(path, &mut spool)?, spool)));
        tokio::time::timeout(MAX_PAUSE, scan).await.map_err(|_| {
            let why = format!("its changed files cannot be read in {} s", MAX_PAUSE.as_secs());
            Failure::new(Code::Overloaded, "a backup would pause the app for too long").because(why)
        })?
    }
}
