//! The listener, its threads, and what all connections share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use rung_net::{Listener, PoolConfig, Service, WorkerPool, run_on};
use rung_proto::{InstanceId, NodeId};
use rung_queue::link::Link;
use rung_transport::{Mesh, MeshStream, PeerIdentity, StreamKind};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::directory::Directory;
use crate::instances::Instances;
use crate::statistics::{Atomics, Counters, count};
use crate::users::{UserRecord, Users};
use crate::{connection, remote};

/// A stream was not taken: the node is starting, or has no such broker.
const CODE_REFUSED: u32 = 1;
/// Messages of a client up to that are never held up by those of others.
const OWN_SHARE: usize = 64 * 1024;

/// How the server is set up.
#[derive(Clone)]
pub struct ServerConfig {
    /// Where programs on this machine connect.
    pub listen: SocketAddr,
    /// Threads that serve clients; 0 means one for each processor.
    pub threads: usize,
    pub node: NodeId,
    /// Where the queues are.
    pub directory: watch::Receiver<Arc<Directory>>,
    /// To nodes that lead queues. Without it there are none.
    pub mesh: Option<Mesh>,
    /// The kind of the streams to them.
    pub stream_kind: StreamKind,
    pub limits: Limits,
}

/// Bounds of everything that clients can make grow.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Connections at a time that were let in.
    pub connections: usize,
    /// Connections that have not proved who they are.
    pub strangers: usize,
    /// For password and limits.
    pub login: Duration,
    /// The longest time that a client takes no byte of what it is sent.
    pub slow_client: Duration,
    /// How long clients are kept without a leader of their queues.
    pub leader_wait: Duration,
    /// Bytes of the body of one message.
    pub message: usize,
    /// Bytes of the messages of all clients that no quorum has yet.
    pub messages: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            strangers: 1_000,
            login: Duration::from_secs(10),
            slow_client: Duration::from_secs(60),
            leader_wait: Duration::from_secs(60),
            message: 16 * 1024 * 1024,
            messages: 256 * 1024 * 1024,
        }
    }
}

/// Why the server could not be started.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address}: {source}; is another broker running there?")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("cannot start a thread for queue clients: {0}")]
    Thread(std::io::Error),
}

/// What all connections share.
pub struct Shared {
    pub config: ServerConfig,
    pub counters: Atomics,
    pub instances: Instances,
    /// True when everything ends.
    pub shutdown: watch::Sender<bool>,
    users: ArcSwap<Users>,
    places: AtomicUsize,
    memory: AtomicUsize,
}

impl Shared {
    pub fn users(&self) -> Arc<Users> {
        self.users.load_full()
    }

    /// A place for a connection, if one is left.
    pub fn place(self: &Arc<Self>) -> Option<Place> {
        let taken = self.places.fetch_add(1, Ordering::Relaxed);
        // Dropped at once if there was none.
        let place = Place(self.clone());
        (taken < self.config.limits.connections).then_some(place)
    }
}

