//! Moves committed entries from a replica's log into archive files on the local disk.
//!
//! The spool holds about one file. While that awaits its upload, the log retains what follows.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rung_pages::archive::{
    ArchiveError, ArchiveId, ArchiveWriter, BaseJob, ChainEnd, WriterOptions,
};
use rung_pages::{Entry, SnapshotHeader};
use rung_proto::{Code, Failure};
use rung_shard::{LoggedEntries, LoggedEntry, Shard};

use super::{archive_failure, disk_failure, free_bytes};
use crate::supervisor::work::{ScratchDir, blocking};

const READ_BYTES: usize = 4 << 20;
/// A commit is never split across files. One above this size is replaced by a new base.
const MAX_FILE_BYTES: u64 = 256 << 20;

pub struct Spool {
    writer: Arc<Mutex<ArchiveWriter>>,
    /// A copy of the writer's state, so that reading it never waits for the disk.
    pub state: SpoolState,
    dir: ScratchDir,
}

#[derive(Clone, Copy, Default)]
pub struct SpoolState {
    /// The next log index to read. `None` when a new chain must begin with a base.
    pub next_index: Option<u64>,
    /// The sequence number of the last whole commit.
    pub sequence: u64,
    /// `None` while a file is open.
    pub end: Option<ChainEnd>,
    pub open_bytes: u64,
}

impl Spool {
    pub async fn new(
        dir: ScratchDir,
        id: ArchiveId,
        end: Option<ChainEnd>,
    ) -> Result<Self, Failure> {
        let path = dir.path().to_owned();
        let writer = blocking(move || {
            ArchiveWriter::open(&path, id, "spool", WriterOptions::default())
                .map_err(archive_failure)
        });
        let writer = Arc::new(Mutex::new(writer.await?));
        let mut spool = Self { writer, state: SpoolState::default(), dir };
        let resume = move |writer: &mut ArchiveWriter| {
            end.into_iter().for_each(|end| writer.resume(end));
            Ok(())
        };
        spool.write(resume).await?;
        Ok(spool)
    }

    /// Any error ends the chain.
    async fn write<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut ArchiveWriter) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, Failure> {
        let writer = Arc::clone(&self.writer);
        self.state = SpoolState::default();
        let written = blocking(move || {
            let mut writer = writer.lock();
            let result = work(&mut writer).map_err(archive_failure)?;
            let state = SpoolState {
                next_index: writer.next_index(),
                sequence: writer.last().map_or(0, |(position, _)| position.sequence),
                end: writer.chain_end(),
                open_bytes: writer.open_bytes(),
            };
            Ok((result, state))
        });
        let (result, state) = written.await?;
        self.state = state;
        Ok(result)
    }

    /// Appends the next part of the log, up to an index. Returns whether there was any.
    pub async fn read_log(&mut self, shard: &Shard, through: u64) -> Result<bool, Failure> {
        let Some(from) = self.state.next_index.filter(|from| *from <= through) else {
            return Ok(false);
        };
        let read = shard.read_log(from, READ_BYTES).await.map_err(|error| {
            Failure::new(Code::DiskFailed, "the replica's log cannot be read").because(error)
        })?;
        let LoggedEntries::Next(mut entries, next) = read else {
            self.end_chain("the log no longer has the next entries").await?;
            return Ok(false);
        };
        if next == from {
            return Ok(false);
        }
        let mut next = next.min(through.saturating_add(1));
        // Stop between two commits if possible, since only there a file can be closed.
        if let Some(last) = entries.iter().rfind(|it| it.index < next && ends_commit(it)) {
            next = last.index + 1;
        }
        entries.retain(|entry| entry.index < next);
        let append = move |writer: &mut ArchiveWriter| {
            writer.take(entries.iter().map(|it| (it.index, it.at_ms, &it.entry[..])), next)
        };
        self.write(append).await?;
        if self.state.open_bytes > (self.free_bytes().await? / 2).min(MAX_FILE_BYTES) {
            self.end_chain("a commit is too large for the spool").await?;
        }
        Ok(true)
    }

    pub async fn free_bytes(&self) -> Result<u64, Failure> {
        free_bytes(self.dir.path().to_owned()).await
    }

    /// Finishes the open file, unless it ends within a commit.
    pub async fn close_file(&mut self) -> Result<(), Failure> {
        if self.state.open_bytes == 0 {
            return Ok(());
        }
        self.write(ArchiveWriter::close_file).await
    }

    pub async fn end_chain(&mut self, why: &str) -> Result<(), Failure> {
        tracing::warn!(why, "the backup continues with a new base backup");
        let dir = self.dir.path().to_owned();
        self.write(ArchiveWriter::end_chain).await?;
        let remove = move || files(&dir, "partial")?.iter().try_for_each(std::fs::remove_file);
        blocking(move || remove().map_err(disk_failure)).await
    }

    /// See [`ArchiveWriter::begin_base`].
    pub async fn begin_base(
        &mut self,
        snapshot: SnapshotHeader,
        taken_ms: u64,
    ) -> Result<Option<BaseJob>, Failure> {
        self.write(move |writer| writer.begin_base(&snapshot, taken_ms)).await
    }

    /// The finished files, the oldest first.
    pub async fn finished(&self) -> Result<Vec<PathBuf>, Failure> {
        let dir = self.dir.path().to_owned();
        blocking(move || files(&dir, "rung").map_err(disk_failure)).await
    }
}

fn ends_commit(entry: &LoggedEntry) -> bool {
    !matches!(Entry::decode(&entry.entry), Ok(Entry::Pages(part)) if part.part + 1 < part.parts)
}

fn files(dir: &std::path::Path, extension: &str) -> std::io::Result<Vec<PathBuf>> {
    let paths = std::fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = paths.collect::<std::io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|it| it == extension));
    paths.sort();
    Ok(paths)
}
