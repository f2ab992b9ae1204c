//! Iterates over a tar stream with bounded memory.

use std::cell::Cell;
use std::io::{self, Read, Seek, SeekFrom};

use crate::ImageError;

/// The `tar` crate reads long names and pax headers into memory, whatever their size.
const MAX_HEADER_BYTES: u64 = 1 << 20;

/// Limits on what is read through a [`Metered`] reader.
pub(crate) struct Meter {
    max_bytes: u64,
    total: Cell<u64>,
    /// The bytes read for the current entry's headers. `None` while content is read.
    header: Cell<Option<u64>>,
}

impl Meter {
    pub fn new(max_bytes: u64, used: u64) -> Self {
        Self { max_bytes, total: Cell::new(used), header: Cell::new(None) }
    }

    pub fn total(&self) -> u64 {
        self.total.get()
    }

    pub fn wrap<R>(&self, inner: R) -> Metered<'_, R> {
        Metered { inner, meter: self }
    }

    /// Returns the next entry. The previous one must have been read to its end, unless the
    /// iterator seeks.
    pub fn next<T>(
        &self,
        entries: &mut impl Iterator<Item = io::Result<T>>,
    ) -> Result<Option<T>, ImageError> {
        self.header.set(Some(0));
        let entry = entries.next().transpose();
        self.header.set(None);
        entry.map_err(ImageError::from_read)
    }

    fn add(&self, count: u64) -> Result<(), ImageError> {
        self.total.set(self.total.get().saturating_add(count));
        self.header.set(self.header.get().map(|bytes| bytes + count));
        if self.total.get() > self.max_bytes {
            return Err(ImageError::TooLarge { what: "bytes", limit: self.max_bytes });
        }
        if self.header.get() > Some(MAX_HEADER_BYTES) {
            return Err(ImageError::TooLarge { what: "bytes per header", limit: MAX_HEADER_BYTES });
        }
        Ok(())
    }
}

pub(crate) struct Metered<'a, R> {
    inner: R,
    meter: &'a Meter,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.meter.add(count as u64).map_err(io::Error::other)?;
        Ok(count)
    }
}

impl<R: Seek> Seek for Metered<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.inner.seek(position)
    }
}

/// Removes empty components, `.` and `..` without leaving the root. The result is relative.
pub(crate) fn normalize(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    parts.join("/")
}

/// Splits a normalized path into its directory and its name.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