/// A connection's place among those that are allowed.
pub struct Place(Arc<Shared>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.places.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The part that one connection has in the memory of messages without a quorum.
pub struct Memory {
    shared: Arc<Shared>,
    bytes: usize,
}

impl Memory {
    pub fn new(shared: Arc<Shared>) -> Self {
        Self { shared, bytes: 0 }
    }

    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.shared.memory.fetch_add(bytes, Ordering::Relaxed);
            self.shared.memory.fetch_sub(self.bytes, Ordering::Relaxed);
            self.bytes = bytes;
        }
    }

    /// Whether the connection may have more.
    pub fn is_free(&self) -> bool {
        self.bytes < OWN_SHARE
            || self.shared.memory.load(Ordering::Relaxed) < self.shared.config.limits.messages
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// A running server. Dropping it ends it at once; see [`Server::stop`].
pub struct Server {
    shared: Arc<Shared>,
    address: SocketAddr,
    pool: WorkerPool,
}

impl Server {
    /// Listens and starts the threads. [`Server::set_users`] replaces the initial `users`.
    ///
    /// # Errors
    /// A port that is taken, or no threads.
    pub fn start(config: ServerConfig, users: Vec<UserRecord>) -> Result<Server, ServerError> {
        let address = config.listen;
        let listener =
            Listener::bind(address).map_err(|source| ServerError::Listen { address, source })?;
        let address = listener.address();
        // The blocking thread checks passwords.
        let pool = PoolConfig { role: "queue", threads: config.threads, max_blocking_threads: 1 };
        let pool = WorkerPool::start(pool).map_err(ServerError::Thread)?;
        let shared = Arc::new(Shared {
            config,
            counters: Atomics::default(),
            instances: Instances::default(),
            shutdown: watch::Sender::new(false),
            users: ArcSwap::from_pointee(Users::default().replaced_by(users)),
            places: AtomicUsize::new(0),
            memory: AtomicUsize::new(0),
        });
        let threads = pool.runtimes().len();
        tracing::info!(role = "queue", %address, threads, "the AMQP server is listening");
        pool.accept(listener, AmqpService(Arc::clone(&shared)));
        Ok(Server { shared, address, pool })
    }

    /// Where it listens; tells the port where 0 was asked for.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// These may connect from now on. Connections of users who are gone stay.
    pub fn set_users(&self, records: Vec<UserRecord>) {
        self.shared.users.rcu(|users| users.replaced_by(records.clone()));
    }

    /// What was done since the start.
    pub fn counters(&self) -> Counters {
        self.shared.counters.read()
    }

    /// Clients that are connected now.
    pub fn connections(&self) -> usize {
        self.shared.places.load(Ordering::Relaxed)
    }

    /// No new jobs go to the connections of a process, those that it has yet to make
    /// included. What it has in hand, [`Server::held`] tells: when that is nothing, the
    /// process can be ended.
    pub fn hold(&self, instance: InstanceId) {
        self.shared.instances.hold(instance, true);
    }

    /// The process gets jobs again, or has gone and is forgotten.
    pub fn release(&self, instance: InstanceId) {
        self.shared.instances.hold(instance, false);
    }

    /// How many jobs a process has in hand.
    pub fn held(&self, instance: InstanceId) -> watch::Receiver<usize> {
        self.shared.instances.jobs(instance)
    }

    /// The same for every process that is connected or on hold.
    pub fn held_by_instance(&self) -> BTreeMap<InstanceId, usize> {
        self.shared.instances.all()
    }

    /// A link to the broker that leads an app's queues, as far as is known; it may say that
    /// it does not.
    ///
    /// # Errors
    /// When nobody is known to, or the node cannot be reached.
    pub async fn link(&self, app: &str) -> Result<Link, String> {
        let config = &self.shared.config;
        let place = config.directory.borrow().queues.get(app).cloned().unwrap_or_default();
        match (place.leader, place.local) {
            (Some(node), _) if node != config.node => {
                let mesh = config.mesh.as_ref().ok_or("there are no other nodes")?;
                remote::open(mesh, config.stream_kind, node, app).await
            }
            (_, Some(broker)) => Ok(broker.connect().await),
            _ => Err("no leader is known".to_owned()),
        }
    }

    /// Serves a stream of the kind of this server that another node has opened to a
    /// broker here.
    pub fn serve_stream(&self, peer: PeerIdentity, header: Bytes, mut stream: MeshStream) {
        let local = remote::wanted(&header).and_then(|app| {
            let directory = self.shared.config.directory.borrow();
            directory.queues.get(&app)?.local.clone()
        });
        let Some(broker) = local else {
            tracing::debug!(role = "queue", peer = %peer.node,
                "this node does not run that broker");
            return stream.abort(CODE_REFUSED);
        };
        let (send, receive) = stream.into_parts();
        let runtime = broker.runtime().clone();
        let link = async move { broker.serve_stream(receive, send).await };
        self.pool.least_loaded().spawn(async move { run_on(&runtime, link).await });
    }

    /// Accepts nobody any more, tells the clients that the server ends, and waits until
    /// what they said has reached a quorum, at most for `patience`.
    pub async fn stop(self, patience: Duration) {
        self.pool.stop_accepting();
        self.shared.shutdown.send_replace(true);
        let until = Instant::now() + patience;
        while self.connections() > 0 && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut pool = self.pool;
        let _ = tokio::task::spawn_blocking(move || pool.join()).await;
    }
}

struct AmqpService(Arc<Shared>);

impl Service for AmqpService {
    type Permit = ();

    async fn admit(&self, load: usize) -> Option<()> {
        let limits = &self.0.config.limits;
        if load >= limits.connections + limits.strangers {
            count(&self.0.counters.connections_refused);
            return None;
        }
        Some(())
    }

    async fn serve(&self, stream: TcpStream, (): ()) {
        connection::serve(Arc::clone(&self.0), stream).await;
    }
}
