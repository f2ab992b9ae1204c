//! Bytes between a side that is fast and one that is slow.
//!
//! They lie in memory first and then in a file without a name, which ends with the process.
//! Reading goes on behind what was read, and may begin again; nothing is freed before all
//! of it is cleared. So a request can be sent twice, and what waits for a slow client takes
//! at most as much room as it may have at once.

use std::fs::File;
use std::future::Future;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rung_budget::{Budget, Permit, Tenant, min_free};
use tokio::task::{JoinHandle, spawn_blocking};

/// Most memory of one spool.
pub(crate) const MEMORY: usize = 1024 * 1024;
/// The unit in which memory is charged, and in which a file is written and read.
const PIECE: usize = 64 * 1024;
/// The memory of a spool's file: one piece each for filling, writing and reading.
const DISK_MEMORY: usize = 3 * PIECE;
/// Spools leave so much of a disk to others.
const RESERVE: u64 = 1 << 30;

/// The room that all spools of a balancer share.
#[derive(Debug)]
pub(crate) struct Buffers {
    memory: Arc<Budget>,
    /// Only counts each app's bytes. The limit is the free space at the time of a write.
    disk: Arc<Budget>,
    directory: Option<Arc<Path>>,
}

impl Buffers {
    pub fn new(memory: Arc<Budget>, directory: Option<PathBuf>) -> Buffers {
        let disk = Budget::new("spool-bytes", "", u64::MAX);
        Buffers { memory, disk, directory: directory.map(Arc::from) }
    }

    /// Half of the memory is reserved for spools with a file, which need much less of it.
    fn prefers_disk(&self) -> bool {
        let usage = self.memory.usage();
        self.directory.is_some() && usage.used > usage.max / 2
    }
}

pub(crate) struct Spool<'a> {
    pub buffers: &'a Buffers,
    /// It takes nothing more once it holds so much.
    most: u64,
    memory: Vec<u8>,
    tenant: Tenant,
    /// Memory that needs no permit, so that a small request takes no lock.
    uncharged: usize,
    permit: Option<Permit>,
    /// What did not fit into memory.
    disk: Option<Box<Disk>>,
    /// How much was read.
    position: u64,
}

impl<'a> Spool<'a> {
    pub fn new(buffers: &'a Buffers, tenant: Tenant, uncharged: usize, most: u64) -> Spool<'a> {
        Spool {
            buffers,
            most,
            memory: Vec::new(),
            tenant,
            uncharged,
            permit: None,
            disk: None,
            position: 0,
        }
    }

    pub fn len(&self) -> u64 {
        self.memory.len() as u64 + self.disk.as_ref().map_or(0, |disk| disk.len())
    }

    /// Whether nothing came since it was new or cleared.
    pub fn is_empty(&self) -> bool {
        self.memory.is_empty() && self.disk.is_none()
    }

    /// Whether everything was read.
    pub fn is_drained(&self) -> bool {
        self.position == self.len()
    }

    /// Ready with whether it takes more.
    pub fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.len() >= self.most {
            return Poll::Ready(false);
        }
        while self.disk.is_none() && self.free_bytes() == 0 {
            if self.grow().is_none() {
                return Poll::Ready(false);
            }
        }
        match &mut self.disk {
            Some(disk) => disk.poll_room(cx, || self.buffers.disk.held_by(self.tenant)),
            None => Poll::Ready(true),
        }
    }

    /// How much the next push can append within the memory that is charged.
    pub fn free_bytes(&self) -> usize {
        let charged = self.permit.as_ref().map_or(0, Permit::amount) as usize;
        match &self.disk {
            Some(disk) => PIECE.saturating_sub(disk.tail.len()),
            None => (self.uncharged + charged).saturating_sub(self.memory.len()),
        }
    }

    /// Adds a piece of memory or a file. Returns `None` if neither is available.
    fn grow(&mut self) -> Option<()> {
        let length = self.memory.len();
        if length < PIECE || (length < MEMORY && !self.buffers.prefers_disk()) {
            return self.charge(PIECE);
        }
        let directory = self.buffers.directory.clone()?;
        let space = self.buffers.disk.try_take(self.tenant, 0).ok()?;
        self.charge(DISK_MEMORY)?;
        self.disk = Some(Box::new(Disk::new(directory, space)));
        Some(())
    }

    fn charge(&mut self, bytes: usize) -> Option<()> {
        match &mut self.permit {
            Some(permit) => permit.try_grow(bytes as u64).ok()?,
            None => {
                self.permit = Some(self.buffers.memory.try_take(self.tenant, bytes as u64).ok()?)
            }
        }
        Some(())
    }

    /// Appends `data`, for which there is room.
    pub fn push(&mut self, data: &[u8]) {
        match &mut self.disk {
            Some(disk) => disk.tail.extend_from_slice(data),
            None => self.memory.extend_from_slice(data),
        }
    }

    /// Gets the next bytes ready for [`Spool::next`].
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.disk {
            Some(disk) if self.position >= self.memory.len() as u64 => {
                disk.poll_fill(cx, self.position - self.memory.len() as u64)
            }
            _ => Poll::Ready(Ok(())),
        }
    }

    /// The next bytes that were not read; none are left if it is empty.
    pub fn next(&self) -> &[u8] {
        match usize::try_from(self.position).ok().and_then(|at| self.memory.get(at..)) {
            Some(rest) if !rest.is_empty() => rest,
            _ => self.disk.as_ref().map_or(&[], |disk| {
                disk.at(self.position.saturating_sub(self.memory.len() as u64))
            }),
        }
    }

    /// The first `count` of the next bytes were read.
    pub fn consume(&mut self, count: usize) {
        self.position += count as u64;
        debug_assert!(self.position <= self.len());
    }

    /// Everything was read by other means.
    pub fn skip_all(&mut self) {
        self.position = self.len();
    }

    /// Reads from the beginning again.
    pub fn rewind(&mut self) {
        self.position = 0;
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        *self = Spool::new(self.buffers, self.tenant, self.uncharged, self.most);
    }
}

