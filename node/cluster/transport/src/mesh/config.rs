//! What a mesh is given: whom it is, what it may take, and who answers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_proto::{Failure, Generation, Incarnation};
use tokio::sync::mpsc;

use crate::error::CallRefusal;
use crate::identity::{NodeIdentity, PeerIdentity};
use crate::lane::Lane;
use crate::stream::{MeshStream, StreamKind};

/// The largest datagram, in bytes: what surely fits a QUIC packet of 1200 bytes.
pub const MAX_DATAGRAM: usize = 1100;

/// Decides whether a peer may talk to us; the text says why not.
pub type Authorise = Arc<dyn Fn(&PeerIdentity) -> Result<(), String> + Send + Sync>;

/// How the mesh is set up.
pub struct MeshConfig {
    /// The UDP address to listen on.
    pub bind: SocketAddr,
    pub identity: NodeIdentity,
    pub incarnation: Incarnation,
    pub generation: Generation,
    /// Asked on both sides, once for each connection, after the peer has proved
    /// who it is.
    pub authorise: Authorise,
    /// Whether peers with the protocol of earlier releases may connect, evaluated at each
    /// handshake. Every release checks the versions on both sides, so a refusal is a partition.
    pub accepts_previous: Arc<dyn Fn() -> bool + Send + Sync>,
    pub limits: MeshLimits,
}

/// Bounds of everything that a peer or our own callers can make grow.
#[derive(Clone, Debug)]
pub struct MeshLimits {
    /// Bytes in the body of a call, an answer or a post; at most 64 MiB.
    pub max_frame: usize,
    /// Bytes that wait to be sent on each lane of each peer.
    pub queue_bytes: usize,
    /// Messages that wait for a connection to each peer.
    pub queue_frames: usize,
    /// Calls of one peer that are worked on at a time, on each lane.
    pub max_calls: usize,
    /// Threads for data connections; 0 means one per CPU.
    pub threads: usize,
    /// Data streams of each class on this node. Each may buffer 64 KiB.
    pub max_streams: u32,
    /// The total of all larger windows of the data streams that this node opens.
    pub buffer_bytes: u64,
    /// Bytes that a peer may send on one stream ahead of our reading.
    pub stream_window: u32,
    /// Bytes that a peer may send on all control streams ahead of our reading.
    /// It should be many times `stream_window`, or a few streams that nobody
    /// reads hold up all others.
    pub connection_window: u32,
    /// Bytes that we send ahead of the peer's acknowledgements.
    pub send_window: u64,
    /// A connection on which nothing arrives for that long has ended. The
    /// smaller value of the two sides counts.
    pub idle_timeout: Duration,
    /// How often an idle connection is shown to be alive.
    pub keep_alive: Duration,
    /// For connecting, with all greetings.
    pub connect_timeout: Duration,
    /// Between attempts to connect that fail; it doubles up to the second value.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    /// Connections with peers, of both directions, and entries in the address
    /// book.
    pub max_connections: usize,
    /// Connections that have not yet proved who they are.
    pub max_handshakes: usize,
    /// Joins that are worked on at a time, and that may begin in a second.
    pub max_joins: usize,
    pub joins_per_second: f64,
    /// How long a join may take.
    pub join_timeout: Duration,
    /// How long the handler of a post may take.
    pub post_timeout: Duration,
}

impl MeshLimits {
    pub(crate) fn thread_count(&self) -> u16 {
        let cpus = || std::thread::available_parallelism().map_or(1, usize::from);
        let count = if self.threads == 0 { cpus() } else { self.threads };
        count.min(1024) as u16
    }
}

impl Default for MeshLimits {
    fn default() -> Self {
        Self {
            max_frame: 4 * 1024 * 1024,
            queue_bytes: 16 * 1024 * 1024,
            queue_frames: 8192,
            max_calls: 1024,
            threads: 0,
            max_streams: 32_768,
            buffer_bytes: 768 * 1024 * 1024,
            stream_window: 2 * 1024 * 1024,
            connection_window: 256 * 1024 * 1024,
            send_window: 16 * 1024 * 1024,
            idle_timeout: Duration::from_secs(8),
            keep_alive: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(3),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            max_connections: 4096,
            max_handshakes: 128,
            max_joins: 8,
            joins_per_second: 20.0,
            join_timeout: Duration::from_secs(30),
            post_timeout: Duration::from_secs(10),
        }
    }
}

/// A call or a post from another node.
#[derive(Clone, Debug)]
pub struct IncomingCall {
    pub from: PeerIdentity,
    pub from_incarnation: Incarnation,
    pub lane: Lane,
    pub service: u16,
    pub body: Bytes,
    /// When the caller gives up. The handler's future is dropped then: what must
    /// be finished belongs into a task of its own.
    pub deadline: Instant,
    /// Nobody waits for the result.
    pub one_way: bool,
}

/// A datagram from another node.
#[derive(Clone, Debug)]
pub struct Datagram {
    pub from: PeerIdentity,
    pub address: SocketAddr,
    pub body: Bytes,
}

pub type CallHandler =
    Arc<dyn Fn(IncomingCall) -> BoxFuture<'static, Result<Bytes, CallRefusal>> + Send + Sync>;
pub type StreamHandler = Arc<dyn Fn(PeerIdentity, StreamKind, Bytes, MeshStream) + Send + Sync>;
pub type JoinHandler =
    Arc<dyn Fn(Bytes, SocketAddr) -> BoxFuture<'static, Result<Bytes, Failure>> + Send + Sync>;

/// What is done with what arrives. None of these functions may block.
#[derive(Clone)]
pub struct Handlers {
    /// The function is called, and its future polled for the first time, in the
    /// order of arrival on a lane. Futures that are not ready then run at the
    /// same time, each in a task.
    pub call: CallHandler,
    /// A stream, its kind and header. Tasks that it spawns run on the stream's own thread, or on the
    /// core runtime for control streams and bulk transfers.
    pub stream: StreamHandler,
    /// Where datagrams go; what finds it full is dropped and counted.
    pub datagram: mpsc::Sender<Datagram>,
    /// A request of one who has no certificate.
    pub join: JoinHandler,
    /// The main connection with a peer ended and there is no other: a hint, no
    /// proof, that it is gone. Dropped when full.
    pub closed: mpsc::Sender<PeerIdentity>,
}
