//! Three nodes with the key space of the app `app`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rung_consensus::{ByteStream, Consensus, ConsensusConfig, GroupConfig, MeshNetwork};
use rung_journal::Limits;
use rung_proto::{ClusterId, Code, Failure, Generation, GroupId, Incarnation, NodeId};
use rung_redis::{App, Replica, ReplicaConfig, Server, ServerConfig};
use rung_runtime::{Actors, Supervisor};
use rung_scram::ScramVerifier;
use rung_shard::{First, Shard, ShardConfig};
use rung_transport::{
    CertificateAuthority, Handlers, IncomingCall, KeyPair, Mesh, MeshConfig, MeshLimits,
    NodeIdentity, StreamKind,
};
use rung_wal::disk::RealDisk;
use rung_wal::{Wal, WalConfig};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::client::{Client, PASSWORD};

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const MEMORY: usize = 16 << 20;
/// The writes that can wait for the writer of [`Cluster::spare_shard`].
pub const SPARE_QUEUE: usize = 8;
const STREAM: StreamKind = StreamKind(16);

pub struct Cluster {
    pub nodes: Vec<Node>,
    verifier: ScramVerifier,
    dir: tempfile::TempDir,
}

pub struct Node {
    pub id: NodeId,
    pub address: SocketAddr,
    pub replica: Replica,
    supervisor: Supervisor,
    services: Arc<OnceLock<Services>>,
    mesh: Mesh,
    wal: Wal,
}

struct Services {
    consensus: Consensus,
    server: Server,
    /// Raft messages from and to this node are lost.
    cuts: Arc<[AtomicBool; 3]>,
}

impl Cluster {
    pub async fn start(journal: Limits) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (ca, cuts) = (CertificateAuthority::create(ClusterId(5)).unwrap(), Arc::default());
        let mut nodes = Vec::new();
        for id in 1..=3 {
            let dir = dir.path().join(id.to_string());
            nodes.push(Box::pin(Node::start(&ca, NodeId(id), dir, journal, &cuts)).await);
        }
        for (node, other) in nodes.iter().flat_map(|it| nodes.iter().map(move |other| (it, other)))
        {
            node.mesh.set_peer(other.id, other.mesh.local_addr());
        }
        Self { nodes, verifier: ScramVerifier::new(PASSWORD), dir }
    }

    /// Waits for a primary among the connected nodes, routes their clients to it, and returns its
    /// index.
    pub async fn announce(&self) -> usize {
        let connected = || (0..3).filter(|at| !self.cut_flag(*at).load(Ordering::Relaxed));
        let is_primary = |at: &usize| self.nodes[*at].shard().state().borrow().is_primary();
        let mut primary = None;
        until("a primary is elected", || {
            primary = connected().find(is_primary);
            primary.is_some()
        })
        .await;
        for node in connected().map(|at| &self.nodes[at]) {
            node.services().server.set_apps(vec![App {
                name: "app".to_owned(),
                verifier: self.verifier.clone(),
                primary: primary.map(|at| self.nodes[at].id),
                replica: Some(node.replica.clone()),
            }]);
        }
        primary.unwrap()
    }

    /// Waits for clients, and routes them to the new primary if a busy machine causes an election.
    pub async fn route_until(&self, holds: impl Fn() -> bool) {
        let end = Instant::now() + TIMEOUT;
        while !holds() {
            assert!(Instant::now() < end, "the clients made no progress");
            self.announce().await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub async fn promote(&self, to: usize) {
        loop {
            let primary = self.announce().await;
            if primary == to {
                return;
            }
            // It fails if an election intervenes.
            let _ = self.nodes[primary].shard().hand_over(self.nodes[to].id, TIMEOUT).await;
        }
    }

    /// An empty shard without a key space. It has one voter, so it never loses its primary.
    pub async fn spare_shard(&self) -> Shard {
        let (node, group) = (&self.nodes[0], GroupConfig::new(GroupId(10), "spare"));
        let mut config = ShardConfig::new(self.dir.path().join("spare"), group, node.id);
        config.limits.queue = SPARE_QUEUE;
        let first = First::Create { voters: [node.id].into() };
        let shard = Shard::open(config, &node.services().consensus, first).await.unwrap();
        until("the shard has a primary", || shard.state().borrow().is_primary()).await;
        shard
    }

    fn cut_flag(&self, node: usize) -> &AtomicBool {
        &self.nodes[0].services().cuts[node]
    }

    pub fn cut(&self, node: usize, is_cut: bool) {
        self.cut_flag(node).store(is_cut, Ordering::Relaxed);
    }

    pub async fn client(&self, node: usize) -> Client<TcpStream> {
        Client::login(connect(self.nodes[node].address).await).await.unwrap()
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            node.supervisor.stop(TIMEOUT).await;
            node.shard().close().await;
        }
        for node in &self.nodes {
            node.services().consensus.shutdown().await;
            node.mesh.close().await;
            let wal = node.wal.clone();
            tokio::task::spawn_blocking(move || wal.close()).await.unwrap();
        }
    }
}

