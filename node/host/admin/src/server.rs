//! The listeners and their connections.

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use rung_proto::{Code, Failure};
use rung_runtime::{Task, TaskSet, spawn};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::backend::Backend;
use crate::caller::Caller;
use crate::dashboard::DashboardFiles;
use crate::follow::Streams;
use crate::remote::{self, RemoteBackend, RemoteConfig};
use crate::respond::Reply;
use crate::session::Sessions;
use crate::{local, peer, public, socket, upload};

/// How much this server takes on. The defaults suit a node.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Connections on the unix socket, and as many on the TCP port.
    pub connections: usize,
    /// Streams that follow something.
    pub streams: usize,
    /// Changes that run at once; more are refused.
    pub changes: usize,
    /// Bundles uploaded at once. More wait for `upload_wait`, and are then refused.
    pub uploads: usize,
    pub upload_wait: Duration,
    pub bundle_bytes: u64,
    /// Any other body.
    pub body_bytes: usize,
    /// From the opening of a connection, or its last answer, to a whole head.
    pub head: Duration,
    /// How long a connection to the TCP port may live; then it ends between two
    /// requests, or is cut off. Browsers connect again by themselves.
    pub lifetime: Duration,
    /// A client that neither sends nor takes anything for as long is cut off.
    pub stalled: Duration,
    /// A question to the backend.
    pub read: Duration,
    /// A change; after it the outcome is unknown.
    pub change: Duration,
    /// Checking, storing and replicating a received bundle. The backend detects stalls.
    pub store: Duration,
    /// A backup of a database, or a restore.
    pub backup: Duration,
    /// What connections get to finish when the server stops.
    pub stop: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 128,
            streams: 64,
            changes: 32,
            uploads: 2,
            upload_wait: Duration::from_secs(600),
            bundle_bytes: 4 << 30,
            body_bytes: 1024 * 1024,
            head: Duration::from_secs(10),
            lifetime: Duration::from_secs(60),
            stalled: Duration::from_secs(30),
            read: Duration::from_secs(10),
            change: Duration::from_secs(30),
            store: Duration::from_secs(6 * 3600),
            backup: Duration::from_secs(2 * 3600),
            stop: Duration::from_secs(2),
        }
    }
}

/// Where the server listens.
#[derive(Clone, Debug)]
pub struct AdminConfig {
    /// The directory that gets `admin.sock`: the data directory.
    pub socket_dir: PathBuf,
    /// Where uploaded bundles wait to be checked; on the file system of the
    /// bundle store, so that they can be moved there.
    pub upload_dir: PathBuf,
    /// The TCP address, port 7401 unless configured otherwise.
    pub tcp: SocketAddr,
    /// Names beside IP addresses and `localhost` that a browser may use for this
    /// node. Any other is refused, as a DNS rebinding attack would use it.
    pub names: Vec<String>,
    pub metrics: MetricsPort,
    pub dashboard: DashboardFiles,
    pub limits: Limits,
}

/// Where `/metrics` is, beside the unix socket.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetricsPort {
    /// On the admin port, for whoever reaches it.
    #[default]
    Admin,
    /// Nowhere else.
    Closed,
    /// At an address of its own, where there is nothing else. Any name may be used for it.
    At(SocketAddr),
}

/// Why the server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Socket(#[from] socket::SocketError),
    #[error("cannot listen on {address}: {source}")]
    Port { address: SocketAddr, source: io::Error },
    #[error("cannot listen on {address} for metrics: {source}")]
    MetricsPort { address: SocketAddr, source: io::Error },
    #[error("cannot listen on {address} for operators: {source}")]
    RemotePort { address: SocketAddr, source: io::Error },
    #[error("cannot use {path} for uploads: {source}")]
    Uploads { path: PathBuf, source: io::Error },
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        let failure = match &error {
            StartError::Socket(socket::SocketError::InUse { .. }) => {
                Failure::new(Code::DataInUse, "another node runs on this data directory")
                    .next("stop it, or start this one on another directory")
            }
            StartError::Port { source, .. } if source.kind() == io::ErrorKind::AddrInUse => {
                Failure::new(Code::PortTaken, "the admin port is already in use").next(
                    "stop the process that listens on it, or choose another address with \
                         --bind",
                )
            }
            StartError::MetricsPort { .. } => {
                Failure::new(Code::Config, "the metrics port cannot be opened")
                    .next("specify another address with --metrics")
            }
            StartError::RemotePort { .. } => {
                Failure::new(Code::Config, "the operator port cannot be opened")
                    .next("specify another address with --admin, or close it with --admin none")
            }
            _ => Failure::new(Code::Config, "the admin API cannot listen"),
        };
        failure.because(error)
    }
}

