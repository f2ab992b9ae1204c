//! The primary's upload loop. Base backups and retention run beside it, so they never delay WAL.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use rung_repository::{Repository, RepositoryError};
use rung_runtime::Task;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::base::{self, Archive};
use super::cut::{self, Uploaded};
use super::layout::{Base, ChainId, Chunk, Point, segment_start};
use super::restore::decode;
use super::retention::{BaseAge, expired};
use super::source::Source;
use super::{CONCURRENCY, OffsiteError, blocking, list_chains};
use crate::failover::lease::Lease;
use crate::server::home::Home;
use crate::server::timelines::SEGMENT;

/// How often an idle database records that its last point still holds.
pub(super) const MARKER_INTERVAL_MS: u64 = 3_600_000;
const RETENTION_INTERVAL: Duration = Duration::from_secs(3600);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Each attempt at a base backup costs a checkpoint, so the delay doubles up to this.
const MAX_BASE_DELAY: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct UploadOptions {
    pub home: Home,
    pub database: String,
    /// Differs after a forced recovery.
    pub generation: u64,
    pub lease: Arc<Lease>,
    /// The database's folder in the target.
    pub folder: Repository,
    /// Every point in time of this period stays restorable.
    pub keep_ms: u64,
    /// For a shard, the folder with its database's cuts. That period ends at the newest one.
    pub cuts: Option<Repository>,
    pub interval: Duration,
    /// A change starts a new chain, because the current one is damaged.
    pub repairs: watch::Receiver<()>,
    /// Starts a round at once, without the marker of a flush.
    pub upload_now: Arc<Notify>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UploadStatus {
    /// The target has every commit that was acknowledged before this time.
    pub complete_ms: Option<u64>,
    /// The uploaded restore point that has those commits.
    pub point_ms: u64,
    /// WAL that has not been uploaded, before compression.
    pub pending_bytes: u64,
    pub problem: Option<String>,
    /// How often the target's chain had WAL that the database lacks, so that a new one began.
    pub divergences: u32,
    /// `None` before the first base backup, and after a failed round.
    pub uploaded: Option<Uploaded>,
}

/// Backs up the primary until the future is dropped. A change of `flushes` starts a round at once.
pub fn upload(
    options: UploadOptions,
    mut flushes: watch::Receiver<u64>,
    status: watch::Sender<UploadStatus>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let upload_now = Arc::clone(&options.upload_now);
        let mut uploader = Uploader { options, status, source: None, head: None };
        let mut is_flush = false;
        loop {
            let began = Instant::now();
            let result = Box::pin(uploader.round(is_flush)).await;
            is_flush &= result.is_err();
            let next = match &result {
                Ok(()) => began + uploader.options.interval,
                Err(_) => Instant::now() + RETRY_DELAY.min(uploader.options.interval),
            };
            uploader.report(result);
            tokio::select! {
                () = sleep_until(next) => {}
                () = upload_now.notified() => {}
                () = uploader.base_ended() => {}
                Ok(()) = flushes.changed() => is_flush = true,
            }
        }
    })
}

struct Uploader {
    options: UploadOptions,
    status: watch::Sender<UploadStatus>,
    source: Option<Source>,
    head: Option<Head>,
}

/// The chain that is being extended. Dropping it aborts its tasks.
struct Head {
    id: ChainId,
    timeline: u32,
    /// The end of its WAL.
    position: u64,
    /// The time of its newest restore point.
    point_ms: u64,
    has_history: bool,
    /// `None` until the first base backup is complete.
    base: Option<BaseAge>,
    next_base: NextBase,
    base_delay: Duration,
    base_problem: Option<String>,
    /// Returns whether the chain is intact.
    retention: Option<Task<Result<bool, OffsiteError>>>,
    next_retention: Instant,
}

enum NextBase {
    NotBefore(Instant),
    Uploading { id: u64, start: u64, task: Task<Result<Archive, OffsiteError>> },
    Uploaded { id: u64, start: u64, archive: Archive },
}

