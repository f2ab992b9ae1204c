//! What a balancer is started with.

pub(crate) mod access_log;
pub(crate) mod cache;
pub(crate) mod networks;
pub(crate) mod table;
pub(crate) mod tracer;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rung_budget::Budget;
use rung_proto::{Code, Failure, InstanceId, NodeId};

use crate::config::access_log::SharedLog;
use crate::config::cache::Cache;
use crate::config::networks::Networks;
use crate::config::table::RateLimit;
use crate::config::tracer::Tracer;
use crate::protocol::head::HeadLimits;

/// Where a balancer listens and how much it takes.
#[derive(Clone, Debug)]
pub struct LbConfig {
    pub node: NodeId,
    /// The data center of this node; instances there are preferred.
    pub dc: String,
    pub http: SocketAddr,
    /// A socket that already listens on `http`.
    pub listener: Option<Arc<std::net::TcpListener>>,
    /// Forwards each connection as bytes to the table's first app, instead of parsing HTTP.
    pub is_tcp: bool,
    pub https: Option<SocketAddr>,
    /// Ports that are open beside these, and whether clients speak TLS there. One that
    /// cannot be opened stays closed.
    pub others: Vec<(SocketAddr, bool)>,
    /// The addresses among `others` that are bound even if the machine does not hold them.
    pub floating: Vec<IpAddr>,
    /// Peers that must begin every connection with a PROXY protocol header.
    pub proxy_protocol: Networks,
    /// Data-plane threads; 0 means one for each core.
    pub threads: usize,
    /// Clients wait in the listen queue until [`crate::Balancer::resume`].
    pub starts_paused: bool,
    pub limits: Limits,
    pub timeouts: Timeouts,
    pub health: HealthConfig,
    pub access_log: AccessLog,
    /// Without it, `traceparent` is forwarded unchanged and never generated.
    pub tracer: Option<Arc<dyn Tracer>>,
    /// Where bodies wait that have no room in memory, in files without a name. Without it
    /// they are not read ahead of slow clients further than memory allows.
    pub buffer_directory: Option<PathBuf>,
    /// Stands before the apps whose routes say so.
    pub cache: Option<Arc<dyn Cache>>,
    pub observer: Option<Arc<dyn ResponseObserver>>,
}

/// Learns that the instances on this node are making progress.
pub trait ResponseObserver: std::fmt::Debug + Send + Sync {
    /// The instance has sent a part of a response. Called at most once a second for each instance.
    fn responded(&self, instance: InstanceId);

    /// Called every second for each request that waits for its response head.
    fn waits(&self, instance: InstanceId);
}

impl LbConfig {
    /// Plain HTTP on `http`, everything else by default.
    pub fn new(node: NodeId, dc: impl Into<String>, http: SocketAddr) -> LbConfig {
        LbConfig {
            node,
            dc: dc.into(),
            http,
            listener: None,
            is_tcp: false,
            https: None,
            others: Vec::new(),
            floating: Vec::new(),
            proxy_protocol: Networks::default(),
            threads: 0,
            starts_paused: false,
            limits: Limits::default(),
            timeouts: Timeouts::default(),
            health: HealthConfig::default(),
            access_log: AccessLog::Off,
            tracer: None,
            buffer_directory: None,
            cache: None,
            observer: None,
        }
    }
}

/// Bounds, over all threads unless said otherwise.
#[derive(Clone, Debug)]
pub struct Limits {
    pub head: HeadLimits,
    /// Client connections; further ones get 503.
    pub connections: usize,
    /// The open file limit of the process. Clients get 503 before it is reached.
    pub open_files: u64,
    /// Requests that wait for an instance to become healthy.
    pub waiting: usize,
    /// Idle connections kept to one instance, for each thread.
    pub idle_per_instance: usize,
    /// Attempts of one request that an instance may have seen.
    pub attempts: u32,
    /// Bytes of a request body that are kept to be sent again.
    pub replay_bytes: usize,
    /// Bytes of a request that are read before an instance is chosen, and of a response
    /// that are read ahead of the client. An app may have its own.
    pub buffer: u64,
    /// Memory for the bodies of slow clients, in bytes. Balancers may share it.
    pub buffer_memory: Arc<Budget>,
    /// Requests at once on one HTTP/2 connection.
    pub http2_streams: u32,
    /// For each client address; none by default.
    pub rate: Option<RateLimit>,
}

