//! Uploads the archive of one shard, in rounds.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rung_backup::{Reporter, UPLOAD_INTERVAL};
use rung_host::machine::clock::now_ms;
use rung_pages::archive::ArchiveId;
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_shard::Shard;
use tokio::time::{Instant, sleep};

use super::base::{Base, BaseUpload};
use super::index::{self, COMPRESSED};
use super::marker::Marker;
use super::points::IDLE_MARKER_MS;
use super::retention::Retention;
use super::round::{CONFIRM_TIMEOUT, Round};
use super::spool::Spool;
use super::{ExternalData, ExternalSource, ExternalUploader, disk_failure, list_shard};
use crate::backup::ancestry::{self, Ancestry};
use crate::local::replicas::{ReplicaRecord, Storage};
use crate::supervisor::work::blocking;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a round or a base is in progress.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the log may lack entries that the replica has already applied.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_READS_PER_STEP: usize = 16;
const COMPRESSION_LEVEL: i32 = 1;

/// The replica to back up, and its destination.
#[derive(Clone)]
pub struct Source {
    pub storage: Storage,
    pub record: ReplicaRecord,
    pub shard: Shard,
    /// The store's folder.
    pub folder: Repository,
    pub keep_ms: u64,
    pub external: Option<Arc<dyn ExternalData>>,
}

impl Source {
    /// A restore can join shards only if it can distinguish an idle one from a stalled one.
    fn is_sharded(&self) -> bool {
        let state = self.storage.host.control.state();
        state.databases.get(&self.record.database).is_some_and(|store| store.shards.len() > 1)
    }
}

/// The chain in the target that the spool continues.
struct Chain {
    base: Base,
    /// The weight of the entries after the base.
    weight: u64,
    marker: Option<Marker>,
}

pub struct Uploader {
    source: Source,
    /// The number of the folder for this history, and that folder.
    branch: u64,
    folder: Repository,
    spool: Spool,
    external: Option<Box<dyn ExternalUploader>>,
    /// `None` until the first base is uploaded, and after a gap.
    chain: Option<Chain>,
    base: Option<BaseUpload>,
    /// Why the last base failed. Entries are still uploaded.
    base_failure: Option<Failure>,
    next_base: Instant,
    round: Option<Round>,
    next_round: Instant,
    is_flush_due: bool,
    retention: Retention,
}

impl Uploader {
    /// Continues the chain in the target, if it is intact and a part of the store's history.
    pub async fn open(source: Source) -> Result<Self, Failure> {
        // Before the listing, because the previous uploader may still be finishing its work.
        let round = Round::begin(&source.shard, true).await?;
        let ReplicaRecord { database, shard, generation, group, .. } = source.record.clone();
        let shard_folder = source.folder.folder(&index::shard_folder(shard));
        let folder_of = |branch| shard_folder.folder(&index::generation_folder(branch));
        let newest = list_shard(&source.folder, shard).await?.generations.pop_last();
        let (newest, files) = newest.unwrap_or_default();
        let mut end = match files.markers.last() {
            Some(marker) => Marker::of(marker).read(&folder_of(newest)).await?,
            None => None,
        };
        let ancestry = match end {
            Some(end) => ancestry::of(end, &source.shard).await.map_err(|error| {
                Failure::new(Code::NoQuorum, "the newest commit cannot be confirmed").because(error)
            })?,
            None => Ancestry::Unknown,
        };
        if ancestry == Ancestry::Diverged {
            source.storage.host.report_diverged_backup(&database);
        }
        // Sequence numbers are unique only within one history. The target supplies the number of
        // the next one, because everything in the cluster can be reverted.
        let is_same = ancestry == Ancestry::Own || files.files().next().is_none();
        let branch = generation.max(newest + u64::from(!is_same));
        if branch != newest {
            Round::begin(&source.shard, true).await?;
        }
        let found = files
            .newest_chain()
            .zip(files.markers.last())
            .filter(|_| branch == newest && ancestry != Ancestry::Diverged);
        let chain = found.map(|(found, marker)| Chain {
            base: Base { bytes: found.base.bytes, taken_ms: found.base.last_ms },
            weight: found.entries.iter().map(|file| index::weight(file.bytes)).sum(),
            marker: Some(Marker::of(marker)),
        });
        end.take_if(|_| chain.is_none());
        let folder = folder_of(branch);
        let cluster = source.storage.host.control.state().cluster.id;
        let id = ArchiveId::of(&format!("{cluster:?} {group} {shard}"));
        let external = source.external.as_ref().map(|external| {
            let (folder, keep_ms) = (source.folder.clone(), source.keep_ms);
            external.uploader(ExternalSource { store: database, folder, keep_ms })
        });
        Ok(Self {
            spool: Spool::new(source.storage.spool_dir().await?, id, end).await?,
            source,
            branch,
            folder,
            external,
            chain,
            base: None,
            base_failure: None,
            next_base: Instant::now(),
            round: Some(round),
            next_round: Instant::now() + UPLOAD_INTERVAL,
            is_flush_due: false,
            retention: Retention::default(),
        })
    }