impl Uploader {
    /// Uploads everything that has been acknowledged so far.
    #[tracing::instrument(skip_all, fields(database = self.options.database))]
    async fn round(&mut self, is_flush: bool) -> Result<(), OffsiteError> {
        let Self { options, status, source, head: current } = self;
        let source = match source {
            Some(source) => source,
            None => source.insert(Source::connect(&options.home).await?),
        };
        current.take_if(|head| head.timeline != source.timeline);
        source.release(current.as_ref().map_or(0, |head| head.position)).await?;
        if let Some(head) = current
            && !head.is_intact().await
        {
            tracing::warn!(role = "db", "objects of a backup are missing; starting a new one");
            *current = None;
        }
        let point = source.current().await?;
        source.confirm(point, &options.lease).await?;
        let head = match current {
            Some(head) => head,
            None => {
                let (head, has_diverged) = Head::open(options, source, point).await?;
                status.send_modify(|status| status.divergences += u32::from(has_diverged));
                current.insert(head)
            }
        };
        if options.repairs.borrow_and_update().has_changed() {
            tracing::warn!(role = "db", "the backup is damaged; starting a new one");
            *head = Head::after(Some(head.id), options, point);
        }
        let uploaded = head.upload_wal(options, source, point, is_flush, status).await;
        if matches!(uploaded, Err(OffsiteError::WalRemoved | OffsiteError::WalDamaged)) {
            *head = Head::after(Some(head.id), options, source.current().await?);
        }
        uploaded?;
        head.finish_base(options, point).await?;
        if head.base.is_some() {
            status.send_modify(|status| {
                (status.complete_ms, status.point_ms) = (Some(point.ms), head.point_ms);
            });
        }
        head.start_tasks(options, point, is_flush);
        Ok(())
    }

    fn report(&mut self, result: Result<(), OffsiteError>) {
        let head = self.head.as_ref().filter(|head| result.is_ok() && head.base.is_some());
        let uploaded = head.map(|&Head { id, timeline, position, .. }| Uploaded {
            chain: id,
            end: Point { timeline, position, ms: 0 },
        });
        let problem = match result {
            Ok(()) => self.head.as_ref().and_then(|head| head.base_problem.clone()),
            Err(error) => {
                self.source.take_if(|_| matches!(error, OffsiteError::Server(_)));
                Some(error.to_string())
            }
        };
        self.status.send_modify(|status| (status.problem, status.uploaded) = (problem, uploaded));
    }

    /// Returns when the upload of a base backup ends. Cancel safe.
    async fn base_ended(&mut self) {
        let Some(head) = &mut self.head else { return std::future::pending().await };
        let NextBase::Uploading { id, start, task } = &mut head.next_base else {
            return std::future::pending().await;
        };
        head.next_base = match task.await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(archive) => NextBase::Uploaded { id: *id, start: *start, archive },
            Err(error) => {
                head.base_problem = Some(format!("the base backup failed: {error}"));
                head.base_delay = (head.base_delay * 2).min(MAX_BASE_DELAY);
                NextBase::NotBefore(Instant::now() + head.base_delay)
            }
        };
    }
}

impl Head {
    /// A new chain that sorts after `previous`.
    fn after(previous: Option<ChainId>, options: &UploadOptions, point: Point) -> Self {
        let ms = point.ms.max(previous.map_or(0, |id| id.ms.saturating_add(1)));
        Self {
            id: ChainId { ms, generation: options.generation },
            timeline: point.timeline,
            position: segment_start(point.position),
            point_ms: 0,
            has_history: false,
            base: None,
            next_base: NextBase::NotBefore(Instant::now()),
            base_delay: RETRY_DELAY,
            base_problem: None,
            retention: None,
            next_retention: Instant::now(),
        }
    }

