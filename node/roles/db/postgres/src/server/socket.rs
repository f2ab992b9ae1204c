//! A Unix socket to a local server process.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::net::{SendFlags, Shutdown};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::net::unix::pipe::Receiver;

/// A stream that polls for writability only while its buffer is full.
///
/// Linux reports a Unix socket as writable whenever its peer has read from it. With tokio's
/// `UnixStream`, every query therefore wakes the relay's thread once for nothing.
#[derive(Debug)]
pub struct ServerSocket {
    /// The only tokio stream that registers for reading alone.
    socket: Receiver,
    /// A second registration of the socket, while a write waits.
    blocked: Option<UnixStream>,
}

impl ServerSocket {
    /// # Errors
    /// When the socket cannot be registered with the runtime.
    pub fn new(stream: UnixStream) -> io::Result<Self> {
        let socket = Receiver::from_owned_fd_unchecked(stream.into_std()?.into())?;
        Ok(Self { socket, blocked: None })
    }
}

impl AsyncRead for ServerSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ServerSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, blocked } = self.get_mut();
        let stream = match blocked {
            Some(stream) => stream,
            None => match rustix::net::send(&*socket, bytes, SendFlags::NOSIGNAL) {
                Err(Errno::AGAIN) => {
                    let duplicate = socket.as_fd().try_clone_to_owned()?;
                    blocked.insert(UnixStream::from_std(duplicate.into())?)
                }
                sent => return Poll::Ready(Ok(sent?)),
            },
        };
        let sent = ready!(Pin::new(stream).poll_write(cx, bytes));
        *blocked = None;
        Poll::Ready(sent)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(rustix::net::shutdown(&self.socket, Shutdown::Write)?))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, split};

    use super::*;

    fn pair() -> (ServerSocket, UnixStream) {
        let (near, far) = UnixStream::pair().unwrap();
        (ServerSocket::new(near).unwrap(), far)
    }

    #[tokio::test]
    async fn more_than_the_buffer_passes_in_both_directions_and_ends() {
        let (near, mut far) = pair();
        let sent: Vec<u8> = (0..4_000_000_u32).map(|number| (number % 251) as u8).collect();
        let ((mut input, mut output), mut received) = (split(near), Vec::new());
        let send = async {
            output.write_all(&sent).await?;
            output.shutdown().await
        };
        let echo = async {
            let (mut input, mut output) = far.split();
            tokio::io::copy(&mut input, &mut output).await?;
            output.shutdown().await
        };
        tokio::try_join!(send, echo, input.read_to_end(&mut received)).unwrap();
        assert!(received == sent);
        assert!(input.unsplit(output).blocked.is_none());
    }

    #[tokio::test]
    async fn a_blocked_write_fails_when_the_server_exits() {
        let ((mut near, far), bytes) = (pair(), vec![0; 64 << 20]);
        let mut write = Box::pin(near.write_all(&bytes));
        assert!((&mut write).now_or_never().is_none());
        let (written, ()) = tokio::join!(biased; write, async { drop(far) });
        assert!(written.is_err());
    }
}
