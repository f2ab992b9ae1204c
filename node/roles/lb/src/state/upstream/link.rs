//! One byte stream for both protocols of an instance.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use rung_net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::state::upstream::http2_upstream::Http2Upstream;

/// The HTTP/1.1 bytes to and from an instance.
pub(crate) enum Link {
    Http1(Stream),
    Http2(Box<Http2Upstream>),
}

impl Link {
    /// See [`Stream::abort`]. An HTTP/2 stream is reset when it is dropped.
    pub fn abort(&mut self, mesh_code: u32) {
        if let Link::Http1(stream) = self {
            stream.abort(mesh_code);
        }
    }
}

macro_rules! delegate {
    ($link:ident.$method:ident($($argument:expr),*)) => {
        match $link.get_mut() {
            Link::Http1(stream) => Pin::new(stream).$method($($argument),*),
            Link::Http2(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for Link {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Link {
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
