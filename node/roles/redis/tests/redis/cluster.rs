//! Three nodes with the key space of the app `app`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rung_consensus::GroupConfig;
use rung_journal::Limits;
use rung_proto::{ClusterId, Code, Failure, GroupId, NodeId};
use rung_redis::{App, Replica, ReplicaConfig, Server, ServerConfig};
use rung_runtime::{Actors, Supervisor};
use rung_scram::ScramVerifier;
use rung_shard::{First, Shard, ShardConfig};
use rung_test_nodes::{BaseNode, connect_all, serve_raft};
use rung_transport::{CertificateAuthority, StreamKind};
use tokio::net::TcpStream;

use crate::client::{Client, PASSWORD};

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const MEMORY: usize = 16 << 20;
/// The writes that can wait for the writer of [`Cluster::spare_shard`].
pub const SPARE_QUEUE: usize = 8;
const STREAM: StreamKind = StreamKind(16);

pub struct Cluster {
    pub nodes: Vec<Node>,
    /// Raft messages from and to these nodes are lost.
    cuts: Arc<[AtomicBool; 3]>,
    verifier: ScramVerifier,
    dir: tempfile::TempDir,
}

pub struct Node {
    pub id: NodeId,
    pub address: SocketAddr,
    pub replica: Replica,
    supervisor: Supervisor,
    server: Arc<Server>,
    base: BaseNode,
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
        connect_all(nodes.iter().map(|node| &node.base));
        Self { nodes, cuts, verifier: ScramVerifier::new(PASSWORD), dir }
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
        connected().for_each(|node| self.route(node, primary.unwrap()));
        primary.unwrap()
    }

    /// Routes the clients of one node to another.
    pub fn route(&self, node: usize, primary: usize) {
        self.nodes[node].server.set_apps(vec![App {
            name: "app".to_owned(),
            verifier: self.verifier.clone(),
            primary: Some(self.nodes[primary].id),
            replica: Some(self.nodes[node].replica.clone()),
        }]);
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
        let shard = Shard::open(config, &node.base.consensus, first).await.unwrap();
        until("the shard has a primary", || shard.state().borrow().is_primary()).await;
        shard
    }

    fn cut_flag(&self, node: usize) -> &AtomicBool {
        &self.cuts[node]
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
            node.base.stop().await;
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
        let (base, cuts) = (BaseNode::start(ca, id, &dir), Arc::clone(cuts));
        base.serve_calls(move |consensus, call| {
            let is_cut = |node: NodeId| cuts[node.0 as usize - 1].load(Ordering::Relaxed);
            if is_cut(id) || is_cut(call.from.node) {
                let failure = Failure::new(Code::Unreachable, "the link is cut");
                return Box::pin(std::future::ready(Err(failure.into())));
            }
            serve_raft(consensus, call)
        });
        let mut group = GroupConfig::new(GroupId(9), "redis/app");
        group.heartbeat = Duration::from_millis(100);
        group.election = (Duration::from_millis(1000), Duration::from_millis(2000));
        let first = First::Create { voters: (1..=3).map(NodeId).collect() };
        let config = ShardConfig::new(dir.join("store"), group, id);
        let shard = Shard::open(config, &base.consensus, first).await.unwrap();
        let config = ServerConfig {
            node: id,
            mesh: base.mesh.clone(),
            stream_kind: STREAM,
            threads: 1,
            max_connections: 10_000,
        };
        let server = Arc::new(Server::start(config).unwrap());
        let address = server.listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let for_streams = Arc::clone(&server);
        base.serve_streams(STREAM, move |_, header, stream| {
            for_streams.serve_stream(&header, stream)
        });
        let config = ReplicaConfig { app: "app".to_owned(), limit: MEMORY, seed: 7, journal };
        let replica = Replica::new(shard, config);
        replica.set_format(rung_proto::format::FORMAT);
        let supervisor = supervise(&replica, &server);
        Self { id, address, replica, supervisor, server, base }
    }

    pub fn shard(&self) -> &Shard {
        self.replica.shard()
    }

    /// Discards the memory of the replica, which then loads the log.
    pub async fn reload(&mut self) {
        self.supervisor.stop(TIMEOUT).await;
        self.supervisor = supervise(&self.replica, &self.server);
    }
}

/// The replica runs on its app's thread, as in a node. On the test's runtime, its wait for a slow
/// script would block a thread that Raft needs.
fn supervise(replica: &Replica, server: &Server) -> Supervisor {
    let supervisor = Supervisor::root(Actors::new());
    supervisor.spawn(replica.actor().on(server.replica_runtime("app").clone()), drop).keep();
    supervisor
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
