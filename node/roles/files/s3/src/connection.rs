//! One HTTP connection: limits, timeouts and closing.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONNECTION, EXPECT};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};
use tracing::Instrument;

use crate::counters::add;
use crate::error::{Code, Result};
use crate::response::{Response, SetHeader};
use crate::route;
use crate::server::Shared;

const MAX_HEADER_BYTES: usize = 32 << 10;
/// What one connection buffers in each direction, beyond one piece of an object.
const MAX_BUFFER_BYTES: usize = 256 << 10;
/// How long the rest of a refused upload is discarded, in all and without progress.
const LINGER: Duration = Duration::from_secs(30);
const LINGER_IDLE: Duration = Duration::from_secs(2);
/// The minimum average rate of a request body, after the first `body_timeout`.
const MIN_BYTES_PER_SECOND: u64 = 1000;

pub async fn serve(shared: &Shared, mut stream: TcpStream) {
    let limits = &shared.config.limits;
    let mut shutdown = shared.shutdown.subscribe();
    {
        let socket = Socket { stream: &mut stream, timeout: limits.body_timeout, stalled: None };
        let service = service_fn(|request| Box::pin(respond(shared, request)));
        let mut connection = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(limits.idle_timeout)
                .max_header_size(MAX_HEADER_BYTES)
                .max_buf_size(MAX_BUFFER_BYTES)
                .serve_connection(TokioIo::new(socket), service)
        );
        let finished = tokio::select! {
            biased;
            result = &mut connection => Some(result),
            _ = shutdown.wait_for(|stopping| *stopping) => None,
        };
        let Some(result) = finished else {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
            return;
        };
        if let Err(error) = result {
            return tracing::debug!(%error, "the connection failed");
        }
    }
    let _ = timeout(LINGER, discard_input(&mut stream)).await;
}

/// Many clients read the response only after sending their whole body. Closing the socket with
/// unread input would reset the connection, and they would never see the error.
async fn discard_input(stream: &mut TcpStream) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(Ok(1..)) = timeout(LINGER_IDLE, stream.read(&mut buffer)).await {}
}

async fn respond(
    shared: &Shared,
    request: http::Request<Incoming>,
) -> std::result::Result<Response, Infallible> {
    let (head, incoming) = request.into_parts();
    let span = tracing::debug_span!("request", method = %head.method, path = head.uri.path());
    let is_head = head.method == Method::HEAD;
    // hyper sends no `100 Continue` for an empty body, after which botocore misreads the next
    // response on the connection.
    let skips_continue = incoming.is_end_stream() && head.headers.contains_key(EXPECT);
    let timeout = shared.config.limits.body_timeout;
    let mut body =
        RequestBody { incoming, timeout, waited: Duration::ZERO, received: 0, ended: false };
    let mut response = route::respond(shared, head, &mut body).instrument(span).await;
    if skips_continue || !(body.ended || body.incoming.is_end_stream()) {
        response.set_static(CONNECTION, "close");
    }
    let (counters, status) = (&shared.counters, response.status());
    for (counter, amount) in [
        (&counters.requests, 1),
        (&counters.denied, (status == StatusCode::FORBIDDEN).into()),
        (&counters.client_errors, status.is_client_error().into()),
        (&counters.server_errors, status.is_server_error().into()),
        (&counters.received_bytes, body.received),
        (&counters.sent_bytes, if is_head { 0 } else { response.body().remaining() }),
    ] {
        if amount > 0 {
            add(counter, amount);
        }
    }
    Ok(response)
}

/// The body as it arrives. The first read sends `100 Continue` if the client waits for it.
pub struct RequestBody {
    incoming: Incoming,
    timeout: Duration,
    /// The time spent waiting for the client, which excludes waiting for the bucket.
    waited: Duration,
    received: u64,
    ended: bool,
}

impl RequestBody {
    /// The `Content-Length`, until the body is read.
    pub fn length(&self) -> Option<u64> {
        self.incoming.size_hint().exact()
    }

    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        while !self.ended && !self.incoming.is_end_stream() {
            let (start, limit) =
                (Instant::now(), max_pause(self.timeout, self.waited, self.received));
            let frame = timeout(limit, self.incoming.frame()).await.map_err(|_| {
                Code::RequestTimeout.because("the client stopped sending the body, or is too slow")
            })?;
            self.waited += start.elapsed();
            let frame = frame.transpose().map_err(|error| {
                Code::IncompleteBody.because(format!("the body was not received: {error}"))
            })?;
            self.ended = frame.is_none();
            if let Some(data) = frame.and_then(|frame| frame.into_data().ok()) {
                self.received += data.len() as u64;
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

/// How long the client may take to send the next bytes of a body.
fn max_pause(timeout: Duration, waited: Duration, received: u64) -> Duration {
    let earned = Duration::from_millis(received.saturating_mul(1000) / MIN_BYTES_PER_SECOND);
    timeout.saturating_sub(waited.saturating_sub(earned))
}

/// A socket whose writes fail when the client stops reading.
struct Socket<'a> {
    stream: &'a mut TcpStream,
    timeout: Duration,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket<'_> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.stream).poll_write_vectored(context, data);
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let timeout = self.timeout;
        ready!(self.stalled.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trickling_body_runs_out_of_time() {
        let pause = |waited, received| {
            max_pause(Duration::from_secs(60), Duration::from_secs(waited), received).as_secs()
        };
        assert_eq!([pause(0, 0), pause(3600, 1 << 30)], [60, 60]);
        assert_eq!([pause(50, 10_000), pause(70, 10_000)], [20, 0]);
    }
}
