//! Sends the body of a cached response: from memory, from a file, or from a fill in progress.

use std::fs::File;
use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use rung_net::Stream;
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::net::SendFlags;
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::client::{Client, ClientError};
use crate::config::cache::{BodyStream, CachedBody};
use crate::protocol::buffer::WriteBuffer;
use crate::protocol::head::BodyLength;
use crate::request::Forwarding;
use crate::state::snapshot::App;
use crate::state::upstream::Failure;

/// Bytes of a file that are read at once.
const READ_BYTES: u64 = 256 * 1024;
/// Bytes that `sendfile` sends after one check of the page cache.
const SENDFILE_BYTES: u64 = 1024 * 1024;
/// Up to this size, copying behind the head takes fewer system calls.
const COPY_BYTES: u64 = 12 * 1024;
const GONE: Failure = Failure::Client(ClientError::Gone);

impl Forwarding<'_> {
    /// Sends the body and ends the response. Counts the bytes in `sent`.
    pub(crate) async fn send_body(
        &mut self,
        body: CachedBody,
        app: &App,
        sent: &mut u64,
    ) -> Result<(), Failure> {
        match body {
            CachedBody::Memory(bytes) => {
                *sent = bytes.len() as u64;
                return self.send(&bytes, true, app).await;
            }
            CachedBody::File(file, range) => self.send_file(&file, range, app, sent).await?,
            CachedBody::Stream(stream) => Box::pin(self.send_stream(stream, app, sent)).await?,
        }
        self.send(&[], true, app).await
    }

    /// The stream's producer has its own timeout.
    async fn send_stream(
        &mut self,
        mut stream: Box<dyn BodyStream>,
        app: &App,
        sent: &mut u64,
    ) -> Result<(), Failure> {
        loop {
            let client = &mut *self.client;
            let next = poll_fn(|cx| {
                if let Poll::Ready(piece) = stream.poll_next(cx) {
                    return Poll::Ready(piece.map_err(|_| Failure::CutOff));
                }
                // The head does not wait for the body.
                let is_gone = client.poll_gone(cx).is_ready()
                    || matches!(client.poll_flush(cx), Poll::Ready(Err(_)));
                if is_gone { Poll::Ready(Err(GONE)) } else { Poll::Pending }
            });
            match next.await? {
                Some(CachedBody::Memory(bytes)) => {
                    *sent += bytes.len() as u64;
                    self.send(&bytes, false, app).await?;
                }
                Some(CachedBody::File(file, range)) => {
                    self.send_file(&file, range, app, sent).await?
                }
                Some(CachedBody::Stream(_)) => return Err(Failure::CutOff),
                None => return Ok(()),
            }
        }
    }

    /// Bytes that are not in the page cache are read in the blocking pool.
    async fn send_file(
        &mut self,
        file: &Arc<File>,
        mut range: Range<u64>,
        app: &App,
        sent: &mut u64,
    ) -> Result<(), Failure> {
        let is_plain = matches!(self.session.response.body(), BodyLength::Known(_))
            && plain_socket(self.client).is_some();
        while !range.is_empty() {
            let mut length = (range.end - range.start).min(SENDFILE_BYTES);
            if is_plain && length > COPY_BYTES && is_in_page_cache(file, range.start + length - 1) {
                self.sendfile(file, range.start..range.start + length, app).await?;
            } else {
                let piece = read(file, range.start, length.min(READ_BYTES)).await;
                let piece = piece.map_err(|_| Failure::CutOff)?;
                self.send(&piece, false, app).await?;
                length = piece.len() as u64;
            }
            range.start += length;
            *sent += length;
        }
        Ok(())
    }

    async fn sendfile(
        &mut self,
        file: &File,
        mut range: Range<u64>,
        app: &App,
    ) -> Result<(), Failure> {
        let has_sent_head =
            plain_socket(self.client).is_some_and(|(socket, output)| send_corked(socket, output));
        if !has_sent_head {
            self.send(&[], false, app).await?;
        }
        let idle = self.idle_timeout(app);
        let deadline = &mut self.session.deadline;
        let (socket, _) = plain_socket(self.client).ok_or(GONE)?;
        let mut last: Option<(Instant, u64)> = None;
        poll_fn(|cx| {
            if let Poll::Ready(result) = poll_sendfile(cx, socket, file, &mut range) {
                return Poll::Ready(result);
            }
            let last = match &mut last {
                Some((last, before)) if *before == range.start => *last,
                last => last.insert((Instant::now(), range.start)).0,
            };
            deadline.poll_at(cx, last + idle).map(|()| Err(Failure::ClientSlow))
        })
        .await
    }

    /// Sends more of the body, or its end.
    async fn send(&mut self, mut body: &[u8], ends: bool, app: &App) -> Result<(), Failure> {
        let idle = self.idle_timeout(app);
        let (client, deadline) = (&mut *self.client, &mut self.session.deadline);
        let mut last: Option<(Instant, usize)> = None;
        let mut finished = !ends;
        poll_fn(|cx| {
            if client.poll_gone(cx).is_ready() {
                return Poll::Ready(Err(Failure::Client(ClientError::Gone)));
            }
            while !body.is_empty() {
                match client.poll_write_body(cx, body).map_err(Failure::Client)? {
                    Poll::Ready(count) => body = &body[count..],
                    Poll::Pending => break,
                }
            }
            if body.is_empty() {
                if !finished {
                    finished = true;
                    client.finish_response().map_err(Failure::Client)?;
                }
                if let Poll::Ready(flushed) = client.poll_flush(cx) {
                    return Poll::Ready(flushed.map_err(Failure::Client));
                }
            }
            let left = body.len() + client.unsent();
            let last = match &mut last {
                Some((last, before)) if *before == left => *last,
                last => last.insert((Instant::now(), left)).0,
            };
            deadline.poll_at(cx, last + idle).map(|()| Err(Failure::ClientSlow))
        })
        .await
    }
}