/// The part of a spool that lies in a file.
struct Disk {
    directory: Arc<Path>,
    file: Option<Arc<File>>,
    space: Permit,
    /// Bytes in the file.
    written: u64,
    /// Bytes that are on their way there, and give themselves back if they do not arrive.
    writing: Option<(usize, JoinHandle<Written>)>,
    /// What follows.
    tail: Vec<u8>,
    /// The disk took a piece no more.
    is_full: bool,
    /// What was read last, and where in the file it lies.
    window: Vec<u8>,
    window_at: u64,
    reading: Option<(u64, JoinHandle<io::Result<Vec<u8>>>)>,
}

type Written = Result<Arc<File>, (io::Error, Vec<u8>)>;

impl Disk {
    fn new(directory: Arc<Path>, space: Permit) -> Disk {
        Disk {
            directory,
            file: None,
            space,
            written: 0,
            writing: None,
            tail: Vec::new(),
            is_full: false,
            window: Vec::new(),
            window_at: 0,
            reading: None,
        }
    }

    fn len(&self) -> u64 {
        let writing = self.writing.as_ref().map_or(0, |(length, _)| *length);
        self.written + (writing + self.tail.len()) as u64
    }

    /// `held` returns the size of all files of this app.
    fn poll_room(&mut self, cx: &mut Context<'_>, held: impl Fn() -> u64) -> Poll<bool> {
        if self.tail.len() >= PIECE {
            // One piece is on its way while the next one fills.
            if ready!(self.poll_written(cx)).is_err()
                || self.is_full
                || self.space.try_grow(self.tail.len() as u64).is_err()
            {
                return Poll::Ready(false);
            }
            let (piece, file) = (std::mem::take(&mut self.tail), self.file.clone());
            let (directory, at, length) = (self.directory.clone(), self.written, piece.len());
            let reserve = RESERVE + min_free(held());
            let job = spawn_blocking(move || write(&directory, file, at, piece, reserve));
            self.writing = Some((length, job));
        }
        Poll::Ready(!self.is_full)
    }

    /// Ready when nothing is on its way to the file.
    fn poll_written(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some((length, job)) = &mut self.writing else { return Poll::Ready(Ok(())) };
        let result = ready!(Pin::new(job).poll(cx)).map_err(io::Error::other)?;
        let length = *length as u64;
        self.writing = None;
        match result {
            Ok(file) => {
                self.file = Some(file);
                self.written += length;
            }
            Err((error, mut piece)) => {
                tracing::warn!(role = "lb", %error, "cannot buffer a body on disk");
                piece.append(&mut self.tail);
                self.tail = piece;
                self.is_full = true;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// The bytes from `position` on that are in memory.
    fn at(&self, position: u64) -> &[u8] {
        let part = |bytes: &Vec<u8>, start: u64| {
            let at = usize::try_from(position.checked_sub(start)?).ok()?;
            (at < bytes.len()).then_some(at)
        };
        if let Some(at) = part(&self.window, self.window_at) {
            return &self.window[at..];
        }
        match &self.writing {
            None => part(&self.tail, self.written).map_or(&[], |at| &self.tail[at..]),
            Some(_) => &[],
        }
    }

    /// Ready when [`Disk::at`] has something for `position`, if there is anything.
    fn poll_fill(&mut self, cx: &mut Context<'_>, position: u64) -> Poll<io::Result<()>> {
        loop {
            if position >= self.len() || !self.at(position).is_empty() {
                return Poll::Ready(Ok(()));
            }
            if position >= self.written {
                ready!(self.poll_written(cx))?;
                continue;
            }
            let Some((at, job)) = &mut self.reading else {
                let Some(file) = self.file.clone() else {
                    return Poll::Ready(Err(io::ErrorKind::NotFound.into()));
                };
                let length = (self.written - position).min(PIECE as u64) as usize;
                let job = spawn_blocking(move || {
                    let mut bytes = vec![0; length];
                    file.read_exact_at(&mut bytes, position).map(|()| bytes)
                });
                self.reading = Some((position, job));
                continue;
            };
            let at = *at;
            let read = ready!(Pin::new(job).poll(cx));
            self.reading = None;
            self.window = read.map_err(io::Error::other)??;
            self.window_at = at;
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The end of a large file takes its time.
        if let Some(file) = self.file.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

fn write(
    directory: &Path,
    file: Option<Arc<File>>,
    at: u64,
    piece: Vec<u8>,
    reserve: u64,
) -> Written {
    let write = || {
        let room = rustix::fs::statvfs(directory)?;
        if room.f_bavail.saturating_mul(room.f_frsize) < reserve + piece.len() as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = match file {
            Some(file) => file,
            None => Arc::new(tempfile::tempfile_in(directory)?),
        };
        file.write_all_at(&piece, at)?;
        Ok(file)
    };
    write().map_err(|error| (error, piece))
}

#[cfg(test)]
mod tests;
