//! The listener, its threads, and the state that all connections share.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use rung_net::{Counted, Listener, PoolConfig, Service, WorkerPool};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::buckets::{BucketConfig, Buckets};
use crate::connection;
use crate::counters::{Atomics, Counters, add};

/// Per thread. Buckets read, write and sync their files on these.
const MAX_BLOCKING_THREADS: usize = 32;

#[derive(Clone, Debug)]
pub struct ServerConfig {
    pub listen: SocketAddr,
    /// 0 means one per CPU.
    pub threads: usize,
    /// The directory for the anonymous temporary files of form uploads. It is created on demand.
    pub spool: PathBuf,
    pub limits: Limits,
}

#[derive(Clone, Debug)]
pub struct Limits {
    pub connections: usize,
    /// For the headers of the next request on a connection.
    pub idle_timeout: Duration,
    /// The longest time in which a client sends or accepts no byte of a body.
    pub body_timeout: Duration,
    /// The file of one form upload.
    pub form_bytes: u64,
    /// The temporary files of all form uploads together.
    pub spool_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 4096,
            idle_timeout: Duration::from_secs(120),
            body_timeout: Duration::from_secs(60),
            form_bytes: 1 << 30,
            spool_bytes: 4 << 30,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address}: {source}; stop the program that uses the port")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("cannot start a thread for S3 clients: {0}")]
    Thread(std::io::Error),
}

pub(crate) struct Shared {
    pub config: ServerConfig,
    /// `None` until the first [`Server::set_buckets`].
    pub buckets: ArcSwap<Option<Buckets>>,
    pub counters: Atomics,
    pub spooled_bytes: AtomicU64,
    pub shutdown: watch::Sender<bool>,
    connections: Arc<AtomicUsize>,
}

/// A running server. Dropping it closes all connections at once; see [`Server::stop`].
pub struct Server {
    shared: Arc<Shared>,
    address: SocketAddr,
    pool: WorkerPool,
}

impl Server {
    /// Listens and starts the threads. Requests get 503 until [`Server::set_buckets`] is called.
    ///
    /// # Errors
    /// When the port is taken, or a thread cannot be started.
    pub fn start(config: ServerConfig) -> Result<Self, ServerError> {
        let address = config.listen;
        let listener =
            Listener::bind(address).map_err(|source| ServerError::Listen { address, source })?;
        let address = listener.address();
        let pool = WorkerPool::start(PoolConfig {
            role: "files",
            threads: config.threads,
            max_blocking_threads: MAX_BLOCKING_THREADS,
        })
        .map_err(ServerError::Thread)?;
        let shared = Arc::new(Shared {
            config,
            buckets: ArcSwap::default(),
            counters: Atomics::default(),
            spooled_bytes: AtomicU64::new(0),
            shutdown: watch::Sender::new(false),
            connections: Arc::default(),
        });
        tracing::info!(role = "files", %address, "the S3 API is listening");
        pool.accept(listener, S3Service(Arc::clone(&shared)));
        Ok(Self { shared, address, pool })
    }

    /// The bound address, with the port that the kernel chose if 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Replaces all buckets. Requests in progress finish with the old configuration.
    pub fn set_buckets(&self, buckets: Vec<BucketConfig>) {
        self.shared.buckets.store(Arc::new(Some(Buckets::new(buckets))));
    }

    pub fn counters(&self) -> Counters {
        self.shared.counters.read()
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::Relaxed)
    }

    /// The runtime of the least loaded thread. Its tasks are cancelled when the server stops.
    pub fn handle(&self) -> Handle {
        self.pool.least_loaded().clone()
    }

    /// Closes the listener and idle connections, and gives requests `timeout` to finish.
    pub async fn stop(self, timeout: Duration) {
        self.pool.stop_accepting();
        self.shared.shutdown.send_replace(true);
        let deadline = Instant::now() + timeout;
        while self.connections() > 0 && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut pool = self.pool;
        let _ = tokio::task::spawn_blocking(move || pool.join()).await;
    }
}

struct S3Service(Arc<Shared>);

impl Service for S3Service {
    type Permit = Counted;

    async fn admit(&self, load: usize) -> Option<Counted> {
        if load >= self.0.config.limits.connections {
            add(&self.0.counters.connections_refused, 1);
            return None;
        }
        add(&self.0.counters.connections, 1);
        Some(Counted::new(&self.0.connections))
    }

    fn refusal(&self) -> &'static str {
        "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\
         Content-Type: application/xml\r\nContent-Length: 36\r\n\r\n\
         <Error><Code>SlowDown</Code></Error>"
    }

    async fn serve(&self, stream: TcpStream, _permit: Counted) {
        connection::serve(&self.0, stream).await;
    }
}
