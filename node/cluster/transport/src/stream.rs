//! A byte stream of its own between two nodes.

use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::data::Lease;
use crate::error::CallError;

/// What a stream is for. The numbers are given out by the crates that use them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct StreamKind(pub u8);

/// A stream in both directions. It may be used from any tokio runtime, also
/// another one than the mesh's.
///
/// Dropping the sending half ends it *as if it were complete*, which is how QUIC
/// streams of quinn behave; whoever gives up in the middle must call
/// [`MeshStream::abort`].
#[derive(Debug)]
pub struct MeshStream {
    pub send: quinn::SendStream,
    pub recv: StreamReader,
}

/// The receiving half of a stream. The stream counts toward its budget until this is dropped.
#[derive(Debug)]
pub struct StreamReader {
    stream: quinn::RecvStream,
    pub(crate) lease: Option<Box<Lease>>,
}

impl From<quinn::RecvStream> for StreamReader {
    fn from(stream: quinn::RecvStream) -> Self {
        Self { stream, lease: None }
    }
}

impl Deref for StreamReader {
    type Target = quinn::RecvStream;

    fn deref(&self) -> &Self::Target {
        &self.stream
    }
}

impl DerefMut for StreamReader {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.stream
    }
}

impl AsyncRead for StreamReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.stream), cx, buffer)
    }
}

impl MeshStream {
    /// Sends the first bytes, from which the peer learns of the stream.
    pub(crate) async fn start(
        (mut send, stream): (quinn::SendStream, quinn::RecvStream),
        lease: Option<Lease>,
        start: Bytes,
    ) -> Result<Self, CallError> {
        send.write_chunk(start).await.map_err(|_| CallError::ConnectionLost)?;
        Ok(Self { send, recv: StreamReader { stream, lease: lease.map(Box::new) } })
    }

    /// Gives the stream up in both directions. The peer's reads and writes fail
    /// with that code.
    pub fn abort(&mut self, code: u32) {
        // Both fail only when that direction has already ended.
        let _ = self.send.reset(code.into());
        let _ = self.recv.stop(code.into());
    }

    /// Whether its window was reduced for lack of memory that is free now. A pool should replace it.
    pub fn is_undersized(&self) -> bool {
        self.recv.lease.as_ref().is_some_and(|lease| lease.is_undersized())
    }

    /// Reading and writing apart.
    pub fn into_parts(self) -> (quinn::SendStream, StreamReader) {
        (self.send, self.recv)
    }
}

/// The code with which the peer gave the stream up, if that is what a read or
/// write through [`AsyncRead`] or [`AsyncWrite`] failed with.
pub fn abort_code(error: &io::Error) -> Option<u32> {
    let inner = error.get_ref()?;
    let code = match inner.downcast_ref::<quinn::ReadError>() {
        Some(quinn::ReadError::Reset(code)) => *code,
        _ => match inner.downcast_ref::<quinn::WriteError>() {
            Some(quinn::WriteError::Stopped(code)) => *code,
            _ => return None,
        },
    };
    u32::try_from(code.into_inner()).ok()
}

impl AsyncRead for MeshStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.recv), cx, buffer)
    }
}

impl AsyncWrite for MeshStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.send), cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_shutdown(Pin::new(&mut self.send), cx)
    }
}