    /// Continues the target's newest chain if possible. Also returns whether that chain has WAL
    /// that is not in the primary's history.
    async fn open(
        options: &UploadOptions,
        source: &mut Source,
        point: Point,
    ) -> Result<(Self, bool), OffsiteError> {
        let newest = list_chains(&options.folder).await?.pop();
        let mut head = Self::after(newest.as_ref().map(|chain| chain.id), options, point);
        let Some(chain) = newest.filter(|chain| chain.id.generation == options.generation) else {
            return Ok((head, false));
        };
        let Some(position) = chain.resume_at(point, &source.forks) else {
            let is_ahead =
                |end: Point| end.timeline > point.timeline || end.position > point.position;
            // A successor may have uploaded that WAL, if this primary has been deposed meanwhile.
            source.confirm(point, &options.lease).await?;
            return Ok((head, chain.points().any(is_ahead)));
        };
        // After a revert to a snapshot, timelines and positions repeat with other contents.
        let Some(piece) = chain.piece_before(position) else { return Ok((head, false)) };
        let uploaded = match options.folder.get(&chain.id.chunk(piece.chunk), 2 * SEGMENT).await {
            Err(RepositoryError::Damaged { .. }) => return Ok((head, false)),
            uploaded => uploaded?,
        };
        let own = match source.read(piece.range.clone()).await {
            Err(OffsiteError::WalRemoved | OffsiteError::WalDamaged) => return Ok((head, false)),
            own => own?,
        };
        let compare = move || Ok(decode(&piece, &uploaded) == Some(zstd::decode_all(&own[..])?));
        let is_own = blocking(compare).await?;
        if is_own {
            (head.id, head.position, head.base) = (chain.id, position, BaseAge::of(&chain));
            head.point_ms = chain.points().map(|point| point.ms).max().unwrap_or_default();
        }
        Ok((head, !is_own))
    }

    /// Uploads the WAL up to a confirmed point.
    async fn upload_wal(
        &mut self,
        options: &UploadOptions,
        source: &mut Source,
        point: Point,
        is_flush: bool,
        status: &watch::Sender<UploadStatus>,
    ) -> Result<(), OffsiteError> {
        let is_marker_due =
            is_flush || point.ms.saturating_sub(self.point_ms) >= MARKER_INTERVAL_MS;
        let mut needs_marker = is_marker_due && self.base.is_some();
        loop {
            let pending = point.position.saturating_sub(self.position);
            status.send_modify(|status| status.pending_bytes = pending);
            if pending == 0 && !needs_marker {
                return Ok(());
            }
            let chunk = next_chunk(self.position, point, self.base.is_some());
            let bytes = source.read(chunk.start..chunk.end.position).await?;
            if !self.has_history && source.timeline > 1 {
                let name = self.id.history(source.timeline);
                options.folder.put(&name, source.history.clone().into()).await?;
                self.has_history = true;
            }
            let size = bytes.len() as u64;
            options.folder.put(&self.id.chunk(chunk), bytes.into()).await?;
            (self.position, needs_marker) = (chunk.end.position, false);
            self.point_ms = self.point_ms.max(chunk.end.ms);
            if let Some(base) = &mut self.base {
                base.wal_bytes += size;
            }
            source.release(self.position).await?;
        }
    }

    /// Writes the manifest of a base backup that ended before `end`, whose WAL is uploaded.
    async fn finish_base(
        &mut self,
        options: &UploadOptions,
        end: Point,
    ) -> Result<(), OffsiteError> {
        let NextBase::Uploaded { id, start, archive } = &self.next_base else { return Ok(()) };
        let name = self.id.manifest(Base { end, start: *start, id: *id });
        let manifest = serde_json::to_vec(&archive.manifest).map_err(io::Error::from)?;
        options.folder.put(&name, manifest.into()).await?;
        let bytes = archive.compressed_bytes;
        tracing::info!(role = "db", bytes, "uploaded a base backup");
        (self.base, self.point_ms) = (Some(BaseAge { ms: end.ms, bytes, wal_bytes: 0 }), end.ms);
        (self.base_delay, self.base_problem) = (RETRY_DELAY, None);
        (self.next_base, self.next_retention) =
            (NextBase::NotBefore(Instant::now()), Instant::now());
        Ok(())
    }

    /// Starts a base backup and a retention pass if they are due. The WAL is uploaded to `point`.
    fn start_tasks(&mut self, options: &UploadOptions, point: Point, is_flush: bool) {
        let (now, folder) = (Instant::now(), &options.folder);
        if matches!(self.next_base, NextBase::NotBefore(time) if time <= now || is_flush)
            && self.base.is_none_or(|base| base.is_due(point.ms))
        {
            let (home, database) = (options.home.clone(), options.database.clone());
            let task = base::upload(home, database, folder.clone(), self.id.archive(point.ms));
            let (start, task) = (segment_start(point.position), rung_runtime::spawn(task));
            self.next_base = NextBase::Uploading { id: point.ms, start, task };
        }
        if self.base.is_some() && self.retention.is_none() && self.next_retention <= now {
            let pass = apply_retention(
                folder.clone(),
                options.cuts.clone(),
                self.id,
                point,
                options.keep_ms,
            );
            self.retention = Some(rung_runtime::spawn(pass));
            self.next_retention = now + RETENTION_INTERVAL;
        }
    }

