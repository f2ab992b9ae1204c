//! HTTP/1.1 connections with idle timeouts, and a pool of them.
//!
//! The request that uses a connection also drives it, so dropping the request closes it.

use std::convert::Infallible;
use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use rung_outbound::{ConnectError, Connector, Environment, HttpConnection, Trust};
use tokio::sync::OnceCell;
use tokio::time::{Instant, Sleep, sleep, timeout, timeout_at};

use crate::endpoint::Endpoint;
use crate::{ErrorKind, Limits, S3Error};

const MAX_POOLED: usize = 16;
/// Services close idle connections after about 20 seconds.
const MAX_POOLED_TIME: Duration = Duration::from_secs(15);
const FRAME_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Pool {
    idle: Mutex<Vec<(Connection, Instant)>>,
    tls: OnceCell<Connector>,
}

impl Pool {
    pub async fn get(&self, endpoint: &Endpoint, limits: &Limits) -> Result<Connection, S3Error> {
        while let Some(mut connection) = self.pop() {
            if timeout(limits.connect_timeout, connection.http.is_ready()).await == Ok(true) {
                return Ok(connection);
            }
        }
        let connecting = Box::pin(self.connect(endpoint, limits.idle_timeout));
        timeout(limits.connect_timeout, connecting).await.map_err(|_| {
            S3Error::new(ErrorKind::Timeout, format_args!("connecting to {}", endpoint.authority))
        })?
    }

    /// Takes a connection whose response has been read to its end.
    pub fn put(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_POOLED {
            idle.push((connection, Instant::now()));
        }
    }

    /// Closes the idle connections. When one has broken, the others probably have too.
    pub fn clear(&self) {
        self.idle.lock().clear();
    }

    fn pop(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < MAX_POOLED_TIME);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn connect(&self, endpoint: &Endpoint, idle: Duration) -> Result<Connection, S3Error> {
        let failed = |kind, error: &dyn Error| {
            S3Error::new(kind, format_args!("{}: {error}", endpoint.authority))
        };
        let load = || async { tokio::task::spawn_blocking(connector).await.map_err(tls_error)? };
        let tls = if endpoint.tls { Some(self.tls.get_or_try_init(load).await?) } else { None };
        match HttpConnection::open(&endpoint.host, endpoint.port, tls).await {
            Ok(http) => Ok(Connection { http, idle_timeout: idle }),
            Err(error @ (ConnectError::Tls(_) | ConnectError::InvalidHost(_))) => {
                Err(failed(ErrorKind::Tls, &error))
            }
            Err(error) => Err(failed(ErrorKind::Connection, &error)),
        }
    }
}

fn connector() -> Result<Connector, S3Error> {
    Connector::new(Trust::System, &Environment::of_process()).map_err(tls_error)
}

pub(crate) struct Connection {
    http: HttpConnection<RequestBody>,
    idle_timeout: Duration,
}

impl Connection {
    pub async fn send(
        &mut self,
        request: http::Request<RequestBody>,
    ) -> Result<http::Response<Incoming>, S3Error> {
        let (progress, idle) = (Arc::clone(&request.body().progress), self.idle_timeout);
        let mut response = pin!(self.http.send(request));
        loop {
            let last = *progress.lock();
            if let Ok(response) = timeout_at(last + idle, &mut response).await {
                return response.map_err(broken);
            }
            if *progress.lock() == last {
                return Err(stalled(idle));
            }
        }
    }

    /// The next bytes of a response, or `None` at its end.
    pub async fn read(&mut self, body: &mut Incoming) -> Result<Option<Bytes>, S3Error> {
        let bytes = timeout(self.idle_timeout, self.http.read(body)).await;
        bytes.map_err(|_| stalled(self.idle_timeout))?.map_err(broken)
    }
}

/// A body that records when the connection last accepted a piece of it.
pub(crate) struct RequestBody {
    remaining: Bytes,
    delay: Option<Pin<Box<Sleep>>>,
    progress: Arc<Mutex<Instant>>,
}

impl RequestBody {
    pub fn new(bytes: Bytes, delay: Option<Duration>) -> Self {
        let delay = delay.map(|delay| Box::pin(sleep(delay)));
        Self { remaining: bytes, delay, progress: Arc::new(Mutex::new(Instant::now())) }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(context));
            self.delay = None;
        }
        *self.progress.lock() = Instant::now();
        let length = self.remaining.len().min(FRAME_BYTES);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.remaining.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining.len() as u64)
    }
}

fn broken(error: hyper::Error) -> S3Error {
    let kind = if error.is_parse() { ErrorKind::Protocol } else { ErrorKind::Connection };
    S3Error::new(kind, error.source().unwrap_or(&error))
}

fn stalled(idle: Duration) -> S3Error {
    S3Error::new(ErrorKind::Timeout, format_args!("no data was transferred for {idle:?}"))
}

fn tls_error(error: impl Error) -> S3Error {
    S3Error::new(ErrorKind::Tls, error)
}