impl Limits {
    /// Creates a budget for [`Limits::buffer_memory`].
    pub fn buffer_budget(bytes: u64) -> Arc<Budget> {
        Budget::new("http-buffer-bytes", "--buffer-memory", bytes)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            head: HeadLimits::default(),
            connections: 20_000,
            open_files: u64::MAX,
            waiting: 2_300,
            idle_per_instance: 128,
            attempts: 3,
            replay_bytes: 64 * 1024,
            buffer: 1024 * 1024,
            buffer_memory: Limits::buffer_budget(256 << 20),
            http2_streams: 128,
            rate: None,
        }
    }
}

/// How long each phase may last.
#[derive(Clone, Debug)]
pub struct Timeouts {
    /// From the first byte of a request to the end of its head; also for a TLS
    /// handshake.
    pub client_head: Duration,
    /// Without a byte of a body or a tunnel in either direction. An app may have its own.
    pub idle: Duration,
    /// To connect to an instance.
    pub connect: Duration,
    /// From the request to the head of the response, unless the app has its own idle time.
    pub first_byte: Duration,
    /// A client connection between two requests.
    pub client_idle: Duration,
    /// A connection to an instance between two requests.
    pub instance_idle: Duration,
    /// A request that finds no healthy instance waits for one.
    pub wait: Duration,
    /// A request waits in the queue, under overload or if it can get a stale response. Otherwise it
    /// waits as long as for a response.
    pub overloaded_queue: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            client_head: Duration::from_secs(10),
            idle: Duration::from_secs(600),
            connect: Duration::from_secs(1),
            first_byte: Duration::from_secs(60),
            client_idle: Duration::from_secs(75),
            instance_idle: Duration::from_secs(60),
            wait: Duration::from_secs(2),
            overloaded_queue: Duration::from_secs(3),
        }
    }
}

/// When an instance that answers badly is left out, and how it comes back.
#[derive(Clone, Debug)]
pub struct HealthConfig {
    /// Connections in a row that failed.
    pub connect_failures: u32,
    /// Responses in a row with a status of 500 or more, or broken ones.
    pub bad_responses: u32,
    /// How long the first ejection lasts; each one in a row doubles it.
    pub eject: Duration,
    pub eject_longest: Duration,
    /// A new or returned instance reaches its full share after that time.
    pub slow_start: Duration,
    /// Requests of the same data center stay there while at least this share of
    /// its instances is healthy, and at least one.
    pub local_share: f64,
}

impl Default for HealthConfig {
    fn default() -> Self {
        HealthConfig {
            connect_failures: 2,
            bad_responses: 8,
            eject: Duration::from_secs(2),
            eject_longest: Duration::from_secs(60),
            slow_start: Duration::from_secs(10),
            local_share: 0.0,
        }
    }
}

/// The access log: one JSON object a line.
#[derive(Clone, Debug)]
pub enum AccessLog {
    Off,
    /// Written to `path`; when it would pass `max_bytes` it becomes `path.1`,
    /// that one `path.2`, and so on; `keep` old ones stay.
    File {
        path: PathBuf,
        max_bytes: u64,
        keep: u32,
    },
    /// A log that several balancers write to.
    Shared(SharedLog),
}

/// Why a balancer did not start, or refused a change.
#[derive(Debug, thiserror::Error)]
pub enum LbError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("cannot write the access log {path}: {source}")]
    AccessLog { path: PathBuf, source: io::Error },
    #[error("cannot create the body buffer directory {path}: {source}")]
    Buffers { path: PathBuf, source: io::Error },
    #[error("the certificate for {domain} cannot be used: {source}")]
    Certificate { domain: String, source: rustls::Error },
}

impl LbError {
    /// The same for a person.
    pub fn failure(&self) -> Failure {
        match self {
            LbError::Listen { address, source } if source.kind() == io::ErrorKind::AddrInUse => {
                Failure::new(Code::PortTaken, format!("the load balancer cannot use {address}"))
                    .because("another program listens there")
                    .next(format!(
                        "stop it (`ss -ltnp 'sport = :{}'`) or specify another port",
                        address.port()
                    ))
            }
            LbError::Listen { .. } => Failure::new(Code::Config, self.to_string())
                .next("specify an address of this machine and a port that this user may bind"),
            LbError::Thread(_) => Failure::new(Code::Internal, self.to_string()),
            LbError::AccessLog { .. } | LbError::Buffers { .. } => {
                Failure::new(Code::Config, self.to_string())
                    .next("specify a path in a directory that this user can write to")
            }
            LbError::Certificate { .. } => Failure::new(Code::Config, self.to_string())
                .next("check that the key matches the chain, and that both are valid PEM or DER"),
        }
    }
}
