//! Reading cache files. No block is served before it has been verified against its checksum.

use std::fs::File;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::pin::Pin;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::task::{JoinHandle, spawn_blocking};

use super::Disk;
use super::format::{self, BLOCK};
use crate::body::{Body, Reader, Source};

/// Bytes that are verified at a time.
const VERIFY_BYTES: u64 = 16 * BLOCK;

/// A body in a cache file.
#[derive(Debug)]
pub struct DiskBody {
    pub id: u64,
    pub length: u64,
    /// Set once the file is written.
    checksums: OnceLock<Box<[u32]>>,
    verified: Box<[AtomicBool]>,
    /// The modification time and size of the file to which `verified` applies.
    version: AtomicU64,
}

impl DiskBody {
    pub fn new(id: u64, length: u64) -> DiskBody {
        let verified = (0..length.div_ceil(BLOCK)).map(|_| AtomicBool::new(false)).collect();
        DiskBody { id, length, checksums: OnceLock::new(), verified, version: AtomicU64::new(0) }
    }

    pub fn is_written(&self) -> bool {
        self.checksums.get().is_some()
    }

    pub(super) fn checksums(&self) -> Option<&[u32]> {
        self.checksums.get().map(|checksums| &**checksums)
    }

    pub(super) fn set_checksums(&self, checksums: Box<[u32]>) {
        self.checksums.get_or_init(|| checksums);
    }

    /// Marks a file that this process has just written as verified.
    pub(super) fn trust(&self, file: &File) -> io::Result<()> {
        self.version.store(version(file)?, Relaxed);
        self.verified.iter().for_each(|block| block.store(true, Relaxed));
        Ok(())
    }

    /// Forgets the verified blocks if the file has been modified since.
    fn check_version(&self, file: &File) -> io::Result<()> {
        let current = version(file)?;
        if self.version.load(Acquire) != current {
            self.verified.iter().for_each(|block| block.store(false, Relaxed));
            self.version.store(current, Release);
        }
        Ok(())
    }

    /// The end of the verified bytes at the start of `range`.
    fn verified_end(&self, range: &Range<u64>) -> u64 {
        let missing = blocks(range).find(|block| !self.verified[*block].load(Relaxed));
        missing.map_or(range.end, |block| range.start.max(block as u64 * BLOCK))
    }

    /// Verifies the first blocks of `range`. Blocks.
    fn verify(&self, file: &File, range: &Range<u64>) -> io::Result<()> {
        let checksums = self.checksums().ok_or_else(format::damaged)?;
        let mut buffer = Vec::new();
        for block in blocks(&(range.start..range.end.min(range.start + VERIFY_BYTES))) {
            if self.verified[block].load(Relaxed) {
                continue;
            }
            let start = block as u64 * BLOCK;
            buffer.resize(BLOCK.min(self.length - start) as usize, 0);
            file.read_exact_at(&mut buffer, start)?;
            if crc32fast::hash(&buffer) != checksums[block] {
                return Err(format::damaged());
            }
            self.verified[block].store(true, Relaxed);
        }
        Ok(())
    }
}

fn blocks(range: &Range<u64>) -> Range<usize> {
    if range.is_empty() {
        return 0..0;
    }
    (range.start / BLOCK) as usize..range.end.div_ceil(BLOCK) as usize
}

fn version(file: &File) -> io::Result<u64> {
    let metadata = file.metadata()?;
    let modified = metadata.mtime().wrapping_mul(1_000_000_000).wrapping_add(metadata.mtime_nsec());
    Ok(modified.cast_unsigned() ^ metadata.len().rotate_left(32))
}

/// An open cache file. It stays readable after its response is evicted.
#[derive(Clone, Debug)]
pub struct DiskFile {
    disk: Arc<Disk>,
    body: Arc<DiskBody>,
    file: Arc<File>,
}

impl Disk {
    /// Returns the file if it is open and the start of `range` is verified.
    pub fn ready(self: &Arc<Self>, body: &Arc<DiskBody>, range: &Range<u64>) -> Option<DiskFile> {
        let file = self.open_files.get(&body.id)?;
        body.check_version(&file).ok()?;
        let first = range.start..range.end.min(range.start + VERIFY_BYTES);
        (body.verified_end(&first) == first.end).then(|| DiskFile {
            disk: Arc::clone(self),
            body: Arc::clone(body),
            file,
        })
    }

    /// Makes a file [ready](Self::ready), or removes its response. Blocks.
    pub fn load(&self, body: &DiskBody, range: &Range<u64>) -> Option<Arc<File>> {
        let load = || {
            let file = match self.open_files.get(&body.id) {
                Some(file) => file,
                None => Arc::new(File::open(format::path(&self.directory, body.id))?),
            };
            body.check_version(&file)?;
            body.verify(&file, range)?;
            Ok(file)
        };
        let file = load().inspect_err(|error| self.discard(body.id, error)).ok()?;
        // The lock keeps a deleted file from staying open.
        let index = self.index.read();
        if index.has(body.id) {
            self.open_files.insert(body.id, Arc::clone(&file));
        }
        Some(file)
    }
}

impl DiskFile {
    pub fn read(&self, range: Range<u64>) -> Body {
        if self.body.verified_end(&range) == range.end {
            return Body::File(Arc::clone(&self.file), range);
        }
        let reader = DiskReader { source: self.clone(), range, verifying: None };
        Body::Stream(Reader(Source::Disk(reader)))
    }
}

/// Verifies a file just ahead of the client.
#[derive(Debug)]
pub struct DiskReader {
    source: DiskFile,
    /// The bytes that it has yet to read.
    range: Range<u64>,
    verifying: Option<JoinHandle<io::Result<()>>>,
}

impl DiskReader {
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Body>>> {
        while !self.range.is_empty() {
            if let Some(verifying) = &mut self.verifying {
                let result = ready!(Pin::new(verifying).poll(cx));
                self.verifying = None;
                result.map_err(io::Error::other)??;
            }
            let end = self.source.body.verified_end(&self.range);
            if end > self.range.start {
                let piece = std::mem::replace(&mut self.range.start, end)..end;
                return Poll::Ready(Ok(Some(Body::File(Arc::clone(&self.source.file), piece))));
            }
            let (DiskFile { disk, body, file }, range) = (self.source.clone(), self.range.clone());
            self.verifying = Some(spawn_blocking(move || {
                body.verify(&file, &range).inspect_err(|error| disk.discard(body.id, error))
            }));
        }
        Poll::Ready(Ok(None))
    }
}
