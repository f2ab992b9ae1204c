//! Buffers for results: in memory while they are small, then in an unnamed file.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rung_sql_common::{SqlError, SqlState};

/// Bytes of one result that stay in memory.
const IN_MEMORY: usize = 256 * 1024;

/// Where results that do not fit into memory go, and how much of them there may be.
#[derive(Debug)]
pub struct Spool {
    pub directory: PathBuf,
    /// Bytes of one result.
    pub per_result: u64,
    /// Bytes of all results of this node together.
    pub total: u64,
    used: AtomicU64,
}

impl Spool {
    pub fn new(directory: PathBuf, per_result: u64, total: u64) -> Arc<Self> {
        Arc::new(Self { directory, per_result, total, used: AtomicU64::new(0) })
    }

    /// The error for a result that exceeds a limit.
    pub fn too_large(what: &str, limit: u64) -> SqlError {
        SqlError::new(
            SqlState::CONFIGURATION_LIMIT_EXCEEDED,
            format!("{what} is larger than the limit of {limit} bytes"),
        )
        .hint("read the result in parts, with LIMIT or by key ranges")
    }

    /// Bytes in files now.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
struct SpoolFile {
    file: File,
    length: u64,
    spool: Arc<Spool>,
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        self.spool.used.fetch_sub(self.length, Ordering::Relaxed);
    }
}

/// The bytes of one result.
#[derive(Debug)]
pub struct SpoolBuffer {
    /// What is not in the file, which comes before it.
    pub memory: Vec<u8>,
    file: Option<SpoolFile>,
    pub spool: Arc<Spool>,
}

impl SpoolBuffer {
    pub fn new(spool: &Arc<Spool>) -> Self {
        Self { memory: Vec::new(), file: None, spool: spool.clone() }
    }

    /// Bytes of all messages.
    pub fn length(&self) -> u64 {
        self.memory.len() as u64 + self.file.as_ref().map_or(0, |file| file.length)
    }

    /// The messages as memory, if none of them is in a file.
    pub fn in_memory(&self) -> Option<&[u8]> {
        self.file.is_none().then_some(&self.memory)
    }

    /// Whether the bytes in memory must move to the file.
    pub fn is_full(&self) -> bool {
        self.memory.len() >= IN_MEMORY
    }

    /// # Errors
    /// A limit was reached or the disk failed.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), SqlError> {
        self.memory.extend_from_slice(bytes);
        if self.is_full() { self.spill() } else { Ok(()) }
    }

    /// Moves what is in memory to the end of the file.
    pub fn spill(&mut self) -> Result<(), SqlError> {
        let more = self.memory.len() as u64;
        if self.length() > self.spool.per_result {
            return Err(Spool::too_large("the result", self.spool.per_result));
        }
        if self.spool.used() + more > self.spool.total {
            return Err(Spool::too_large(
                "the total size of the results on this node",
                self.spool.total,
            ));
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let file = tempfile::tempfile_in(&self.spool.directory).map_err(disk)?;
                self.file.insert(SpoolFile { file, length: 0, spool: self.spool.clone() })
            }
        };
        file.file.write_all(&self.memory).map_err(disk)?;
        file.length += more;
        self.spool.used.fetch_add(more, Ordering::Relaxed);
        self.memory.clear();
        Ok(())
    }

    /// Copies bytes from `offset` on, at most `most`, to the end of `out`. Gives how
    /// many; zero at the end.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read(&self, offset: u64, most: usize, out: &mut Vec<u8>) -> Result<usize, SqlError> {
        let in_file = self.file.as_ref().map_or(0, |file| file.length);
        if let Some(file) = &self.file
            && offset < in_file
        {
            let count = most.min((in_file - offset) as usize);
            let start = out.len();
            out.resize(start + count, 0);
            file.file.read_exact_at(&mut out[start..], offset).map_err(disk)?;
            return Ok(count);
        }
        let rest = usize::try_from(offset - in_file).unwrap_or(usize::MAX);
        let rest = self.memory.get(rest..).unwrap_or_default();
        let count = most.min(rest.len());
        out.extend_from_slice(&rest[..count]);
        Ok(count)
    }
}

fn disk(error: io::Error) -> SqlError {
    let state = if error.kind() == io::ErrorKind::StorageFull {
        SqlState::DISK_FULL
    } else {
        SqlState::IO_ERROR
    };
    SqlError::new(state, format!("a large result could not be spooled to disk: {error}"))
}
