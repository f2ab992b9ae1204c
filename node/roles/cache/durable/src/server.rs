//! The threads and the port of a node, and the primary's end of a relayed connection.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rung_net::{Listener, PoolConfig, Service, Stream, WorkerPool};
use rung_proto::{NodeId, encoding};
use rung_resp::ReplyPosition;
use rung_scram::{ScramVerifier, UserRecord, Users};
use rung_transport::{Mesh, MeshStream, StreamKind};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::relay;
use crate::replica::Replica;
use crate::term::SLOW_CLIENT_TIMEOUT;

const MAX_CONNECTIONS: usize = 10_000;
/// How long a link waits for the local replica to become the primary.
const TERM_TIMEOUT: Duration = Duration::from_secs(1);
/// The primary's first byte on a link. Until then, the relay sends nothing and may try elsewhere.
pub const ACCEPTED: u8 = 1;

#[derive(Clone)]
pub struct ServerConfig {
    pub node: NodeId,
    pub mesh: Mesh,
    pub stream_kind: StreamKind,
    /// Threads that serve clients; 0 means one per CPU.
    pub threads: usize,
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

/// Opens a link from the node of a client to the primary.
#[derive(Serialize, Deserialize)]
pub struct Header {
    pub app: String,
    /// Random.
    pub connection: u64,
    pub purpose: Purpose,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Carries the bytes of the client at this address.
    Session { address: String },
    /// Returns the committed replies of a broken session, from this offset on.
    Recover { offset: u64 },
}

#[derive(Default)]
pub struct Apps {
    pub by_name: HashMap<String, App>,
    pub users: Arc<Users>,
}

pub struct Shared {
    pub config: ServerConfig,
    pub apps: watch::Sender<Apps>,
}

/// Dropping it closes its connections. Replicas must be stopped first.
pub struct Server {
    shared: Arc<Shared>,
    clients: WorkerPool,
    /// Loading a log must not delay connections.
    replicas: WorkerPool,
}

impl Server {
    /// # Errors
    /// When a thread cannot be started.
    pub fn start(config: ServerConfig) -> io::Result<Self> {
        let pool = |role, threads| {
            WorkerPool::start(PoolConfig { role, threads, max_blocking_threads: 1 })
        };
        let (clients, replicas) = (pool("redis", config.threads)?, pool("keyspace", 1)?);
        let shared = Arc::new(Shared { config, apps: watch::Sender::default() });
        Ok(Self { shared, clients, replicas })
    }

    /// Accepts clients, and returns the bound address.
    ///
    /// # Errors
    /// When the address is in use.
    pub fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = Listener::bind(address)?;
        let address = listener.address();
        self.clients.accept(listener, Port(Arc::clone(&self.shared)));
        Ok(address)
    }

    /// The runtime for [`Replica::actor`].
    pub fn replica_runtime(&self) -> &Handle {
        self.replicas.first()
    }

    pub fn set_apps(&self, apps: Vec<App>) {
        let user =
            |app: &App| UserRecord { name: app.name.clone(), verifier: app.verifier.clone() };
        self.shared.apps.send_modify(|known| {
            known.users = Arc::new(known.users.replaced_by(apps.iter().map(user).collect()));
            known.by_name = apps.into_iter().map(|app| (app.name.clone(), app)).collect();
        });
    }

    /// Serves a link that another node has opened.
    pub fn serve_stream(&self, header: &[u8], stream: MeshStream) {
        if let Ok(header) = encoding::decode(header) {
            self.clients.spawn(Arc::clone(&self.shared).serve_link(header, Stream::Mesh(stream)));
        }
    }
}

impl Shared {
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.apps.borrow().users)
    }

    pub async fn serve_link(self: Arc<Self>, header: Header, mut link: Stream) {
        if let Err(error) = Box::pin(self.accept(header, &mut link)).await {
            tracing::debug!(%error, "a link was not served");
        }
        // The other end may be gone.
        let _ = link.shutdown().await;
    }

    async fn accept(&self, header: Header, link: &mut Stream) -> io::Result<()> {
        let Header { app, connection, purpose } = header;
        let replica = self.apps.borrow().by_name.get(&app).and_then(|app| app.replica.clone());
        let replica = replica.ok_or(io::ErrorKind::NotFound)?;
        let term = timeout(TERM_TIMEOUT, replica.term()).await?.ok_or(io::ErrorKind::NotFound)?;
        match purpose {
            Purpose::Session { address } => {
                link.write_u8(ACCEPTED).await?;
                term.serve(self.users(), connection, address, link).await;
            }
            Purpose::Recover { offset } => {
                let output = term.recover(ReplyPosition { connection, offset }).await?;
                link.write_u8(ACCEPTED).await?;
                timeout(SLOW_CLIENT_TIMEOUT, link.write_all(&output)).await??;
            }
        }
        Ok(())
    }
}

struct Port(Arc<Shared>);

impl Service for Port {
    type Permit = ();

    async fn admit(&self, load: usize) -> Option<()> {
        (load < MAX_CONNECTIONS).then_some(())
    }

    async fn serve(&self, client: TcpStream, (): ()) {
        if let Err(error) = Box::pin(relay::serve(&self.0, client)).await {
            tracing::debug!(%error, "a connection was closed");
        }
    }
}
