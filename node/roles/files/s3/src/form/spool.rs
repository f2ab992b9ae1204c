//! Holds the file of a form until its size is known, which a bucket needs in advance.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rung_bucket::{Bucket, BucketError, Staged};

use crate::error::{Code, Result, S3Error};
use crate::server::Shared;

/// Smaller files stay in memory.
const BUFFER_BYTES: usize = 256 << 10;
/// The node's write-ahead log shares the disk.
const MIN_FREE_BYTES: u64 = 512 << 20;

pub struct Spool<'a> {
    shared: &'a Shared,
    /// An anonymous file with the first `written` bytes, which count against the server's limit.
    file: Option<Arc<File>>,
    written: u64,
    buffer: Vec<u8>,
}

impl<'a> Spool<'a> {
    pub fn new(shared: &'a Shared) -> Self {
        Self { shared, file: None, written: 0, buffer: Vec::new() }
    }

    pub fn size(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    pub async fn write(&mut self, data: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(data);
        if self.buffer.len() < BUFFER_BYTES {
            return Ok(());
        }
        let (buffer, offset) = (std::mem::take(&mut self.buffer), self.written);
        let (length, config) = (buffer.len() as u64, &self.shared.config);
        self.written += length;
        if self.shared.spooled_bytes.fetch_add(length, Relaxed) + length > config.limits.spool_bytes
        {
            return Err(Code::SlowDown.because("too many form uploads are in progress; retry"));
        }
        let (file, directory) = (self.file.take(), config.spool.clone());
        let file = blocking(move || append(file, &directory, &buffer, offset)).await;
        self.file = Some(file.map_err(|error| to_s3_error(&error))?);
        Ok(())
    }

    pub async fn stage(mut self, bucket: &dyn Bucket) -> Result<Staged> {
        let (size, written, file) = (self.size(), self.written, self.file.take());
        let offsets = (0..written).step_by(BUFFER_BYTES);
        let reads = offsets.filter_map(move |offset| Some((file.clone()?, offset)));
        let from_file = stream::iter(reads).then(move |(file, offset)| async move {
            let mut piece = vec![0; (written - offset).min(BUFFER_BYTES as u64) as usize];
            let read = blocking(move || file.read_exact_at(&mut piece, offset).map(|()| piece));
            read.await.map(Bytes::from).map_err(|error| {
                BucketError::Unavailable(format!("cannot read a temporary file: {error}"))
            })
        });
        let rest = Some(std::mem::take(&mut self.buffer)).filter(|rest| !rest.is_empty());
        let rest = stream::iter(rest.map(|rest| Ok(Bytes::from(rest))));
        Ok(bucket.stage(size, from_file.chain(rest).boxed()).await?)
    }
}

impl Drop for Spool<'_> {
    fn drop(&mut self) {
        self.shared.spooled_bytes.fetch_sub(self.written, Relaxed);
    }
}

fn append(
    file: Option<Arc<File>>,
    directory: &Path,
    data: &[u8],
    offset: u64,
) -> io::Result<Arc<File>> {
    let file = match file {
        Some(file) => file,
        None => {
            std::fs::create_dir_all(directory)?;
            Arc::new(tempfile::tempfile_in(directory)?)
        }
    };
    let disk = rustix::fs::fstatvfs(&*file)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES {
        return Err(io::ErrorKind::StorageFull.into());
    }
    file.write_all_at(data, offset).map(|()| file)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn to_s3_error(error: &io::Error) -> S3Error {
    let code = match error.kind() {
        io::ErrorKind::StorageFull => Code::InsufficientStorage,
        _ => Code::InternalError,
    };
    code.because(format!("the node cannot write the upload to a temporary file: {error}"))
}
