//! Writes the archive of a bundle or a layer. The same entries give the same bytes. Only
//! images record times, owners and modes beyond the executable bit.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use rung_proto::Digest;

use crate::archive::{self, Limits};
use crate::layer;
use crate::owners::Attributes;
use crate::pack::PackError;

const LEVEL: i32 = 3;
/// The header and the padding of an entry, at most.
const ENTRY_OVERHEAD: u64 = 1024;

/// An archive that is being written. The caller adds each directory before its entries.
pub struct Writer<W: Write> {
    builder: tar::Builder<zstd::Encoder<'static, Hashing<W>>>,
    limits: Limits,
    entries: usize,
    bytes: u64,
    next: Option<Attributes>,
}

impl<W: Write> Writer<W> {
    pub(crate) fn new(out: W, limits: &Limits) -> Result<Self, PackError> {
        let hasher = blake3::Hasher::new();
        let hashing = Hashing { inner: out, hasher, bytes: 0, limit: limits.compressed };
        let encoder = zstd::Encoder::new(hashing, LEVEL).map_err(PackError::Write)?;
        let builder = tar::Builder::new(encoder);
        Ok(Self { builder, limits: *limits, entries: 0, bytes: 0, next: None })
    }

    /// Starts a layer. The marker names the app, so that apps never share an unpacked layer,
    /// which belongs to one user.
    ///
    /// # Errors
    /// When `out` fails.
    pub fn layer(out: W, app: &str, limits: &Limits) -> Result<Self, PackError> {
        let mut writer = Self::new(out, limits)?;
        writer.file(layer::MARKER, false, app.len() as u64, app.as_bytes())?;
        Ok(writer)
    }

    /// Sets the attributes of the next entry.
    pub fn with(&mut self, attributes: Attributes) -> &mut Self {
        self.next = Some(attributes);
        self
    }

    /// # Errors
    /// When the path is invalid, a limit is exceeded, or `out` fails.
    pub fn directory(&mut self, path: &str) -> Result<(), PackError> {
        let mut header = self.header(path, tar::EntryType::Directory, 0o755, 0)?;
        self.builder.append_data(&mut header, path, io::empty()).map_err(PackError::Write)
    }

    /// # Errors
    /// See [`Writer::directory`].
    pub fn symlink(&mut self, path: &str, target: &str) -> Result<(), PackError> {
        archive::check_target(path, target)?;
        let mut header = self.header(path, tar::EntryType::Symlink, 0o777, 0)?;
        self.builder.append_link(&mut header, path, target).map_err(PackError::Write)
    }

    /// Adds the first `size` bytes of `content`.
    ///
    /// # Errors
    /// See [`Writer::directory`]; also when `content` is shorter.
    pub fn file(
        &mut self,
        path: &str,
        executable: bool,
        size: u64,
        content: impl Read,
    ) -> Result<(), PackError> {
        let mode = if executable { 0o755 } else { 0o644 };
        let mut header = self.header(path, tar::EntryType::Regular, mode, size)?;
        let mut content = content.take(size);
        self.builder.append_data(&mut header, path, &mut content).map_err(PackError::Write)?;
        // The header promised a size. A file that shrank would shift all that follows it.
        if content.limit() == 0 { Ok(()) } else { Err(PackError::Changed(path.into())) }
    }

    pub(crate) fn copy(
        &mut self,
        path: &str,
        executable: bool,
        size: u64,
        from: &Path,
    ) -> Result<(), PackError> {
        let file = File::open(from).map_err(|source| PackError::Read { path: from.into(), source });
        self.file(path, executable, size, file?)
    }

    /// Returns the digest and the compressed size.
    ///
    /// # Errors
    /// When the archive is too large, or `out` fails.
    pub fn finish(self) -> Result<(Digest, u64), PackError> {
        let encoder = self.builder.into_inner().map_err(PackError::Write)?;
        let mut hashing = encoder.finish().map_err(PackError::Write)?;
        hashing.inner.flush().map_err(PackError::Write)?;
        if hashing.bytes > hashing.limit {
            return Err(PackError::TooLarge { what: "compressed bytes", limit: hashing.limit });
        }
        Ok((Digest(*hashing.hasher.finalize().as_bytes()), hashing.bytes))
    }

    fn header(
        &mut self,
        path: &str,
        kind: tar::EntryType,
        mode: u32,
        size: u64,
    ) -> Result<tar::Header, PackError> {
        archive::check_path(path)?;
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(size).saturating_add(ENTRY_OVERHEAD);
        if self.entries > self.limits.entries {
            return Err(PackError::TooLarge { what: "entries", limit: self.limits.entries as u64 });
        }
        if self.bytes > self.limits.decompressed {
            return Err(PackError::TooLarge { what: "bytes", limit: self.limits.decompressed });
        }
        let mut header = tar::Header::new_gnu();
        let Attributes { uid, gid, mode, mtime } =
            self.next.take().unwrap_or(Attributes { mode, ..Attributes::default() });
        header.set_uid(uid.into());
        header.set_gid(gid.into());
        header.set_mtime(mtime);
        header.set_size(size);
        header.set_entry_type(kind);
        header.set_mode(mode & 0o7777);
        Ok(header)
    }
}

struct Hashing<W> {
    inner: W,
    hasher: blake3::Hasher,
    bytes: u64,
    limit: u64,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        if self.bytes > self.limit {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let count = self.inner.write(buffer)?;
        self.hasher.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