    /// False if a retention pass has found that objects of this chain are missing.
    async fn is_intact(&mut self) -> bool {
        let Some(task) = self.retention.take_if(|task| task.is_finished()) else { return true };
        task.await.unwrap_or_else(|panic| Err(panic.into())).unwrap_or_else(|error| {
            tracing::warn!(role = "db", %error, "expired backups were not deleted");
            true
        })
    }
}

/// The next chunk on the way to `point`. The last one is a restore point if there is a base backup.
fn next_chunk(start: u64, point: Point, has_base: bool) -> Chunk {
    let position = point.position.clamp(start, segment_start(start) + SEGMENT);
    let ms = if has_base && position == point.position { point.ms } else { 0 };
    Chunk { end: Point { position, ms, ..point }, start }
}

/// Deletes expired objects, unless the current chain cannot restore `end`. Returns whether it can.
async fn apply_retention(
    folder: Repository,
    cuts: Option<Repository>,
    current: ChainId,
    end: Point,
    keep_ms: u64,
) -> Result<bool, OffsiteError> {
    let chains = list_chains(&folder).await?;
    let is_intact = chains.iter().filter(|chain| chain.id == current).any(|chain| {
        let base = chain.bases.iter().rfind(|base| base.end <= end);
        base.is_some_and(|base| chain.path(*base, end).is_ok())
    });
    if !is_intact {
        return Ok(false);
    }
    let expired =
        expired(&chains, current, retention_end(cuts, end.ms).await?.saturating_sub(keep_ms));
    for names in [expired.manifests, expired.others] {
        let folder = &folder;
        let deletions = stream::iter(names).map(|name| async move { folder.delete(&name).await });
        deletions.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
    }
    Ok(true)
}

/// While another shard prevents new cuts, the last one must stay restorable.
async fn retention_end(cuts: Option<Repository>, end_ms: u64) -> Result<u64, OffsiteError> {
    let Some(cuts) = cuts else { return Ok(end_ms) };
    Ok(cut::times(&cuts).await?.last().map_or(end_ms, |ms| end_ms.min(*ms)))
}

#[cfg(test)]
mod tests {
    use rung_api::BackupSecrets;
    use rung_proto::ClusterId;
    use rung_repository::{RecoveryKey, parse_target};

    use super::*;

    #[tokio::test]
    async fn a_shard_retains_what_the_last_cut_needs() {
        let dir = tempfile::tempdir().unwrap();
        let target = parse_target(dir.path().to_str().unwrap(), None, None).unwrap();
        let secrets = BackupSecrets {
            key: RecoveryKey::generate().expose(),
            access_key_id: String::new(),
            secret_access_key: String::new(),
            session_token: None,
        };
        let root = Repository::claim(&target, &secrets, ClusterId::random(), "lab").await.unwrap();
        let (shard, id) = (cut::shard_folder(&root, 1), ChainId::default());
        let point = |ms| Point { timeline: 1, position: ms, ms };
        for (start, ms) in [(0, 10), (10, 90)] {
            let (end, archive) = (point(ms), id.archive(ms));
            for name in
                [archive, id.manifest(Base { end, start, id: ms }), id.chunk(Chunk { end, start })]
            {
                shard.put(&name, "x".into()).await.unwrap();
            }
        }
        root.put("cuts/20.json", "x".into()).await.unwrap();
        for (cuts, bases) in [(Some(root), 2), (None, 1)] {
            assert!(apply_retention(shard.clone(), cuts, id, point(90), 0).await.unwrap());
            assert_eq!(list_chains(&shard).await.unwrap()[0].bases.len(), bases);
        }
    }

    #[test]
    fn only_the_last_chunk_of_a_round_is_a_restore_point() {
        let point = Point { timeline: 2, position: SEGMENT + 5, ms: 77 };
        let end = |start, has_base| next_chunk(start, point, has_base).end;
        assert_eq!(end(9, true), Point { timeline: 2, position: SEGMENT, ms: 0 });
        assert_eq!((end(SEGMENT, true), end(SEGMENT + 5, true)), (point, point));
        assert_eq!(end(SEGMENT, false), Point { ms: 0, ..point });
    }
}
