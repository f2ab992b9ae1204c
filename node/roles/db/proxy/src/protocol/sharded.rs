//! Makes a session on a Citus coordinator behave like one on a single PostgreSQL server.
//!
//! Outside a transaction block, Citus commits each statement of a batch separately. It sends only
//! `SET LOCAL` to other shards, and its errors name the shards' tables. This layer, below the
//! relay, inserts statements that compensate for that and removes their responses.

mod errors;
mod protocol;
mod settings;
mod statement;

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Buf;
use futures_util::future::BoxFuture;
use rung_postgres::Connection;
use rung_postgres::wire::{Malformed, Startup};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::catalog::{Catalog, CatalogCache};
use protocol::Protocol;

const CHUNK_BYTES: usize = 16 * 1024;

/// Wraps a connection whose login has just returned `greeting`.
pub fn wrap(
    server: Connection,
    startup: &Startup,
    greeting: &[u8],
    cache: Arc<CatalogCache>,
) -> Connection {
    Box::new(Layer {
        server,
        protocol: Protocol::new(startup, greeting, cache),
        writer: None,
        check: None,
    })
}

struct Layer {
    server: Connection,
    protocol: Protocol,
    /// A write that waits for space in the buffer.
    writer: Option<Waker>,
    /// The check of the catalog for which a request waits.
    check: Option<BoxFuture<'static, Option<Arc<Catalog>>>>,
}

fn invalid(_: Malformed) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid message in a sharded session")
}

impl AsyncWrite for Layer {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(cx))?;
        if self.protocol.is_full() {
            self.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let length = bytes.len().min(CHUNK_BYTES);
        self.protocol.requests.input.extend_from_slice(&bytes[..length]);
        Poll::Ready(Ok(length))
    }

    /// Messages that must wait for a response are sent by the read that receives it.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { server, protocol, writer, check } = self.get_mut();
        loop {
            protocol.advance_requests().map_err(invalid)?;
            if protocol.awaits_catalog {
                let cache = Arc::clone(&protocol.cache);
                let pending =
                    check.get_or_insert_with(|| Box::pin(async move { cache.current().await }));
                let catalog = ready!(pending.as_mut().poll(cx));
                *check = None;
                protocol.resume(catalog);
                continue;
            }
            if let Some(writer) = writer.take_if(|_| !protocol.is_full()) {
                writer.wake();
            }
            let output = &mut protocol.requests.output;
            if output.is_empty() {
                return Pin::new(server).poll_flush(cx);
            }
            match ready!(Pin::new(&mut *server).poll_write(cx, output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => output.advance(written),
            }
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.server).poll_shutdown(cx)
    }
}

impl AsyncRead for Layer {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            // After a failed write, the server's last messages can still be read.
            let _ = self.as_mut().poll_flush(cx);
            let Self { server, protocol, .. } = &mut *self;
            let responses = &mut protocol.responses;
            if !responses.output.is_empty() {
                let length = responses.output.len().min(buffer.remaining());
                buffer.put_slice(&responses.output[..length]);
                responses.output.advance(length);
                return Poll::Ready(Ok(()));
            }
            responses.input.reserve(CHUNK_BYTES);
            if ready!(pin!(server.read_buf(&mut responses.input)).poll(cx))? == 0 {
                return Poll::Ready(Ok(()));
            }
            protocol.advance_responses().map_err(invalid)?;
        }
    }
}

/// For the fuzzer: reads the bytes as SQL, as an error, and as alternating requests and responses.
pub(crate) fn parse_any(bytes: &[u8]) {
    statement::parse(bytes).for_each(drop);
    errors::rewrite(bytes, &Catalog::default(), &[]);
    let mut protocol = Protocol::new(&Startup::default(), b"", Arc::default());
    for (index, part) in bytes.split(|byte| *byte == 0xff).enumerate() {
        let pipe = if index & 1 == 0 { &mut protocol.requests } else { &mut protocol.responses };
        pipe.input.extend_from_slice(part);
        pipe.output.clear();
        if protocol.awaits_catalog {
            protocol.resume((index & 6 != 6).then(Arc::default));
        }
        if protocol.advance_responses().and_then(|()| protocol.advance_requests()).is_err() {
            return;
        }
    }
}