    pub fn flush(&mut self) {
        self.retention.retry();
        self.is_flush_due = true;
    }

    /// Starts a new base backup, and reports no progress until that is complete.
    pub fn abandon_chain(&mut self) {
        tracing::warn!("the backup is damaged; starting a new base backup");
        (self.chain, self.base, self.is_flush_due) = (None, None, true);
    }

    /// Whether it can continue after an error. If not, a new uploader starts from the target.
    pub fn can_retry(&self) -> bool {
        self.spool.state.next_index.is_some()
    }

    /// Does the work that is due. Returns the delay until the next step.
    pub async fn step(&mut self, reporter: &mut Reporter) -> Result<Duration, Failure> {
        self.poll_base(reporter).await?;
        let had_failed = self.retention.failure.is_some();
        if self.retention.found_broken_chain().await && self.chain.take().is_some() {
            tracing::warn!("files are missing from the backup; starting a new base backup");
            self.next_round = Instant::now();
        }
        // The next round withdraws the reported problem.
        if had_failed && self.retention.failure.is_none() {
            self.next_round = Instant::now();
        }
        if self.round.is_none() && (self.is_flush_due || self.next_round <= Instant::now()) {
            self.round = Some(Round::begin(&self.source.shard, self.is_flush_due).await?);
            (self.next_round, self.is_flush_due) = (Instant::now() + UPLOAD_INTERVAL, false);
        }
        let has_more = self.upload_log(reporter).await?;
        if let Some(round) = self.round.filter(|round| self.has_spooled(round)) {
            self.finish_round(round, reporter).await?;
            self.round = None;
        }
        let is_busy = self.round.is_some() || self.base.is_some() || self.is_flush_due;
        Ok(match (has_more, is_busy) {
            (true, _) => Duration::ZERO,
            (false, true) => BUSY_INTERVAL,
            (false, false) => POLL_INTERVAL,
        })
    }

    /// Whether finished files have the round's commits, or only a new base can provide them.
    fn has_spooled(&self, round: &Round) -> bool {
        let spooled = &self.spool.state;
        spooled.next_index.is_none() || spooled.end.is_some() && spooled.sequence >= round.sequence
    }

    /// Moves the log into files and uploads the finished ones. Returns whether more is waiting.
    async fn upload_log(&mut self, reporter: &mut Reporter) -> Result<bool, Failure> {
        for _ in 0..MAX_READS_PER_STEP {
            if self.round.is_some_and(|round| self.spool.state.sequence >= round.sequence) {
                self.spool.close_file().await?;
            }
            self.upload_files(reporter).await?;
            let is_done = self.round.is_some_and(|round| self.has_spooled(&round));
            if is_done || !self.spool.read_log(&self.source.shard, u64::MAX).await? {
                self.check_chain().await?;
                return Ok(false);
            }
        }
        self.upload_files(reporter).await.map(|()| true)
    }

    /// Notices that the chain has ended, or that the log does not lead to the round's commit.
    async fn check_chain(&mut self) -> Result<(), Failure> {
        let spooled = self.spool.state;
        let has_diverged = self.round.is_some_and(|round| {
            let is_late = Duration::from_millis(now_ms().saturating_sub(round.started_ms));
            spooled.next_index > Some(round.log_index)
                && spooled.sequence < round.sequence
                && is_late > CONFIRM_TIMEOUT + LOG_TIMEOUT
        });
        if has_diverged {
            self.spool.end_chain("there is a gap between the backup and the log").await?;
        }
        if self.spool.state.next_index.is_none() {
            if self.chain.take().is_some() {
                self.next_round = Instant::now();
            }
            self.base.iter_mut().for_each(|base| base.is_continued = false);
        }
        Ok(())
    }

    async fn upload_files(&mut self, reporter: &mut Reporter) -> Result<(), Failure> {
        for path in self.spool.finished().await? {
            let (name, bytes, reader) = compress(&path).await?;
            reporter.pending(bytes);
            self.upload_external().await?;
            self.folder.put_reader(&name, reader).await?;
            blocking(move || std::fs::remove_file(path).map_err(disk_failure)).await?;
            reporter.pending(0);
            self.chain.iter_mut().for_each(|chain| chain.weight += index::weight(bytes));
            self.base.iter_mut().for_each(|base| base.weight += index::weight(bytes));
        }
        Ok(())
    }

    async fn upload_external(&mut self) -> Result<(), Failure> {
        match &mut self.external {
            Some(external) => external.upload().await,
            None => Ok(()),
        }
    }

