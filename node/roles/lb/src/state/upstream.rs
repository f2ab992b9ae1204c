//! Connections to instances: TCP on this machine, mesh streams elsewhere.

pub(crate) mod http2_upstream;
pub(crate) mod link;

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rung_net::Stream;
use rung_transport::{CallError, Mesh, Traffic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::ClientError;
use crate::config::LbConfig;
use crate::config::table::Place;
use crate::protocol::buffer::{ReadBuffer, WriteBuffer};
use crate::protocol::proxy_stream::{CANCELLED, PROXY_STREAM, REFUSED, UNREACHABLE, stream_header};
use crate::state::instance::{Idle, Instance};
use crate::state::upstream::http2_upstream::Http2Upstream;
use crate::state::upstream::link::Link;

/// A connection to an instance; at most one request at a time.
pub(crate) struct Connection {
    pub stream: Link,
    pub input: ReadBuffer,
    pub output: WriteBuffer,
    /// It has served a request before, so it may have been closed by the
    /// instance meanwhile.
    pub reused: bool,
    /// When an idle one is closed.
    pub idle_limit: Duration,
}

/// Why there is no connection. Nothing was sent in any case.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("the connection attempt timed out after {0:?}")]
    Timeout(Duration),
    #[error("{0}")]
    Failed(#[from] io::Error),
    #[error("{0}")]
    Mesh(#[from] CallError),
    #[error("this node has no mesh")]
    NoMesh,
}

impl Connection {
    /// Connects to `instance`.
    pub async fn open(
        traffic: Traffic,
        instance: &Instance,
        mesh: Option<&Mesh>,
        flags: u8,
        h2c: bool,
        config: &LbConfig,
    ) -> Result<Box<Connection>, ConnectError> {
        let (limit, idle_limit) = (config.timeouts.connect, config.timeouts.instance_idle);
        let stream = match instance.place {
            Place::Local { address } => {
                let connected = tokio::time::timeout(limit, TcpStream::connect(address)).await;
                let stream = connected.map_err(|_| ConnectError::Timeout(limit))??;
                stream.set_nodelay(true)?;
                Stream::Tcp(stream)
            }
            Place::Remote => {
                let mesh = mesh.ok_or(ConnectError::NoMesh)?;
                let header = stream_header(instance.id, flags);
                Stream::Mesh(mesh.open(traffic, instance.node, PROXY_STREAM, header, limit).await?)
            }
        };
        let stream = if h2c {
            let start = Box::pin(Http2Upstream::start(stream, &config.limits.head));
            let started = tokio::time::timeout(limit, start).await;
            Link::Http2(Box::new(started.map_err(|_| ConnectError::Timeout(limit))??))
        } else {
            Link::Http1(stream)
        };
        Ok(Box::new(Connection {
            stream,
            input: ReadBuffer::default(),
            output: WriteBuffer::default(),
            reused: false,
            idle_limit,
        }))
    }

    /// Takes an idle connection that is still open.
    pub fn take_idle(
        instance: &Instance,
        thread: usize,
        now: Instant,
        careful: bool,
    ) -> Option<Box<Connection>> {
        while let Some(Idle { mut connection, since }) = instance.take_idle(thread) {
            let idle = now.saturating_duration_since(since);
            if idle >= connection.idle_limit {
                continue;
            }
            // The reactor knows of an end only once it has been asked; a request
            // that cannot be sent twice asks the kernel.
            let closed = careful && idle > Duration::from_millis(20) && connection.has_news();
            if !closed && connection.is_quiet() {
                return Some(connection);
            }
        }
        None
    }

    /// Whether neither bytes nor an end came, as far as the reactor knows.
    fn is_quiet(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        self.input.poll_fill(&mut cx, &mut self.stream).is_pending()
    }

    /// Whether the kernel has bytes or an end for us, which an idle connection
    /// must not have.
    fn has_news(&self) -> bool {
        let Link::Http1(Stream::Tcp(stream)) = &self.stream else { return false };
        let mut byte = [std::mem::MaybeUninit::uninit()];
        !matches!(
            socket2::SockRef::from(stream).peek(&mut byte),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock
        )
    }

    /// Keeps it for the next request to `instance`.
    pub fn keep(
        mut self: Box<Self>,
        instance: &Instance,
        thread: usize,
        now: Instant,
        most: usize,
    ) {
        self.reused = true;
        self.input.shrink();
        self.output.shrink();
        let would_hold_worker = matches!(self.stream, Link::Http1(_))
            && instance.slots.is_short_of_workers(instance.latency_us());
        if !instance.retired.load(Relaxed) && !would_hold_worker {
            instance.keep_idle(thread, Idle { connection: self, since: now }, most);
        }
    }

    /// Whether an idle connection has expired, was closed by the instance, or is slower than a
    /// new one.
    pub fn is_over(idle: &mut Idle, now: Instant) -> bool {
        now.saturating_duration_since(idle.since) >= idle.connection.idle_limit
            || !idle.connection.is_quiet()
            || matches!(&idle.connection.stream, Link::Http1(Stream::Mesh(it)) if it.is_undersized())
    }

    /// Writes what is waiting.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output.poll_flush(cx, &mut self.stream)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A mesh stream would otherwise end as if it were complete.
        if let Link::Http1(Stream::Mesh(stream)) = &mut self.stream {
            stream.abort(CANCELLED);
        }
    }
}

/// Whether the owner of an instance said that it forwarded nothing.
pub(crate) fn nothing_was_forwarded(error: &io::Error) -> Option<NotForwarded> {
    match rung_transport::abort_code(error)? {
        REFUSED => Some(NotForwarded::Refused),
        rung_transport::OVER_LIMIT => Some(NotForwarded::OverLimit),
        UNREACHABLE => Some(NotForwarded::Unreachable),
        _ => None,
    }
}

/// Why the owner of an instance forwarded nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NotForwarded {
    /// It does not have the instance, or drains it.
    Refused,
    /// The instance does not take connections.
    Unreachable,
    /// Its node has reached the limit of streams.
    OverLimit,
}

/// How an exchange with an instance failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The owner of the instance says that it got nothing.
    NotForwarded(NotForwarded),
    /// The instance closed the connection before the first byte of a response.
    Closed,
    /// The instance's node is suspected to be dead.
    Suspected,
    /// No response in time.
    NoResponse,
    /// The instance does not take the body.
    Stalled,
    BadResponse(&'static str),
    /// The instance broke off or paused too long in the middle of a response.
    CutOff,
    Client(ClientError),
    /// The client sends its body, or reads the response, too slowly.
    ClientSlow,
    /// What was kept of the request cannot be read back.
    BodyLost,
}

/// Waits until the instance responds or closes. `None` if the connection did not reach it.
pub(crate) async fn half_close(connection: &mut Connection) -> Option<()> {
    let closed = async {
        connection.stream.shutdown().await?;
        connection.stream.read(&mut [0; 1]).await
    };
    closed.await.err().as_ref().and_then(nothing_was_forwarded).is_none().then_some(())
}