/// What every connection needs.
pub struct Shared {
    pub backend: Arc<dyn Backend>,
    pub config: AdminConfig,
    /// The TCP address as it was bound.
    pub tcp: SocketAddr,
    pub streams: Streams,
    /// Streams and changes, which outlive the request that began them.
    pub tasks: TaskSet,
    pub changes: Arc<Semaphore>,
    pub uploads: Semaphore,
    sessions: Mutex<Sessions>,
    pub local_requests: AtomicU64,
    pub public_requests: AtomicU64,
}

impl Shared {
    fn new(
        backend: Arc<dyn Backend>,
        config: AdminConfig,
        tcp: SocketAddr,
        stop: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let limits = &config.limits;
        Arc::new(Self {
            backend,
            tcp,
            streams: Streams::new(limits.streams, limits.stalled, stop),
            changes: Arc::new(Semaphore::new(limits.changes)),
            tasks: TaskSet::new(),
            uploads: Semaphore::new(limits.uploads),
            sessions: Mutex::new(Sessions::new()),
            local_requests: AtomicU64::new(0),
            public_requests: AtomicU64::new(0),
            config,
        })
    }

    /// Uses the sessions. A panic cannot leave them half changed.
    pub fn with_sessions<T>(&self, use_them: impl FnOnce(&mut Sessions) -> T) -> T {
        use_them(&mut self.sessions.lock())
    }
}

/// A running server.
pub struct AdminServer {
    tcp: SocketAddr,
    metrics: Option<SocketAddr>,
    config: AdminConfig,
    backend: Arc<dyn Backend>,
    stop: watch::Sender<bool>,
    listeners: Vec<Task<()>>,
}

impl AdminServer {
    /// Listens and serves, on the current tokio runtime.
    ///
    /// # Errors
    /// When one of the two addresses cannot be listened on.
    pub fn start(
        config: AdminConfig,
        backend: Arc<dyn Backend>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, StartError>> + Send>> {
        // Boxed, so that the caller's crate does not compile the server.
        Box::pin(Self::listen(config, backend))
    }

    async fn listen(config: AdminConfig, backend: Arc<dyn Backend>) -> Result<Self, StartError> {
        upload::prepare(&config.upload_dir)
            .map_err(|source| StartError::Uploads { path: config.upload_dir.clone(), source })?;
        let port = |source| StartError::Port { address: config.tcp, source };
        let tcp_listener = TcpListener::bind(config.tcp).await.map_err(port)?;
        let tcp = tcp_listener.local_addr().map_err(port)?;
        let metrics_listener = match config.metrics {
            MetricsPort::At(address) => {
                let port = |source| StartError::MetricsPort { address, source };
                let listener = TcpListener::bind(address).await.map_err(port)?;
                Some((listener.local_addr().map_err(port)?, listener))
            }
            MetricsPort::Admin | MetricsPort::Closed => None,
        };
        let unix_listener = socket::listen(&config.socket_dir)?;
        let unix_listener = UnixListener::from_std(unix_listener).map_err(|source| {
            socket::SocketError::Io { path: config.socket_dir.join(socket::FILE_NAME), source }
        })?;
        let (stop, stopped) = watch::channel(false);
        let shared = Shared::new(Arc::clone(&backend), config.clone(), tcp, stopped.clone());
        let mut listeners = vec![
            spawn(serve_unix(unix_listener, Arc::clone(&shared), stopped.clone())),
            spawn(serve_tcp(tcp_listener, Arc::clone(&shared), false, stopped.clone())),
        ];
        let metrics = metrics_listener.map(|(address, listener)| {
            listeners.push(spawn(serve_tcp(listener, shared, true, stopped)));
            address
        });
        tracing::info!(%tcp, socket = %config.socket_dir.display(), "the admin API is listening");
        Ok(Self { tcp, metrics, config, backend, stop, listeners })
    }

    /// Also serves operators over TLS, and returns the address as it was bound.
    ///
    /// # Errors
    /// When the address cannot be listened on.
    pub fn listen_remote(
        &mut self,
        config: RemoteConfig,
        operators: Arc<dyn RemoteBackend>,
    ) -> Result<SocketAddr, StartError> {
        let (backend, stop) = (Arc::clone(&self.backend), self.stop.subscribe());
        let shared = Shared::new(backend, self.config.clone(), self.tcp, stop.clone());
        let (address, finished) = remote::listen(config, shared, operators, stop)
            .map_err(|source| StartError::RemotePort { address: config.address, source })?;
        self.listeners.push(spawn(async move { finished.await.unwrap_or_default() }));
        tracing::info!(%address, "the admin API is listening for operators");
        Ok(address)
    }

    /// The TCP address that strangers and browsers use.
    pub fn tcp_addr(&self) -> SocketAddr {
        self.tcp
    }

    /// Where metrics have an address of their own.
    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.metrics
    }

