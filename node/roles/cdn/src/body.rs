//! The body of a response that the cache serves.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use crate::disk::DiskReader;
use crate::live::LiveReader;

/// A body, or a piece of one.
#[derive(Debug)]
pub enum Body {
    Memory(Bytes),
    /// These bytes of a file.
    File(Arc<File>, Range<u64>),
    /// Bytes that are still arriving from the app, or whose checksums are not verified yet.
    Stream(Reader),
}

/// Yields a body piece by piece.
#[derive(Debug)]
pub struct Reader(pub(crate) Source);

#[derive(Debug)]
pub(crate) enum Source {
    Live(LiveReader),
    Disk(DiskReader),
}

impl Reader {
    /// Returns the next piece, which is never a stream, or `None` at the end of the body.
    ///
    /// # Errors
    /// When the rest of the body is lost. The caller must abort the response.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Body>>> {
        match &mut self.0 {
            Source::Live(reader) => reader.poll_next(cx),
            Source::Disk(reader) => reader.poll_next(cx),
        }
    }
}
