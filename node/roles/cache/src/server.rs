//! The listener, its threads, and the apps that clients belong to.

mod accept;
mod operator;
mod service;
mod top;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rung_cache::Config;
use rung_heap::StoreSize;
use rung_net::{Counted, Listener, PoolConfig, WorkerPool};
use rung_resp::{FLUSH_CHANNEL, INVALIDATION_CHANNEL, Tell};
use rung_scram::UserRecord;
use rung_transport::{Mesh, MeshStream, StreamKind};
use tokio::sync::watch;

pub use self::operator::Answer;
use self::service::{CacheService, Protocol};
pub use self::top::{Top, TopKey};
use crate::app::{App, AppFigures, AppRecord, Limits, Shared};
use crate::directory::{Directories, Directory};
use crate::handover::{export, import};
use crate::mux::dial::Dialed;
use crate::peers::{CODE_REFUSED, Header, Network, Peers, Purpose};
use crate::subscribers;

/// How often expired keys are cleared away, and how soon again when there are more.
const TEND: Duration = Duration::from_millis(250);
const TEND_ON: Duration = Duration::from_millis(2);
/// Tables and buffers outside the stores grow with them, by about this fraction.
const UNCOUNTED_DIVISOR: usize = 50;

/// How the server is set up.
#[derive(Clone)]
pub struct ServerConfig {
    /// Where programs on this machine connect.
    pub listen: SocketAddr,
    /// The same for clients of memcached.
    pub memcached: SocketAddr,
    /// The same for clients of Redis Cluster. One that is taken is done without.
    pub cluster: SocketAddr,
    /// To nodes that have keys. Without it there are none.
    pub mesh: Option<Mesh>,
    /// The other nodes, which take part in handovers.
    pub peers: Option<Arc<dyn Peers>>,
    /// The kind of the streams to them.
    pub stream_kind: StreamKind,
    /// Takes messages of clients to other nodes.
    pub tell: Tell,
    /// Threads that serve clients; 0 means one for each processor.
    pub threads: usize,
    pub limits: Limits,
}

/// Why the server could not be started.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address}: {source}; is another cache running there?")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("cannot start a thread for cache clients: {0}")]
    Thread(std::io::Error),
}

/// A running server. Dropping it ends it.
pub struct Server {
    shared: Arc<Shared>,
    address: SocketAddr,
    memcached_address: SocketAddr,
    cluster_address: Option<SocketAddr>,
    pool: WorkerPool,
    /// The ports until the apps are known. A client would take an earlier refusal for a wrong
    /// password, and not retry.
    unopened: Mutex<Vec<(Listener, Protocol)>>,
    /// Stops the incoming links, which run outside the pool.
    stopped: watch::Sender<bool>,
}

impl Server {
    /// Listens and starts the threads. Clients wait for [`Server::set_apps`].
    ///
    /// # Errors
    /// A port that is taken, or no threads.
    pub fn start(config: ServerConfig) -> Result<Self, ServerError> {
        let ServerConfig { threads, limits, mesh, peers, stream_kind, .. } = config;
        let open = |address| {
            let listener = Listener::bind(address);
            let listener = listener.map_err(|source| ServerError::Listen { address, source })?;
            let address = listener.address();
            Ok::<_, ServerError>((listener, address))
        };
        let (redis, address) = open(config.listen)?;
        let (memcached, memcached_address) = open(config.memcached)?;
        let cluster = open(config.cluster);
        if let Err(error) = &cluster {
            tracing::warn!(role = "cache", %error,
                "cannot open the port for Redis Cluster clients");
        }
        let (cluster, cluster_address) = cluster.ok().unzip();
        // The blocking thread checks passwords.
        let pool = PoolConfig { role: "cache", threads, max_blocking_threads: 1 };
        let pool = WorkerPool::start(pool).map_err(ServerError::Thread)?;
        let shared = Arc::new(Shared {
            limits,
            network: Arc::new(Network { mesh, peers, stream_kind }),
            dialed: Dialed::default(),
            peer_sessions: Arc::default(),
            export_streams: Arc::default(),
            directories: watch::Sender::new(Directories::same(Directory::alone())),
            tell: config.tell,
            users: ArcSwap::default(),
            apps: ArcSwap::default(),
            connections: Arc::default(),
            connections_refused: AtomicU64::new(0),
            last_client: AtomicU64::new(0),
        });
        pool.first().spawn(tend(Arc::clone(&shared)));
        let ports = [(redis, Protocol::Redis), (memcached, Protocol::Memcached)];
        let cluster = cluster.map(|listener| (listener, Protocol::Cluster));
        let unopened = Mutex::new(ports.into_iter().chain(cluster).collect());
        let threads = pool.runtimes().len();
        tracing::info!(role = "cache", %address, threads, "the cache is listening");
        let stopped = watch::Sender::new(false);
        Ok(Self { shared, address, memcached_address, cluster_address, pool, unopened, stopped })
    }