/// The socket of an HTTP/1 client without TLS, and the bytes that wait for it.
fn plain_socket(client: &mut Client) -> Option<(&TcpStream, &mut WriteBuffer)> {
    let Client::Http1(client) = client else { return None };
    let Stream::Tcp(socket) = &client.stream else { return None };
    Some((socket, &mut client.output))
}

/// Sends the buffered head so that it shares a packet with the body. Returns whether all of it
/// was sent.
fn send_corked(socket: &TcpStream, output: &mut WriteBuffer) -> bool {
    let unsent = output.len();
    let bytes = output.tail();
    let start = bytes.len() - unsent;
    if unsent > 0
        && let Ok(count) =
            rustix::net::send(socket, &bytes[start..], SendFlags::MORE | SendFlags::NOSIGNAL)
    {
        bytes.drain(start..start + count);
    }
    output.is_empty()
}

fn poll_sendfile(
    cx: &mut Context<'_>,
    socket: &TcpStream,
    file: &File,
    range: &mut Range<u64>,
) -> Poll<Result<(), Failure>> {
    while !range.is_empty() {
        ready!(socket.poll_write_ready(cx)).map_err(|_| GONE)?;
        let count = (range.end - range.start) as usize;
        let send = || Ok(rustix::fs::sendfile(socket, file, Some(&mut range.start), count)?);
        match socket.try_io(Interest::WRITABLE, send) {
            // The file was truncated.
            Ok(0) => return Poll::Ready(Err(Failure::CutOff)),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                return Poll::Ready(Err(GONE));
            }
            _ => {}
        }
    }
    Poll::Ready(Ok(()))
}

fn read_without_waiting(file: &File, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
    preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)
}

/// Also true on file systems that cannot tell, such as tmpfs.
fn is_in_page_cache(file: &File, offset: u64) -> bool {
    read_without_waiting(file, &mut [0], offset) != Err(Errno::AGAIN)
}

/// Reads at least one byte, and at most `length`.
async fn read(file: &Arc<File>, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut piece = vec![0; length as usize];
    if let Ok(count @ 1..) = read_without_waiting(file, &mut piece, offset) {
        piece.truncate(count);
        return Ok(piece);
    }
    let file = Arc::clone(file);
    tokio::task::spawn_blocking(move || file.read_exact_at(&mut piece, offset).map(|()| piece))
        .await?
}
