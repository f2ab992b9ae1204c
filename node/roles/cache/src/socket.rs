//! The transport of one session: a stream of its own, or a channel of a shared link.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use rung_net::Stream;
use rung_resp::{ReadAhead, Transport};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::mux::Channel;

pub enum Socket {
    Stream(Stream),
    Channel(Channel),
}

impl Socket {
    #[inline]
    fn poll_read(&mut self, cx: &mut Context<'_>, input: &mut BytesMut) -> Poll<io::Result<usize>> {
        match self {
            Self::Stream(stream) => pin!(stream.read_buf(input)).poll(cx),
            Self::Channel(channel) => channel.poll_read(cx, input).map(Ok),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Stream(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Channel(channel) => channel.poll_write(cx, bytes),
        }
    }

    /// Appends to `input`. Returns 0 once the peer has closed. Cancel safe.
    pub async fn receive(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        poll_fn(|cx| self.poll_read(cx, input)).await
    }

    /// Writes what fits without waiting, which saves the timer of a write with a deadline.
    #[inline]
    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Self::Stream(stream) = self {
            return stream.try_write(bytes);
        }
        match self.poll_write(&mut Context::from_waker(Waker::noop()), bytes) {
            Poll::Ready(written) => written,
            Poll::Pending => Ok(0),
        }
    }

    /// Writes all bytes. While the write is blocked, it reads into `replies`, because a peer that
    /// cannot send its replies stops reading requests.
    pub async fn write_all(
        &mut self,
        mut bytes: &[u8],
        mut replies: Option<&mut BytesMut>,
    ) -> io::Result<()> {
        poll_fn(|cx| {
            while !bytes.is_empty() {
                let progress = match (self.poll_write(cx, bytes)?, replies.as_deref_mut()) {
                    (Poll::Ready(written), _) => {
                        bytes = &bytes[written..];
                        written
                    }
                    (Poll::Pending, Some(replies)) => {
                        std::task::ready!(self.poll_read(cx, replies))?
                    }
                    (Poll::Pending, None) => return Poll::Pending,
                };
                if progress == 0 {
                    return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
                }
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// The same within a time limit.
    pub async fn write_within(
        &mut self,
        bytes: &[u8],
        replies: Option<&mut BytesMut>,
        limit: Duration,
    ) -> io::Result<()> {
        match self.try_write(bytes)? {
            sent if sent == bytes.len() => Ok(()),
            sent => tokio::time::timeout(limit, self.write_all(&bytes[sent..], replies)).await?,
        }
    }

    /// Closes the socket. A mesh stream is aborted with `mesh_code`.
    pub async fn close(self, mesh_code: u32) {
        match self {
            Self::Stream(Stream::Mesh(mut stream)) => stream.abort(mesh_code),
            // The client may have disconnected already.
            Self::Stream(mut stream) => _ = stream.shutdown().await,
            Self::Channel(_) => {}
        }
    }
}

/// The socket of a session.
pub struct ClientSocket {
    pub socket: Socket,
    /// Present once the client has logged in.
    pub ahead: Option<ReadAhead>,
}

impl Transport for ClientSocket {
    fn receive(&mut self, input: &mut BytesMut) -> impl Future<Output = io::Result<usize>> + Send {
        poll_fn(move |cx| match self.ahead.as_mut().and_then(|ahead| ahead.take(input)) {
            Some(length) => Poll::Ready(Ok(length)),
            None => self.socket.poll_read(cx, input),
        })
    }

    async fn send(&mut self, mut out: &[u8], limit: Duration) -> io::Result<()> {
        let Self { socket, ahead } = self;
        out = &out[socket.try_write(out)?..];
        if out.is_empty() {
            return Ok(());
        }
        let rest = poll_fn(|cx| {
            while let Poll::Ready(written) = socket.poll_write(cx, out)? {
                out = &out[written..];
                if out.is_empty() {
                    return Poll::Ready(Ok(()));
                } else if written == 0 {
                    return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
                }
            }
            if let Some(ahead) = ahead {
                ahead.fill(cx, |cx, bytes| socket.poll_read(cx, bytes));
            }
            Poll::Pending
        });
        tokio::time::timeout(limit, rest).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_request_behind_a_large_reply_does_not_deadlock() {
        let (ours, mut theirs) = tokio::io::duplex(16);
        let (mut socket, mut replies) = (Socket::Stream(Stream::Pipe(ours)), BytesMut::new());
        let peer = async {
            theirs.write_all(&[1; 100]).await?;
            theirs.read_exact(&mut [0; 100]).await
        };
        let both =
            async { tokio::try_join!(socket.write_all(&[2; 100], Some(&mut replies)), peer) };
        tokio::time::timeout(Duration::from_secs(30), both).await.unwrap().unwrap();
        assert_eq!(replies[..], [1; 100]);
    }
}
