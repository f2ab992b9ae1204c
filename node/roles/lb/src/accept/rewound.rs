//! Replays the bytes that were read to detect the protocol.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use rung_net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::protocol::buffer::ReadBuffer;

/// A client's stream, preceded by bytes that were already read from it.
pub(crate) struct Rewound {
    pub buffered: ReadBuffer,
    pub stream: Stream,
}

impl AsyncRead for Rewound {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.buffered.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let count = self.buffered.len().min(buffer.remaining());
        buffer.put_slice(&self.buffered.filled()[..count]);
        self.buffered.consume(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Rewound {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
