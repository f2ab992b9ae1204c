//! Destinations of a download. Their methods block.

use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rung_system::durable;
use tempfile::NamedTempFile;

use crate::age::{AgeError, Decryptor};
use crate::{RecoveryKey, RepositoryError, Result};

pub(crate) trait Sink: Send + 'static {
    type Output: Send + 'static;

    fn write(&mut self, bytes: &[u8]) -> Result<()>;

    fn finish(self) -> Result<Self::Output>;
}

pub(crate) struct Discard;

impl Sink for Discard {
    type Output = ();

    fn write(&mut self, _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn finish(self) -> Result<()> {
        Ok(())
    }
}

pub(crate) struct MemorySink {
    name: String,
    max_bytes: u64,
    bytes: Vec<u8>,
}

impl MemorySink {
    pub fn new(name: &str, max_bytes: u64) -> Self {
        Self { name: name.to_owned(), max_bytes, bytes: Vec::new() }
    }
}

impl Sink for MemorySink {
    type Output = Bytes;

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        if (self.bytes.len() + bytes.len()) as u64 > self.max_bytes {
            let (name, max_bytes) = (self.name.clone(), self.max_bytes);
            return Err(RepositoryError::TooLarge { name, max_bytes });
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(self) -> Result<Bytes> {
        Ok(self.bytes.into())
    }
}

/// Writes a temporary file beside `path`, and renames it at the end.
pub(crate) struct FileSink {
    path: PathBuf,
    file: Option<NamedTempFile>,
}

impl FileSink {
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), file: None }
    }

    fn directory(&self) -> &Path {
        self.path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    fn take_file(&mut self) -> Result<NamedTempFile> {
        let file = self.file.take().map_or_else(|| NamedTempFile::new_in(self.directory()), Ok);
        file.map_err(RepositoryError::io(&self.path))
    }
}

impl Sink for FileSink {
    type Output = ();

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let file = self.take_file()?;
        self.file.insert(file).write_all(bytes).map_err(RepositoryError::io(&self.path))
    }

    fn finish(mut self) -> Result<()> {
        let file = self.take_file()?;
        let failed = RepositoryError::io(&self.path);
        file.as_file().sync_all().map_err(&failed)?;
        file.persist(&self.path).map_err(|error| failed(error.error))?;
        durable::sync_parent(&self.path).map_err(failed)
    }
}

/// Passes verified plaintext on to another sink.
pub(crate) struct Decrypting<S> {
    name: String,
    decryptor: Box<Decryptor>,
    inner: S,
}

impl<S> Decrypting<S> {
    pub fn new(key: &RecoveryKey, name: &str, inner: S) -> Self {
        Self { name: name.to_owned(), decryptor: Box::new(Decryptor::new(key, Some(name))), inner }
    }
}

impl<S: Sink> Sink for Decrypting<S> {
    type Output = S::Output;

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.inner.write(&self.decryptor.update(bytes).map_err(damaged(&self.name))?)
    }

    fn finish(mut self) -> Result<S::Output> {
        self.inner.write(&self.decryptor.finish().map_err(damaged(&self.name))?)?;
        self.inner.finish()
    }
}

fn damaged(name: &str) -> impl Fn(AgeError) -> RepositoryError {
    move |why| RepositoryError::Damaged { name: name.to_owned(), why }
}
