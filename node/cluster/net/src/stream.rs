//! A byte stream over any transport. An enum keeps dynamic dispatch off the data path.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use rung_transport::MeshStream;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// A connection to a client, an app or another node.
pub enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Mesh(MeshStream),
    /// Both ends are in this process.
    Pipe(DuplexStream),
}

impl Stream {
    /// Writes what a TCP socket takes without waiting, which saves the timer of a write with a
    /// deadline. Returns 0 if its buffer is full, and for other transports.
    ///
    /// # Errors
    /// When the connection is broken.
    #[inline]
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Self::Tcp(stream) = self else { return Ok(0) };
        match stream.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            written => written,
        }
    }

    /// Makes the peer see an error instead of an orderly close: a TCP reset when the stream is
    /// dropped, or `mesh_code`.
    pub fn abort(&mut self, mesh_code: u32) {
        let socket = match self {
            Self::Tcp(stream) => &*stream,
            Self::Tls(stream) => stream.get_ref().0,
            Self::Mesh(stream) => return stream.abort(mesh_code),
            Self::Pipe(_) => return,
        };
        // This fails only if the connection is already closed.
        let _ = socket2::SockRef::from(socket).set_linger(Some(Duration::ZERO));
    }
}

macro_rules! delegate {
    ($stream:ident.$method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            Stream::Tcp(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Tls(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Mesh(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Pipe(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write(cx, bytes))
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}