    async fn finish_round(&mut self, round: Round, reporter: &mut Reporter) -> Result<(), Failure> {
        // This also tells a new uploader's store which of its data is off site.
        self.upload_external().await?;
        if let Some((chain, end)) = self.chain.as_mut().zip(self.spool.state.end) {
            let (sequence, complete_ms) = (end.position.sequence, round.started_ms);
            let is_current = |marker: Marker| {
                marker.sequence == sequence && complete_ms < marker.complete_ms + IDLE_MARKER_MS
            };
            if round.is_flush || self.source.is_sharded() || !chain.marker.is_some_and(is_current) {
                let marker = Marker::write(&self.folder, end, complete_ms, chain.marker).await?;
                chain.marker = Some(marker);
            }
            reporter.complete(complete_ms, chain.marker.map_or(complete_ms, |it| it.complete_ms));
            let uploaded = Marker { sequence, complete_ms };
            self.retention.start_if_due(
                &self.source,
                self.branch,
                uploaded,
                self.external.as_deref(),
            );
        }
        let problem = self.base_failure.clone().or_else(|| self.retention.failure.clone());
        if let Some(problem) = problem.or_else(|| self.external.as_ref()?.warning()) {
            reporter.failed(&problem);
        }
        let is_due = self.chain.as_ref().is_none_or(|Chain { base, weight, .. }| {
            index::is_base_due(base.bytes, base.taken_ms, *weight, self.source.keep_ms, now_ms())
        });
        if is_due && self.base.is_none() && (round.is_flush || self.next_base <= Instant::now()) {
            self.begin_base(round, reporter).await?;
        }
        Ok(())
    }

    async fn begin_base(&mut self, round: Round, reporter: &mut Reporter) -> Result<(), Failure> {
        let shard = self.source.shard.clone();
        let snapshot = shard.snapshot().await.map_err(|error| {
            Failure::new(Code::DiskFailed, "the replica's pages cannot be read").because(error)
        })?;
        let (header, deadline) = (*snapshot.header(), Instant::now() + LOG_TIMEOUT);
        let taken_ms = now_ms().max(shard.newest_entry_ms());
        // The chain must reach the base, or the times just before the base would be a gap.
        while self.spool.state.next_index.is_some_and(|next| next <= header.log_index) {
            if self.spool.read_log(&shard, header.log_index).await? {
                self.upload_files(reporter).await?;
            } else if Instant::now() < deadline {
                sleep(BUSY_INTERVAL).await;
            } else {
                break;
            }
        }
        let spooled = self.spool.state;
        let continues =
            spooled.next_index.is_some() && spooled.sequence == header.position.sequence;
        // In a continuous chain a base has the time of its last commit.
        let taken_ms = if continues && self.chain.is_some() { 0 } else { taken_ms };
        self.upload_external().await?;
        let free_bytes = self.spool.free_bytes().await?;
        let Some(job) = self.spool.begin_base(header, taken_ms).await? else {
            // The snapshot is in the middle of a large commit.
            self.next_round = Instant::now();
            return Ok(());
        };
        self.chain.take_if(|_| !continues);
        let folder = self.folder.clone();
        self.base = Some(BaseUpload::start(folder, (job, snapshot), round.started_ms, free_bytes));
        Ok(())
    }

    async fn poll_base(&mut self, reporter: &mut Reporter) -> Result<(), Failure> {
        let Some(upload) = &mut self.base else { return Ok(()) };
        let result = if upload.is_finished() {
            upload.result().await
        } else if upload.endangers_disk(self.spool.free_bytes().await?) {
            Err(Failure::new(Code::DiskFull, "the upload of a base backup was aborted")
                .because("the node's disk is almost full"))
        } else {
            return Ok(());
        };
        let Some(upload) = self.base.take() else { return Ok(()) };
        self.base_failure = result.as_ref().err().cloned();
        match result {
            Ok(base) => {
                tracing::info!(bytes = base.bytes, "uploaded a base backup");
                let point_ms = base.taken_ms;
                let marker = self.chain.take().and_then(|chain| chain.marker);
                self.chain =
                    upload.is_continued.then_some(Chain { base, weight: upload.weight, marker });
                // Otherwise the next round reports, once its marker is in the target.
                if !upload.is_continued {
                    reporter.complete(upload.complete_ms, point_ms);
                }
                self.is_flush_due = true;
            }
            Err(failure) => {
                reporter.failed(&failure);
                // Without a chain nothing is backed up until a base succeeds.
                let rounds = if self.chain.is_some() { 30 } else { 0 };
                self.next_base = Instant::now() + UPLOAD_INTERVAL * rounds;
            }
        }
        Ok(())
    }
}

/// Returns a spooled file's name in the target, its size, and its compressed bytes.
async fn compress(path: &Path) -> Result<(String, u64, Box<dyn std::io::Read + Send>), Failure> {
    let name = format!("{}{COMPRESSED}", path.file_name().unwrap_or_default().to_string_lossy());
    let path = path.to_owned();
    let open = move || {
        let file = std::fs::File::open(path)?;
        Ok((file.metadata()?.len(), zstd::stream::read::Encoder::new(file, COMPRESSION_LEVEL)?))
    };
    let (bytes, reader) = blocking(move || open().map_err(disk_failure)).await?;
    Ok((name, bytes, Box::new(reader)))
}
