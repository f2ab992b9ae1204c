//! The listener and its threads.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rung_db_wire::statistics::{Statistics, count};
use rung_db_wire::{Limits, Port, ServerTls, UserRecord};
use rung_net::{Listener, PoolConfig, Service, WorkerPool};
use rung_transport::{MeshStream, PeerIdentity};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::engines::Engines;
use crate::unfinished::{Entry, Unfinished};

/// Per worker thread; tokio's default.
const MAX_BLOCKING_THREADS: usize = 512;
/// Connections over the limit that are let in far enough to be told so.
const BEYOND: usize = 100;
/// A client that has said nothing for so long is probed.
const SILENCE: Duration = Duration::from_secs(30);
const BETWEEN_PROBES: Duration = Duration::from_secs(5);
const UNANSWERED_PROBES: u32 = 6;

/// Why the server could not be started.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address}: {source}; is another database running there?")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("a thread for database clients could not be started: {0}")]
    Thread(std::io::Error),
}

/// A running server. Dropping it ends it at once; see [`Server::stop`].
pub struct Server {
    pub port: Arc<Port>,
    pub embedded: Arc<rung_db_embedded::Shared>,
    pub proxy: Arc<rung_postgres_proxy::Shared>,
    address: SocketAddr,
    private: Option<SocketAddr>,
    pool: WorkerPool,
}

impl Server {
    /// Listens and starts the threads. Clients wait until `configure` has run, which should call
    /// [`Server::set_users`]. TLS is declined before [`Server::set_tls`].
    ///
    /// Not generic, so that the sessions are compiled in this crate, which is optimized.
    ///
    /// # Errors
    /// A port that is taken, or no threads.
    pub fn start(engines: Engines, configure: &dyn Fn(&Server)) -> Result<Server, ServerError> {
        let Engines { port, embedded, proxy } = engines.clone();
        let config = &engines.port.config;
        let bind = |address| {
            Listener::bind(address).map_err(|source| ServerError::Listen { address, source })
        };
        let (local, remote) = (bind(config.listen)?, config.listen_private.map(bind).transpose()?);
        let (address, private) = (local.address(), remote.as_ref().map(Listener::address));
        let pool = PoolConfig {
            role: "db",
            threads: config.threads,
            max_blocking_threads: MAX_BLOCKING_THREADS,
        };
        let pool = WorkerPool::start(pool).map_err(ServerError::Thread)?;
        let Limits { connections, strangers, .. } = config.limits;
        let server = Server { port, embedded, proxy, address, private, pool };
        configure(&server);
        let pool = &server.pool;
        let remote = remote.map(|listener| (listener, true, strangers));
        for (listener, require_tls, logins) in
            [(local, false, connections + BEYOND)].into_iter().chain(remote)
        {
            let (address, threads) = (listener.address(), pool.runtimes().len());
            let tls = if require_tls { "required" } else { "offered" };
            tracing::info!(role = "db", %address, tls, threads, "listening for database clients");
            let (engines, logins) = (engines.clone(), Unfinished::new(logins));
            pool.accept(listener, SqlService { engines, require_tls, logins });
        }
        Ok(server)
    }

    /// Where it listens for programs on this machine; tells the port where 0 was
    /// asked for.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where it listens for others.
    pub fn private_address(&self) -> Option<SocketAddr> {
        self.private
    }

    /// This is shown to clients that ask for TLS from now on. Connections that there
    /// are stay as they are.
    pub fn set_tls(&self, tls: ServerTls) {
        self.port.tls.store(Some(Arc::new(tls)));
    }

    /// These may connect from now on. Connections of users who are gone stay.
    pub fn set_users(&self, records: Vec<UserRecord>) {
        let users = records.into_iter().map(|user| (user.name.clone(), Arc::new(user)));
        self.port.logins.store(Arc::new(users.collect()));
        self.embedded.users.retain(|name| self.port.logins.load().contains_key(name));
    }

    /// Counters and statements, for metrics and `ctl db top`.
    pub fn statistics(&self) -> &Statistics {
        &self.port.statistics
    }

    /// Serves a stream of the kind of links that another node has opened.
    pub fn serve_stream(&self, peer: PeerIdentity, header: Bytes, stream: MeshStream) {
        let mesh = rung_transport::is_data_thread().then(tokio::runtime::Handle::current);
        self.pool.spawn(rung_db_embedded::serve_link(
            self.embedded.clone(),
            peer,
            header,
            stream,
            mesh,
        ));
    }

    /// Serves a stream that another node has opened to a server of PostgreSQL here. It is relayed
    /// on the caller's runtime, which drives the stream, so that a message wakes no other thread.
    pub fn serve_postgres_stream(&self, header: Bytes, stream: MeshStream) {
        let relay = rung_postgres_proxy::serve_stream(self.proxy.clone(), header, stream);
        let mesh = tokio::runtime::Handle::current();
        self.pool.spawn(async move { drop(rung_net::run_on(&mesh, relay).await) });
    }

    /// Accepts nobody any more, tells the clients that the server ends, and waits
    /// until they are gone, at most for `patience`. Statements that run are waited
    /// for within it.
    pub async fn stop(self, patience: Duration) {
        self.pool.stop_accepting();
        self.port.shutdown.send_replace(true);
        let until = Instant::now() + patience;
        while self.port.connections() > 0 && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut pool = self.pool;
        let _ = tokio::task::spawn_blocking(move || pool.join()).await;
    }
}

/// Serves the clients of one address.
struct SqlService {
    engines: Engines,
    require_tls: bool,
    /// Connections that have not authenticated yet.
    logins: Arc<Unfinished>,
}

impl Service for SqlService {
    type Permit = Entry;

    async fn admit(&self, load: usize) -> Option<Entry> {
        let Limits { connections, strangers, .. } = self.engines.port.config.limits;
        if load >= connections + connections / 10 + strangers + BEYOND {
            count(&self.engines.port.statistics.counters.connections_refused);
            return None;
        }
        Some(self.logins.enter().await)
    }

    async fn serve(&self, stream: TcpStream, mut login: Entry) {
        // Keepalive detects a client whose machine is gone, so that its locks are released.
        let probes = TcpKeepalive::new()
            .with_time(SILENCE)
            .with_interval(BETWEEN_PROBES)
            .with_retries(UNANSWERED_PROBES);
        if SockRef::from(&stream).set_tcp_keepalive(&probes).is_err() {
            return;
        }
        let port = &self.engines.port;
        // In a box, so that a connection that was let in is small.
        let started = Box::pin(self.engines.start(stream, self.require_tls));
        let started = tokio::select! {
            started = tokio::time::timeout(port.config.limits.startup, started) => started,
            () = login.put_out() => return count(&port.statistics.counters.connections_refused),
        };
        drop(login);
        match started {
            Ok(Ok(Some((serve, wire)))) => serve(wire).await,
            Ok(Ok(None)) => {}
            Ok(Err(error)) => tracing::debug!(role = "db", %error, "a client handshake failed"),
            Err(_) => tracing::debug!(role = "db", "a client handshake timed out"),
        }
    }
}