    /// Takes no more connections, lets the running requests finish for a moment,
    /// and removes the socket.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        for listener in self.listeners {
            // A listener that panicked has no connections left to wait for.
            let _ = listener.await;
        }
        if let Err(error) = socket::remove(&self.config.socket_dir) {
            tracing::warn!(%error, "the admin socket could not be removed");
        }
    }
}

/// The address under which a browser on this machine or network finds the port.
pub fn browser_address(bound: SocketAddr) -> SocketAddr {
    let ip = match bound.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, bound.port())
}

/// Awaits an answer of the backend, but not for ever.
///
/// # Errors
/// The backend's own, or [`Code::Unreachable`] when it takes too long.
pub async fn within<T>(
    deadline: Duration,
    answer: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::time::timeout(deadline, answer).await.unwrap_or_else(|_| {
        Err(Failure::new(Code::Unreachable, "the node did not respond in time")
            .because(format!("waited {} s", deadline.as_secs()))
            .next("try again, or use another node"))
    })
}

/// Returns when the server stops or was dropped.
pub async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the server is gone, which is a stop too.
    let _ = stop.wait_for(|stop| *stop).await;
}

async fn serve_unix(listener: UnixListener, shared: Arc<Shared>, stop: watch::Receiver<bool>) {
    let accept = || async {
        let (stream, _) = listener.accept().await?;
        let user = peer::user_of(&stream);
        Ok((stream, user))
    };
    // Operators' streams last as long as they look.
    let limits = Limits { lifetime: Duration::MAX, ..shared.config.limits.clone() };
    let handle = move |user: String, request: Request<Incoming>| {
        let shared = Arc::clone(&shared);
        async move {
            shared.local_requests.fetch_add(1, Ordering::Relaxed);
            local::handle(&shared, &Caller::Local(user), request).await
        }
    };
    accept_loop(accept, handle, &limits, stop).await;
}

async fn serve_tcp(
    listener: TcpListener,
    shared: Arc<Shared>,
    only_metrics: bool,
    stop: watch::Receiver<bool>,
) {
    let accept = || async {
        let (stream, _) = listener.accept().await?;
        Ok((stream, ()))
    };
    let limits = shared.config.limits.clone();
    let handle = move |(): (), request| {
        let shared = Arc::clone(&shared);
        async move {
            shared.public_requests.fetch_add(1, Ordering::Relaxed);
            match only_metrics {
                true => public::only_metrics(&shared, &request),
                false => public::handle(&shared, request).await,
            }
        }
    };
    accept_loop(accept, handle, &limits, stop).await;
}

/// Accepts connections, each with what is known of its peer, and serves them.
async fn accept_loop<S, P, A, AF, H, HF>(
    accept: A,
    handle: H,
    limits: &Limits,
    mut stop: watch::Receiver<bool>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    P: Clone + Send + Sync + 'static,
    A: Fn() -> AF,
    AF: Future<Output = io::Result<(S, P)>>,
    H: Fn(P, Request<Incoming>) -> HF + Clone + Send + Sync + 'static,
    HF: Future<Output = Reply> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(limits.connections));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let next = async {
            let permit = Arc::clone(&permits).acquire_owned().await;
            (permit, accept().await)
        };
        let (permit, accepted) = tokio::select! {
            next = next => next,
            () = stopped(&mut stop) => break,
        };
        let Ok(permit) = permit else { break };
        match accepted {
            Ok((stream, peer)) => {
                let handle = handle.clone();
                let answer = move |request| handle(peer.clone(), request);
                connections.spawn(serve(stream, answer, limits.clone(), stop.clone(), permit));
            }
            Err(error) => {
                // Out of descriptors, most likely: give connections time to end.
                tracing::warn!(%error, "the admin API cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    drop(accept);
    let finish = async { while connections.join_next().await.is_some() {} };
    // Dropping the set ends what did not finish.
    let _ = tokio::time::timeout(limits.stop, finish).await;
}

pub async fn serve<S, H, HF>(
    stream: S,
    answer: H,
    limits: Limits,
    mut stop: watch::Receiver<bool>,
    _permit: impl Send,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    H: Fn(Request<Incoming>) -> HF,
    HF: Future<Output = Reply> + Send + 'static,
{
    let service = service_fn(|request| {
        let reply = answer(request);
        async move { Ok::<_, std::convert::Infallible>(reply.await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head)
        .max_headers(64)
        .max_buf_size(64 * 1024)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        result = connection.as_mut() => Some(result),
        () = stopped(&mut stop) => None,
        () = tokio::time::sleep(limits.lifetime) => None,
    };
    let result = match ended {
        Some(result) => result,
        None => {
            connection.as_mut().graceful_shutdown();
            let rest = tokio::time::timeout(limits.stalled, connection).await;
            rest.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "an admin connection closed early");
    }
}
