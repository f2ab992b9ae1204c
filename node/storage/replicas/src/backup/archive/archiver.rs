//! Writing one archive: what the log has goes into it, and now and then a base.

use std::path::PathBuf;
use std::time::Duration;

use rung_api::ArchiveSetting;
use rung_api::soft::ArchiveStatus;
use rung_host::machine::clock::now_ms;
use rung_pages::Snapshot;
use rung_pages::archive::{ArchiveError, ArchiveId, ArchiveWriter, Intake, WriterOptions};
use rung_shard::{LoggedEntries, LoggedEntry, Shard, ShardError, Token};
use tokio::task::{JoinError, JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};

use super::shard_dir;
use crate::backup::ancestry::{self, Ancestry};

/// Bytes that are read of the log at once.
const PIECE: usize = 4 << 20;
/// Pieces in one step.
const PIECES: usize = 16;
/// A base that could not be made is tried again after this, in milliseconds.
const BASE_AGAIN_MS: u64 = 30_000;
/// How long a group may take to tell what it has applied, and between two looks.
const TOLD: Duration = Duration::from_secs(5);
const TOLD_AGAIN: Duration = Duration::from_millis(10);
/// What cannot be read after so long, in milliseconds, does not come any more.
const OTHER_MS: u64 = 10_000;

/// Why a step of archiving failed.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Shard(#[from] ShardError),
    #[error(transparent)]
    Thread(#[from] JoinError),
}

/// The size of a base and when it was taken.
type Base = Result<(u64, u64), ArchiveError>;

/// Writes the archive of a shard.
pub struct Archiver {
    writer: Box<ArchiveWriter>,
    base: Option<JoinHandle<Base>>,
    base_again_ms: u64,
    /// The earliest time of the next base. Before it, the previous generation may have served.
    min_base_ms: u64,
    /// What the copy showed and the archive did not have, and since when.
    lacks: Option<(Token, u64)>,
    status: ArchiveStatus,
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, StepError> {
    let done = spawn_blocking(work).await?;
    Ok(done?)
}

impl Archiver {
    /// Goes on with what is in the directory.
    ///
    /// # Errors
    /// Why it cannot.
    pub async fn open(
        setting: ArchiveSetting,
        shard: u32,
        id: ArchiveId,
        writer: String,
    ) -> Result<Self, StepError> {
        let options = WriterOptions {
            keep_ms: setting.keep_ms,
            base_ms: setting.base_ms,
            ..WriterOptions::default()
        };
        let status = ArchiveStatus { dir: setting.dir.clone(), ..ArchiveStatus::default() };
        let dir = PathBuf::from(setting.dir);
        let writer = blocking(move || {
            if !dir.is_dir() {
                return Err(ArchiveError::Missing(dir));
            }
            let dir = shard_dir(&dir, shard);
            if let Err(source) = std::fs::create_dir_all(&dir) {
                return Err(ArchiveError::Io { what: "create", path: dir, source });
            }
            ArchiveWriter::open(&dir, id, &writer, options)
        });
        let mut opened = Self {
            writer: Box::new(writer.await?),
            base: None,
            base_again_ms: 0,
            min_base_ms: 0,
            lacks: None,
            status,
        };
        opened.note();
        Ok(opened)
    }

    /// Whether the archive has commits that the store has lost, as after a revert of its machine.
    pub async fn has_diverged(&mut self, shard: &Shard) -> Result<bool, StepError> {
        let Some(end) = self.writer.chain_end() else { return Ok(false) };
        Ok(ancestry::of(end, shard).await? == Ancestry::Diverged)
    }

    /// Moves the shard's files into a subdirectory, which is an archive of its own.
    pub async fn set_aside(self, shard: u32) -> Result<(), StepError> {
        let dir = PathBuf::from(&self.status.dir);
        blocking(move || {
            let aside = dir.join(format!("diverged-{}", now_ms()));
            std::fs::create_dir_all(&aside)
                .and_then(|()| std::fs::rename(shard_dir(&dir, shard), shard_dir(&aside, shard)))
                .map_err(|source| ArchiveError::Io { what: "set aside", path: dir, source })
        })
        .await
    }

    /// Ends the chain of an earlier generation, whose log indexes mean nothing in this group.
    pub async fn enter_generation(mut self, shard: &Shard) -> Result<Self, StepError> {
        let generation = shard.position().generation.0;
        if self.writer.last().is_none_or(|(last, _)| last.generation >= generation) {
            return Ok(self);
        }
        (self.min_base_ms, self.status.log_index) = (now_ms(), 0);
        self.end_chain().await
    }

    pub fn status(&self) -> ArchiveStatus {
        self.status.clone()
    }

    /// Archives what is new.
    ///
    /// # Errors
    /// Why it could not; it must be opened again.
    pub async fn step(mut self, shard: &Shard) -> Result<Self, StepError> {
        self = self.finish_base().await?;
        if self.base.is_none()
            && self.writer.is_base_due(now_ms())
            && now_ms() >= self.base_again_ms
        {
            self = self.begin_base(shard).await?;
        }
        for _ in 0..PIECES {
            let Some(from) = self.writer.next_index() else { return Ok(self) };
            let (settled, asked_ms) = (shard.position(), now_ms());
            match shard.read_log(from, PIECE).await? {
                LoggedEntries::Purged => {
                    self.count_gap("the log was purged");
                    self = self.end_chain().await?;
                }
                LoggedEntries::Next(entries, next) if entries.is_empty() && next == from => {
                    self = self.compare(settled, asked_ms).await?;
                    break;
                }
                LoggedEntries::Next(entries, next) => self = self.take(entries, next).await?,
            }
        }
        let rested = blocking(move || {
            self.writer.rest(now_ms())?;
            Ok(self)
        });
        let mut rested = rested.await?;
        rested.note();
        Ok(rested)
    }

