//! A connection that ends when its server cannot say anything more that counts.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reads as if the server had gone once `is_over` is, though its machine may be silent.
pub struct Outlived<'a, S> {
    pub server: &'a mut S,
    pub is_over: BoxFuture<'a, ()>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Outlived<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // What it has said already comes first.
        match Pin::new(&mut *self.server).poll_read(cx, buffer) {
            Poll::Pending => self.is_over.as_mut().poll(cx).map(Ok),
            read => read,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Outlived<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.server).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.server).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.server).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn it_ends_without_the_server_and_after_what_that_has_said() {
        let (mut near, mut far) = duplex(16);
        let (over, ended) = oneshot::channel::<()>();
        let is_over = Box::pin(async { drop(ended.await) });
        let mut server = Outlived { server: &mut near, is_over };
        far.write_all(b"last").await.unwrap();
        over.send(()).unwrap();
        let mut said = Vec::new();
        server.read_to_end(&mut said).await.unwrap();
        assert_eq!(said, b"last");
    }
}