impl Node {
    async fn start(
        ca: &CertificateAuthority,
        id: NodeId,
        dir: PathBuf,
        journal: Limits,
        cuts: &Arc<[AtomicBool; 3]>,
    ) -> Self {
        std::fs::create_dir_all(&dir).unwrap();
        let services = Arc::new(OnceLock::new());
        let mesh = mesh(ca, id, &services);
        let (wal, _) = Wal::open(Arc::new(RealDisk), WalConfig::new(dir.join("wal"))).unwrap();
        let consensus = Consensus::start(ConsensusConfig {
            node: id,
            generation: Generation(1),
            dir: dir.join("groups"),
            disk: Arc::new(RealDisk),
            wal: wal.clone(),
            network: Arc::new(MeshNetwork::new(mesh.clone(), 3)),
        });
        let mut group = GroupConfig::new(GroupId(9), "redis/app");
        group.heartbeat = Duration::from_millis(100);
        group.election = (Duration::from_millis(1000), Duration::from_millis(2000));
        let first = First::Create { voters: (1..=3).map(NodeId).collect() };
        let config = ShardConfig::new(dir.join("store"), group, id);
        let shard = Shard::open(config, &consensus, first).await.unwrap();
        let config = ServerConfig {
            node: id,
            mesh: mesh.clone(),
            stream_kind: STREAM,
            threads: 1,
            max_connections: 10_000,
        };
        let server = Server::start(config).unwrap();
        let address = server.listen("127.0.0.1:0".parse().unwrap()).unwrap();
        assert!(services.set(Services { consensus, server, cuts: Arc::clone(cuts) }).is_ok());
        let config = ReplicaConfig { app: "app".to_owned(), limit: MEMORY, seed: 7, journal };
        let replica = Replica::new(shard, config);
        let supervisor = supervise(&replica);
        Self { id, address, replica, supervisor, services, mesh, wal }
    }

    fn services(&self) -> &Services {
        self.services.get().unwrap()
    }

    pub fn shard(&self) -> &Shard {
        self.replica.shard()
    }

    /// Discards the memory of the replica, which then loads the log.
    pub async fn reload(&mut self) {
        self.supervisor.stop(TIMEOUT).await;
        self.supervisor = supervise(&self.replica);
    }
}

fn supervise(replica: &Replica) -> Supervisor {
    let supervisor = Supervisor::root(Actors::new());
    supervisor.spawn(replica.actor(), drop).keep();
    supervisor
}

fn mesh(ca: &CertificateAuthority, id: NodeId, services: &Arc<OnceLock<Services>>) -> Mesh {
    let key = KeyPair::generate().unwrap();
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let certificate = ca.sign(&key.to_csr().unwrap(), id, "dc", Duration::from_secs(3600), now_ms);
    let identity = NodeIdentity::new(&key, certificate.unwrap(), ca.certificate_der().to_vec());
    let config = MeshConfig {
        bind: "127.0.0.1:0".parse().unwrap(),
        identity: identity.unwrap(),
        incarnation: Incarnation(1),
        generation: Generation(1),
        authorise: Arc::new(|_| Ok(())),
        limits: MeshLimits::default(),
    };
    let (for_calls, for_streams) = (Arc::clone(services), Arc::clone(services));
    let handlers = Handlers {
        call: Arc::new(move |call: IncomingCall| {
            let Services { consensus, cuts, .. } = for_calls.get().unwrap();
            let is_cut = |node: NodeId| cuts[node.0 as usize - 1].load(Ordering::Relaxed);
            if is_cut(id) || is_cut(call.from.node) {
                let failure = Failure::new(Code::Unreachable, "the link is cut");
                return Box::pin(std::future::ready(Err(failure.into())));
            }
            let reply = consensus.handle(call.from.node, call.body);
            Box::pin(async move { reply.await.map_err(Into::into) })
        }),
        stream: Arc::new(move |from, kind, header, stream| {
            let Services { consensus, server, .. } = for_streams.get().unwrap();
            if kind == STREAM {
                return server.serve_stream(&header, stream);
            }
            let (consensus, stream) = (consensus.clone(), ByteStream::from(stream));
            tokio::spawn(async move { consensus.serve_stream(from.node, header, stream).await });
        }),
        datagram: mpsc::channel(1).0,
        join: Arc::new(|request, _| Box::pin(std::future::ready(Ok(request)))),
        closed: mpsc::channel(1).0,
    };
    Mesh::start(config, handlers).unwrap()
}

pub async fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < end, "timed out until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