    /// Looks whether the archive has what the copy shows, when there was nothing to read.
    /// What the group tells of itself may be a moment older. A copy of another history,
    /// after a recovery, never comes to what is archived: it needs a base of its own.
    async fn compare(mut self, settled: Token, asked_ms: u64) -> Result<Self, StepError> {
        let Some((last, _)) = self.writer.last() else { return Ok(self) };
        let has = |seen: &Token| last.sequence >= seen.sequence && last.epoch >= seen.epoch;
        if let Some((_, at_ms)) = self.lacks.take_if(|(seen, _)| has(seen)) {
            self.status.complete_ms = at_ms;
        }
        if has(&settled) {
            (self.status.complete_ms, self.lacks) = (asked_ms, None);
            return Ok(self);
        }
        let (_, since_ms) = *self.lacks.get_or_insert((settled, asked_ms));
        if asked_ms.saturating_sub(since_ms) < OTHER_MS {
            return Ok(self);
        }
        self.lacks = None;
        self.count_gap("the log lacks commits that the replica has");
        self.end_chain().await
    }

    fn count_gap(&mut self, cause: &str) {
        self.status.gaps += 1;
        let (dir, after) = (&self.status.dir, self.status.sequence);
        tracing::warn!(dir, after, cause, "an archive has a gap until its next base backup");
    }

    async fn end_chain(mut self) -> Result<Self, StepError> {
        blocking(move || self.writer.end_chain().map(|()| self)).await
    }

    async fn take(mut self, entries: Vec<LoggedEntry>, next: u64) -> Result<Self, StepError> {
        blocking(move || {
            let entries = entries.iter().map(|one| (one.index, one.at_ms, &one.entry[..]));
            if self.writer.take(entries, next)? == Intake::Gap {
                self.count_gap("a log entry does not continue the archive");
            }
            Ok(self)
        })
        .await
    }

    /// Takes the pages as they are now, after everything that they have, and writes them
    /// while entries go on.
    async fn begin_base(mut self, shard: &Shard) -> Result<Self, StepError> {
        self.base_again_ms = now_ms().saturating_add(BASE_AGAIN_MS);
        let snapshot = shard.snapshot().await?;
        let header = *snapshot.header();
        let until = Instant::now() + TOLD;
        while let Some(from) = self.writer.next_index().filter(|next| *next <= header.log_index) {
            let piece = shard.read_log(from, PIECE).await?;
            match piece {
                LoggedEntries::Next(mut entries, next) if next > from => {
                    entries.retain(|entry| entry.index <= header.log_index);
                    self = self.take(entries, next.min(header.log_index + 1)).await?;
                }
                // The group has not told yet that it applied them.
                LoggedEntries::Next(..) if Instant::now() < until => sleep(TOLD_AGAIN).await,
                // The base closes the gap.
                LoggedEntries::Next(..) | LoggedEntries::Purged => {
                    self.count_gap("the log does not reach the new base");
                    self = self.end_chain().await?;
                }
            }
        }
        let newest_ms = match shard.newest_entry_ms() {
            0 => now_ms(),
            newest => newest.max(self.min_base_ms),
        };
        let begun = blocking(move || Ok((self.writer.begin_base(&header, newest_ms)?, self)));
        let job;
        (job, self) = begun.await?;
        match job {
            // In the middle of a large commit: it is over in a moment.
            None => self.base_again_ms = 0,
            Some(job) => {
                let mut snapshot: Snapshot = snapshot;
                self.base = Some(spawn_blocking(move || {
                    let taken_ms = job.taken_ms();
                    job.write(&mut snapshot).map(|bytes| (bytes, taken_ms))
                }));
            }
        }
        Ok(self)
    }

    async fn finish_base(mut self) -> Result<Self, StepError> {
        let Some(base) = self.base.take_if(|base| base.is_finished()) else { return Ok(self) };
        // What follows is worth nothing without a base.
        let (bytes, taken_ms) = base.await??;
        tracing::info!(bytes, "wrote a new base backup to an archive");
        blocking(move || self.writer.note_base(bytes, taken_ms, now_ms()).map(|()| self)).await
    }

    fn note(&mut self) {
        let status = &mut self.status;
        status.problem = None;
        status.base_ms = self.writer.base_ms();
        // Nothing that an unfinished base stands for may be forgotten.
        if self.base.is_none() {
            status.log_index = self.writer.next_index().map_or(0, |next| next - 1);
        }
        if let Some((position, at_ms)) = self.writer.last() {
            (status.sequence, status.at_ms) = (position.sequence, at_ms);
        }
    }

    /// Leaves a whole file to who goes on.
    pub async fn end(self) {
        if let Err(error) = self.end_chain().await {
            tracing::warn!(%error, "an archive file could not be finalized");
        }
    }
}