    /// Where it listens; tells the port where 0 was asked for.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The same for clients of memcached.
    pub fn memcached_address(&self) -> SocketAddr {
        self.memcached_address
    }

    /// The same for clients of Redis Cluster, unless its port was taken.
    pub fn cluster_address(&self) -> Option<SocketAddr> {
        self.cluster_address
    }

    /// These apps have a cache from now on. Data of others is gone, and who was connected to
    /// it stays without any.
    pub fn set_apps(&self, records: Vec<AppRecord>) {
        let old = self.shared.apps.load_full();
        let (mut apps, directories) = (HashMap::new(), self.directories());
        for record in &records {
            let app = old.get(&record.name).cloned().unwrap_or_else(|| {
                let AppRecord { memory, policy, .. } = *record;
                let config = Config { limit: memory, policy, seed: rand::random() };
                let (tell, near) = (Arc::clone(&self.shared.tell), Arc::clone(&directories.near));
                Arc::new(App::new(&record.name, config, tell, near))
            });
            app.lock().configure(record, &directories, !old.contains_key(&record.name));
            apps.insert(record.name.clone(), app);
        }
        self.shared.apps.store(Arc::new(apps));
        self.start_imports();
        let users = records.into_iter();
        let users = users.map(|AppRecord { name, verifier, .. }| UserRecord { name, verifier });
        let users: Vec<_> = users.collect();
        self.shared.users.rcu(|before| before.replaced_by(users.clone()));
        let mut unopened = self.unopened.lock();
        for (listener, protocol) in unopened.drain(..) {
            self.pool.accept(listener, CacheService { shared: Arc::clone(&self.shared), protocol });
        }
    }

    /// These nodes own the slots as of a control index. Keys are handed over in the background.
    pub fn hand_over(&self, directories: &Directories, index: u64) {
        let before = self.directories();
        if before.everywhere.version().is_some() && before.has_same_members(directories) {
            return before.everywhere.confirm(index);
        }
        let now = directories.versioned(index);
        self.shared.directories.send_replace(now.clone());
        for app in self.shared.apps.load().values() {
            let mut state = app.lock();
            let directory = now.of(&app.name, state.scope);
            state.adopt(directory);
        }
        // Wakes the connections again, now that their apps have switched.
        self.shared.directories.send_modify(|_| ());
        self.start_imports();
    }

    fn start_imports(&self) {
        let apps = self.shared.apps.load();
        for (app, runtime) in apps.values().zip(self.pool.runtimes().cycle()) {
            import::start(&self.shared, app, runtime);
        }
    }

    /// Whether keys are still to arrive here or to leave.
    pub fn is_handing_over(&self) -> bool {
        self.shared.apps.load().values().any(|app| app.lock().handover.is_active())
            || self.shared.export_streams.load(Ordering::Relaxed) > 0
    }

    /// Whether other nodes have streams for commands to this one.
    pub fn has_peer_sessions(&self) -> bool {
        self.shared.peer_sessions.load(Ordering::Relaxed) > 0
    }

