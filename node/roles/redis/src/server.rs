//! The threads and the port of a node, and the primary's end of a relayed connection.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use rung_budget::{Budget, Permit, Tenant, Usage};
use rung_net::{Listener, PoolConfig, Service, Stream, WorkerPool, run_on};
use rung_proto::{NodeId, encoding};
use rung_scram::{ScramVerifier, UserRecord, Users};
use rung_transport::{Mesh, MeshStream, StreamKind};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::link::{ACCEPTED, Encoder, Header};
use crate::relay;
use crate::replica::Replica;
use crate::term::Term;

/// How long a link waits for the local replica to become the primary.
const TERM_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct ServerConfig {
    pub node: NodeId,
    pub mesh: Mesh,
    pub stream_kind: StreamKind,
    /// 0 means one per CPU. Each app uses one of them.
    pub threads: usize,
    pub max_connections: usize,
}

/// An app with a durable key space.
#[derive(Clone)]
pub struct App {
    pub name: String,
    pub verifier: ScramVerifier,
    /// The node that is believed to be the primary. A wrong one delays clients, and nothing else.
    pub primary: Option<NodeId>,
    pub replica: Option<Replica>,
}

#[derive(Default)]
pub struct Apps {
    pub by_name: HashMap<String, App>,
    pub users: Arc<Users>,
    /// The last commit that the relays of each app have seen.
    sequences: HashMap<String, Arc<AtomicU64>>,
}

pub struct Shared {
    pub config: ServerConfig,
    pub apps: watch::Sender<Apps>,
    runtimes: Vec<Handle>,
    connections: Arc<Budget>,
}

/// Dropping it closes its connections. Replicas must be stopped first.
pub struct Server {
    shared: Arc<Shared>,
    pool: WorkerPool,
}

impl Server {
    /// # Errors
    /// When a thread cannot be started.
    pub fn start(config: ServerConfig) -> io::Result<Self> {
        let pool = PoolConfig { role: "redis", threads: config.threads, max_blocking_threads: 1 };
        let pool = WorkerPool::start(pool)?;
        let runtimes = pool.runtimes().cloned().collect();
        let connections =
            Budget::new("redis-connections", "--max-connections", config.max_connections as u64);
        let shared =
            Arc::new(Shared { config, connections, apps: watch::Sender::default(), runtimes });
        Ok(Self { shared, pool })
    }

    /// The use of the connection limit.
    pub fn connections(&self) -> Usage {
        self.shared.connections.usage()
    }

    /// Accepts clients, and returns the bound address.
    ///
    /// # Errors
    /// When the address is in use.
    pub fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = Listener::bind(address)?;
        let address = listener.address();
        self.pool.accept(listener, Port(Arc::clone(&self.shared)));
        Ok(address)
    }

    /// The runtime for [`Replica::actor`].
    pub fn replica_runtime(&self, app: &str) -> &Handle {
        self.shared.runtime_of(app)
    }

    /// The app's replica on this node.
    pub fn replica(&self, app: &str) -> Option<Replica> {
        self.shared.apps.borrow().by_name.get(app)?.replica.clone()
    }

    pub fn set_apps(&self, apps: Vec<App>) {
        let user =
            |app: &App| UserRecord { name: app.name.clone(), verifier: app.verifier.clone() };
        self.shared.apps.send_modify(|known| {
            known.users = Arc::new(known.users.replaced_by(apps.iter().map(user).collect()));
            let mut sequences = std::mem::take(&mut known.sequences);
            for App { name, .. } in &apps {
                known.sequences.insert(name.clone(), sequences.remove(name).unwrap_or_default());
            }
            known.by_name = apps.into_iter().map(|app| (app.name.clone(), app)).collect();
        });
    }

    /// Serves a link that another node has opened.
    pub fn serve_stream(&self, header: &[u8], stream: MeshStream) {
        let Ok(header) = encoding::decode::<Header>(header) else { return };
        let runtime = self.shared.runtime_of(&header.app).clone();
        let link = Arc::clone(&self.shared).serve_link(header, Stream::Mesh(stream));
        self.pool.spawn(async move { drop(run_on(&runtime, link).await) });
    }
}

impl Shared {
    /// The thread of an app's connections and replica. Its commands are serial anyway, and a reply
    /// that waits for a commit then wakes no other thread.
    pub fn runtime_of(&self, app: &str) -> &Handle {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(app);
        &self.runtimes[hash as usize % self.runtimes.len()]
    }

    pub fn sequence_of(&self, app: &str) -> Arc<AtomicU64> {
        self.apps.borrow().sequences.get(app).cloned().unwrap_or_default()
    }

    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.apps.borrow().users)
    }

    /// The term of the app's replica on this node, which may be about to begin.
    pub async fn term_of(&self, app: &str) -> io::Result<Arc<Term>> {
        let replica = self.apps.borrow().by_name.get(app).and_then(|app| app.replica.clone());
        let replica = replica.ok_or(io::ErrorKind::NotFound)?;
        Ok(timeout(TERM_TIMEOUT, replica.term()).await?.ok_or(io::ErrorKind::NotFound)?)
    }

    async fn serve_link(self: Arc<Self>, header: Header, mut link: Stream) {
        if let Err(error) = Box::pin(self.accept(header, &mut link)).await {
            tracing::debug!(%error, "cannot serve a relay connection");
        }
        // The other end may be gone.
        let _ = link.shutdown().await;
    }

    async fn accept(&self, header: Header, link: &mut Stream) -> io::Result<()> {
        let term = self.term_of(&header.app).await?;
        link.write_u8(ACCEPTED).await?;
        let (requests, replies) = tokio::io::split(link);
        term.serve(self.users(), header.purpose, requests, &mut Encoder::new(replies)).await
    }
}

struct Port(Arc<Shared>);

impl Service for Port {
    type Permit = Permit;

    async fn admit(&self, _load: usize) -> Option<Permit> {
        self.0.connections.try_take(Tenant::NODE, 1).ok()
    }

    fn refusal(&self) -> &'static str {
        "-ERR max number of clients reached\r\n"
    }

    async fn serve(&self, client: TcpStream, _permit: Permit) {
        if let Err(error) = Box::pin(relay::serve(&self.0, client)).await {
            tracing::debug!(%error, "a connection was closed");
        }
    }
}
