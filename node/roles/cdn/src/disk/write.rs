//! Writing cache files. The system calls run on the disk thread or in the blocking pool.

use std::fs::{File, OpenOptions};
use std::future::poll_fn;
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::format::{self, BLOCK};
use super::jobs::Job;
use super::{Disk, DiskBody};
use crate::cache::Cache;
use crate::live::{Batch, LiveBody, Mode};
use crate::object::{Content, Object};

/// Appends a body to a new file and computes its checksums.
pub(super) struct FileWriter {
    file: Arc<File>,
    length: u64,
    checksums: Vec<u32>,
    /// The checksum of the incomplete last block.
    hasher: crc32fast::Hasher,
}

impl FileWriter {
    pub fn create(path: &Path) -> io::Result<FileWriter> {
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        let hasher = crc32fast::Hasher::new();
        Ok(FileWriter { file: Arc::new(file), length: 0, checksums: Vec::new(), hasher })
    }

    pub fn append(&mut self, chunks: &[Bytes]) -> io::Result<()> {
        let filled = chunks.iter().filter(|chunk| !chunk.is_empty());
        let mut slices: Vec<_> = filled.map(|chunk| IoSlice::new(chunk)).collect();
        let mut unwritten = &mut slices[..];
        while !unwritten.is_empty() {
            match (&*self.file).write_vectored(unwritten)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => IoSlice::advance_slices(&mut unwritten, count),
            }
        }
        chunks.iter().for_each(|chunk| self.hash(chunk));
        Ok(())
    }

    fn hash(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let (part, rest) =
                data.split_at(data.len().min((BLOCK - self.length % BLOCK) as usize));
            self.hasher.update(part);
            self.length += part.len() as u64;
            if self.length.is_multiple_of(BLOCK) {
                self.checksums.push(std::mem::take(&mut self.hasher).finalize());
            }
            data = rest;
        }
    }

    /// Appends the metadata. Returns the file and the checksums of `body`.
    pub fn finish(
        mut self,
        key: &[u8],
        object: &Object,
        body: &DiskBody,
    ) -> io::Result<(Arc<File>, Box<[u32]>)> {
        if !self.length.is_multiple_of(BLOCK) {
            self.checksums.push(self.hasher.finalize());
        }
        format::write_metadata(&self.file, key, object, body, &self.checksums)?;
        body.trust(&self.file)?;
        Ok((self.file, self.checksums.into()))
    }
}

/// Disk space for a file that is being written. Dropping it deletes an incomplete file.
#[derive(Debug)]
pub struct Reservation {
    disk: Arc<Disk>,
    id: u64,
    bytes: u64,
}

impl Disk {
    /// Evicts responses to make space for a body of `bytes`.
    pub fn reserve(self: &Arc<Self>, bytes: u64) -> Option<Reservation> {
        let id = self.next_id.fetch_add(1, Relaxed);
        let mut reservation = Reservation { disk: Arc::clone(self), id, bytes: 0 };
        reservation.grow_to(bytes).then_some(reservation)
    }
}

impl Reservation {
    fn temporary_path(&self) -> PathBuf {
        format::temporary_path(&self.disk.directory, self.id)
    }

    fn grow_to(&mut self, bytes: u64) -> bool {
        let (disk, more) = (&self.disk, bytes.saturating_sub(self.bytes));
        if more == 0 {
            return true;
        }
        let grow = |index: &mut super::Index| {
            let fits = index.make_space(more, disk.limit.load(Relaxed));
            index.reserved_bytes += if fits { more } else { 0 };
            fits
        };
        let fits = bytes <= disk.largest() && disk.change(grow);
        if fits {
            self.bytes = bytes;
        }
        fits
    }

    /// Adds the complete file to the index.
    fn commit(&mut self, key: &[u8], object: Arc<Object>, file: Arc<File>) {
        let (disk, bytes) = (&self.disk, std::mem::take(&mut self.bytes));
        disk.change(|index| {
            index.reserved_bytes -= bytes;
            disk.submit(Job::Publish(self.id));
            disk.open_files.insert(self.id, file);
            index.insert(key, object);
            index.make_space(0, disk.limit.load(Relaxed));
        });
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.disk.index.write().reserved_bytes -= self.bytes;
            self.disk.submit(Job::Delete(self.temporary_path()));
        }
    }
}

/// The state of one response on its way to the disk. Each step moves it to a blocking thread.
struct Spill {
    cache: Arc<Cache>,
    key: Box<[u8]>,
    object: Arc<Object>,
    live: Arc<LiveBody>,
    reservation: Reservation,
    writer: Option<FileWriter>,
}

impl Spill {
    /// Returns whether more steps follow. Blocks.
    fn step(&mut self, batch: Batch) -> io::Result<bool> {
        match batch {
            Batch::Write(chunks) => self.write(&chunks),
            Batch::Finish => self.finish().map(|()| false),
            Batch::Abort => Ok(false),
        }
    }

    fn write(&mut self, chunks: &[Bytes]) -> io::Result<bool> {
        let written = self.writer.as_ref().map_or(0, |writer| writer.length);
        let length = written + chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        // The limit drops when other programs fill the disk.
        let limit = self.reservation.disk.limit.load(Relaxed);
        if length > limit || !self.reservation.grow_to(length) {
            return Ok(false);
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(FileWriter::create(&self.reservation.temporary_path())?),
        };
        writer.append(chunks)?;
        self.live.written(Arc::clone(&writer.file), length);
        Ok(true)
    }

    fn finish(&mut self) -> io::Result<()> {
        let Some(writer) = self.writer.take() else { return Ok(()) };
        let body = DiskBody::new(self.reservation.id, writer.length);
        let (file, checksums) = writer.finish(&self.key, &self.object, &body)?;
        body.set_checksums(checksums);
        let stored = Arc::new(self.object.with_content(Content::Disk(Arc::new(body))));
        let commit = || self.reservation.commit(&self.key, stored, file);
        self.cache.store.finish_on_disk(&self.key, &self.object, commit);
        Ok(())
    }
}

impl Drop for Spill {
    /// If the body was not stored, its current readers still get all of it.
    fn drop(&mut self) {
        self.cache.store.abandon(&self.key, &self.object);
        self.live.set_mode(Mode::Relay);
    }
}

/// Starts a task that writes the body of `object` to disk as it arrives, and then stores it.
pub fn spill(cache: &Arc<Cache>, key: &[u8], object: &Arc<Object>, reservation: Reservation) {
    let Content::Live(live) = &object.content else { return };
    live.set_mode(Mode::Disk);
    let mut spill = Spill {
        cache: Arc::clone(cache),
        key: key.into(),
        object: Arc::clone(object),
        live: Arc::clone(live),
        reservation,
        writer: None,
    };
    tokio::spawn(async move {
        loop {
            let batch = poll_fn(|cx| spill.live.poll_batch(cx)).await;
            let step = spawn_blocking(move || {
                let result = spill.step(batch);
                let continues = result.inspect_err(|error| spill.reservation.disk.report(error));
                continues.unwrap_or(false).then_some(spill)
            });
            let Ok(Some(unfinished)) = step.await else { return };
            spill = unfinished;
        }
    });
}