    /// What each app has here, and what was done for it.
    pub fn figures(&self) -> Vec<AppFigures> {
        let apps = self.shared.apps.load();
        let mut all: Vec<AppFigures> = apps.values().map(|app| app.figures()).collect();
        all.sort_by(|left, right| left.app.cmp(&right.app));
        all
    }

    /// Which nodes have the keys.
    pub fn directories(&self) -> Directories {
        self.shared.directories.borrow().clone()
    }

    /// Which nodes have those of an app.
    pub fn directory_of(&self, app: &str) -> Arc<Directory> {
        let scope = self.shared.app(app).map(|app| app.lock().scope).unwrap_or_default();
        Arc::clone(self.shared.directories.borrow().of(app, scope))
    }

    /// A client of another node has sent a message.
    pub fn publish(&self, app: &str, channel: &[u8], text: &[u8]) {
        let Some(app) = self.shared.app(app) else { return };
        let mut state = app.lock();
        match (channel, text) {
            (INVALIDATION_CHANNEL, _) => state.keys.receive_signal(text),
            // The members have received the command itself.
            (FLUSH_CHANNEL, _) if state.directory.here().is_some() => {}
            (FLUSH_CHANNEL, _) => state.keys.scripts.clear(),
            _ => _ = state.keys.channels.publish(channel, text),
        }
    }

    /// Serves a stream of the kind of this server that another node has opened for a client.
    pub fn serve_stream(&self, header: &[u8], mut stream: MeshStream) {
        let Some(header) = Header::read(header) else {
            return stream.abort(CODE_REFUSED);
        };
        let shared = Arc::clone(&self.shared);
        match header.purpose {
            None => stream.abort(CODE_REFUSED),
            Some(Purpose::Sessions) => {
                let mut runtimes = self.pool.runtimes();
                let fallback = runtimes.nth(rand::random_range(0..runtimes.len()));
                let fallback = fallback.unwrap_or(self.pool.first()).clone();
                let stopped = self.stopped.subscribe();
                tokio::spawn(accept::serve(shared, header.app, stream, fallback, stopped));
            }
            Some(Purpose::Handover) => self.pool.spawn(async move {
                let _counted = Counted::new(&shared.export_streams);
                // The requester reports failures, and closes the stream when it is done.
                let _ = export::serve(&shared, &header.app, stream).await;
            }),
            Some(Purpose::Subscribers) => self.pool.spawn(async move {
                let Some(app) = shared.await_app(&header.app).await else {
                    return stream.abort(CODE_REFUSED);
                };
                // The sender opens a new feed after a failure.
                let _ = subscribers::receive(&shared, &app, stream).await;
            }),
        }
    }

    /// Clients that are connected now.
    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::Relaxed)
    }

    /// The number of clients that were refused at the connection limit.
    pub fn connections_refused(&self) -> u64 {
        self.shared.connections_refused.load(Ordering::Relaxed)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopped.send_replace(true);
        self.pool.join();
        // The record of which nodes' clients cache which keys is lost with the server.
        for app in self.shared.apps.load().keys() {
            (self.shared.tell)(app, INVALIDATION_CHANNEL, b"");
        }
    }
}

/// Clears away what has expired, while nobody asks for it.
async fn tend(shared: Arc<Shared>) {
    let size = StoreSize::default();
    loop {
        let apps = shared.apps.load_full();
        let (mut has_more, mut bytes) = (false, 0);
        for app in apps.values() {
            subscribers::start_feeds(&shared, app);
            let mut state = app.lock();
            has_more |= state.keys.tend();
            state.keys.announce_event_classes();
            bytes += state.keys.store.own_memory();
        }
        size.set(bytes);
        for app in apps.values() {
            app.lock().keys.store.set_holes(size.overhead() + bytes / UNCOUNTED_DIVISOR, bytes);
        }
        drop(apps);
        if has_more {
            tokio::time::sleep(TEND_ON).await;
        } else {
            rung_sched::tick(TEND).await;
        }
    }
}
