//! A cleartext HTTP/2 connection to an instance, which presents itself as HTTP/1.1.
//!
//! The exchange writes a request and reads a response as it does on any other connection, so
//! retries, timeouts, buffering, the cache and the strict parser all apply. A connection carries
//! one stream at a time, so a stalled stream never uses up the window of another.

mod request;
mod response;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::SendRequest;
use http::HeaderMap;
use parking_lot::Mutex;
use rung_net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use crate::client::ClientError;
use crate::protocol::body::BadBody;
use crate::protocol::grpc::frame_budget;
use crate::protocol::head::HeadLimits;
use crate::state::upstream::{Failure, NotForwarded, nothing_was_forwarded};
use request::RequestSender;
use response::ResponseReader;

/// Bytes of a response that an instance may send before the load balancer has read them.
const WINDOW: u32 = 256 * 1024;
/// How long a dropped connection may take to send its RST_STREAM and GOAWAY.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A failure whose meaning HTTP/1.1 could not express by closing the connection.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{0:?}")]
struct StreamFailure(Failure);

/// The failure that an error of an HTTP/2 connection stands for, unless it is merely closed.
pub(crate) fn failure_of(error: &io::Error) -> Option<Failure> {
    error.get_ref()?.downcast_ref::<StreamFailure>().map(|failure| failure.0)
}

/// Set when the instance's node reports that it forwarded nothing. h2 does not preserve the
/// I/O error that carries this.
type Refusal = Arc<Mutex<Option<NotForwarded>>>;

pub(crate) struct Http2Upstream {
    requests: SendRequest<Bytes>,
    /// Present while a request's body is being sent.
    sender: Option<RequestSender>,
    /// Present from a request's headers until the end of its response has been read.
    reader: Option<ResponseReader>,
    /// Why the request could not be started. The next read reports it.
    failure: Option<Failure>,
    trailers: Option<HeaderMap>,
    refusal: Refusal,
    /// Dropping it tells the connection's task to close.
    _open: oneshot::Sender<()>,
}

impl Http2Upstream {
    /// Sends the connection preface. Does not wait for the instance's.
    pub async fn start(stream: Stream, limits: &HeadLimits) -> io::Result<Self> {
        let refusal = Refusal::default();
        let (requests, mut connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .data_frame_budget(frame_budget(WINDOW))
            .max_header_list_size(limits.head_bytes as u32)
            .max_send_buffer_size(WINDOW as usize)
            .enable_push(false)
            .handshake(Observed { stream, refusal: Arc::clone(&refusal) })
            .await
            .map_err(io::Error::other)?;
        let (open, dropped) = oneshot::channel::<()>();
        // Its own task answers the instance's pings while the exchange waits for a slow client.
        // The streams report its errors.
        tokio::spawn(async move {
            tokio::select! {
                _ = &mut connection => {}
                _ = dropped => drop(tokio::time::timeout(CLOSE_TIMEOUT, &mut connection).await),
            }
        });
        let (sender, reader, failure, trailers) = Default::default();
        Ok(Self { requests, sender, reader, failure, trailers, refusal, _open: open })
    }

    /// The trailers of the response that has just been read.
    pub fn take_trailers(&mut self) -> Option<HeaderMap> {
        self.trailers.take()
    }

    /// Starts a stream for the request whose headers begin `bytes`, and returns their length.
    fn start_request(&mut self, bytes: &[u8]) -> Result<usize, Failure> {
        const UNREPRESENTABLE: BadBody = BadBody("The request cannot be expressed in HTTP/2");
        let head = request::parse_head(bytes)
            .ok_or(Failure::Client(ClientError::BadBody(UNREPRESENTABLE)))?;
        let is_head = head.request.method() == http::Method::HEAD;
        let sent = self.requests.send_request(head.request, head.body.is_done());
        // The connection has ended or is ending, and the request was not queued.
        let (response, stream) =
            sent.map_err(|_| Failure::NotForwarded(self.refusal_or_default()))?;
        self.sender = RequestSender::new(stream, head.body);
        self.reader = Some(ResponseReader::new(response, is_head));
        self.trailers = None;
        Ok(head.length)
    }

    fn refusal(&self) -> Option<NotForwarded> {
        *self.refusal.lock()
    }

    fn refusal_or_default(&self) -> NotForwarded {
        self.refusal().unwrap_or(NotForwarded::Refused)
    }

    fn explain(&self, error: &h2::Error) -> io::Error {
        // RFC 9113, 8.7: such streams were not processed. h2 reports GOAWAY only to those.
        let is_unprocessed = error.is_go_away() || error.reason() == Some(Reason::REFUSED_STREAM);
        let failure = match self.refusal() {
            Some(why) => Failure::NotForwarded(why),
            None if error.is_io() => return io::ErrorKind::ConnectionReset.into(),
            None if !error.is_remote() => Failure::BadResponse(
                "The instance does not speak valid HTTP/2; check `protocol` in rung.toml",
            ),
            None if is_unprocessed => Failure::NotForwarded(NotForwarded::Refused),
            None => Failure::BadResponse("The instance reset the stream"),
        };
        io::Error::other(StreamFailure(failure))
    }
}

impl AsyncRead for Http2Upstream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(failure) = this.failure {
            return Poll::Ready(Err(io::Error::other(StreamFailure(failure))));
        }
        let Some(reader) = &mut this.reader else {
            // Only the pool reads from an idle connection, to check that it is still open.
            return match this.requests.poll_ready(cx) {
                Poll::Ready(Err(_)) => Poll::Ready(Ok(())),
                _ => Poll::Pending,
            };
        };
        if let Err(error) = ready!(reader.poll_read(cx, buffer)) {
            return Poll::Ready(Err(this.explain(&error)));
        }
        if reader.is_done() {
            this.trailers = reader.trailers.take();
            this.reader = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Http2Upstream {
    /// After an error, reading returns the response or the cause.
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let Some(sender) = &mut this.sender else {
            let started = this.start_request(bytes);
            this.failure = started.err();
            return Poll::Ready(started.map_err(|_| io::ErrorKind::BrokenPipe.into()));
        };
        let written = ready!(sender.poll_write(cx, bytes));
        if sender.is_done() {
            this.sender = None;
        }
        Poll::Ready(written.ok_or_else(|| io::ErrorKind::BrokenPipe.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A stream that records a refusal by the instance's node.
struct Observed {
    stream: Stream,
    refusal: Refusal,
}

impl Observed {
    fn observe<T>(&self, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &polled
            && let Some(why) = nothing_was_forwarded(error)
        {
            *self.refusal.lock() = Some(why);
        }
        polled
    }
}

impl AsyncRead for Observed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.observe(polled)
    }
}

impl AsyncWrite for Observed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.observe(polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
