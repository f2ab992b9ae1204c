//! Where the bytes of a release's files are held, so that a request opens nothing.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;

/// Larger files are read from the disk.
const MAX_MEMORY_FILE_BYTES: u64 = 256 << 10;
/// Compressed variants are what browsers request, so larger ones still stay in memory.
const MAX_MEMORY_VARIANT_BYTES: u64 = 2 << 20;
/// File descriptors that one release may hold. Further files are copied to the overflow file.
const MAX_OPEN_FILES: u64 = 256;

/// The memory that the files of all releases may take together.
#[derive(Debug)]
pub struct MemoryBudget {
    free: AtomicU64,
}

impl MemoryBudget {
    pub fn new(bytes: u64) -> Arc<Self> {
        Arc::new(Self { free: AtomicU64::new(bytes) })
    }

    pub fn free_bytes(&self) -> u64 {
        self.free.load(Relaxed)
    }
}

/// The bytes of a file, or of a part of one.
#[derive(Clone, Debug)]
pub enum Content {
    Memory(Bytes),
    Disk(Arc<File>, Range<u64>),
}

impl Content {
    pub fn size(&self) -> usize {
        match self {
            Content::Memory(bytes) => bytes.len(),
            Content::Disk(_, at) => usize::try_from(at.end - at.start).unwrap_or(usize::MAX),
        }
    }

    pub(crate) fn slice(&self, range: Range<usize>) -> Content {
        match self {
            Content::Memory(bytes) => Content::Memory(bytes.slice(range)),
            Content::Disk(file, at) => {
                let (start, end) = (at.start + range.start as u64, at.start + range.end as u64);
                Content::Disk(Arc::clone(file), start..end)
            }
        }
    }

    /// Blocks while it reads from the disk.
    pub(crate) fn read(&self) -> io::Result<Bytes> {
        match self {
            Content::Memory(bytes) => Ok(bytes.clone()),
            Content::Disk(file, at) => {
                let mut bytes = vec![0; self.size()];
                file.read_exact_at(&mut bytes, at.start)?;
                Ok(bytes.into())
            }
        }
    }
}

/// Content with the hash from which its ETag is made.
#[derive(Clone, Debug)]
pub struct Stored {
    pub content: Content,
    pub hash: blake3::Hash,
}

/// The storage of one release. Dropping it returns its memory to the budget.
#[derive(Debug)]
pub struct Storage {
    budget: Arc<MemoryBudget>,
    reserved: AtomicU64,
    open_files: AtomicU64,
    /// The directory of the overflow file.
    scratch: PathBuf,
    /// An unnamed file for content that gets neither memory nor a file descriptor of its own.
    overflow: Mutex<Option<Arc<File>>>,
}

impl Storage {
    pub fn new(budget: &Arc<MemoryBudget>, scratch: &Path) -> Self {
        let (reserved, open_files, overflow) = Default::default();
        let (budget, scratch) = (Arc::clone(budget), scratch.to_owned());
        Self { budget, reserved, open_files, scratch, overflow }
    }

    pub fn add_file(&self, path: &Path) -> io::Result<Stored> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        if length <= MAX_MEMORY_FILE_BYTES {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            return self.add_bytes(bytes);
        }
        let hash = blake3::Hasher::new().update_reader(&file)?.finalize();
        if self.open_files.fetch_add(1, Relaxed) < MAX_OPEN_FILES {
            return Ok(Stored { content: Content::Disk(Arc::new(file), 0..length), hash });
        }
        file.rewind()?;
        Ok(Stored { content: self.append(&mut file)?, hash })
    }

    pub fn add_bytes(&self, mut bytes: Vec<u8>) -> io::Result<Stored> {
        let (hash, length) = (blake3::hash(&bytes), bytes.len() as u64);
        let take = |free: u64| free.checked_sub(length);
        if length > MAX_MEMORY_VARIANT_BYTES
            || self.budget.free.try_update(Relaxed, Relaxed, take).is_err()
        {
            return Ok(Stored { content: self.append(&mut &bytes[..])?, hash });
        }
        self.reserved.fetch_add(length, Relaxed);
        bytes.shrink_to_fit();
        Ok(Stored { content: Content::Memory(bytes.into()), hash })
    }

    fn append(&self, source: &mut impl Read) -> io::Result<Content> {
        let mut overflow = self.overflow.lock();
        let file = match &*overflow {
            Some(file) => Arc::clone(file),
            None => Arc::clone(overflow.insert(Arc::new(tempfile::tempfile_in(&self.scratch)?))),
        };
        // Readers use offsets of their own, so only the holder of the lock moves the cursor.
        let start = (&*file).seek(SeekFrom::End(0))?;
        let length = io::copy(source, &mut &*file)?;
        Ok(Content::Disk(file, start..start + length))
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        self.budget.free.fetch_add(*self.reserved.get_mut(), Relaxed);
    }
}
