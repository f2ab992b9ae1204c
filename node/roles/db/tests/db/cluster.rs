//! Nodes with copies of one database, and servers for their clients.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_consensus::GroupConfig;
use rung_db::{Engines, Limits, ScramVerifier, Server, ServerConfig, UserRecord};
use rung_postgres_proxy::PostgresPlaces;
use rung_proto::{ClusterId, GroupId, NodeId};
use rung_shard::{Copy, CopyState, Database, Directory, First, Shard, ShardConfig, ShardPlace};
use rung_test_nodes::{BaseNode, connect_all};
use rung_transport::{CertificateAuthority, StreamKind};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::client::Client;

/// Nothing in these tests takes that long unless it is broken.
pub const PATIENCE: Duration = Duration::from_secs(20);
pub const PASSWORD: &str = "correct horse";
const SQL_STREAM: StreamKind = StreamKind(6);
const POSTGRES_STREAM: StreamKind = StreamKind(8);

pub struct Node {
    pub id: NodeId,
    pub server: Arc<Server>,
    pub shard: Option<Shard>,
    pub directory: watch::Sender<Arc<Directory>>,
    pub postgres: watch::Sender<Arc<PostgresPlaces>>,
    pub base: BaseNode,
}

/// Some nodes. The first ones hold copies of the database `app`.
pub struct Cluster {
    pub runtime: Runtime,
    pub nodes: Vec<Node>,
    dir: tempfile::TempDir,
    pub limits: rung_shard::Limits,
}

/// Of one iteration, so that thousands of clients of a test get in soon.
const VERIFIER: &str = "SCRAM-SHA-256$1:MDEyMzQ1Njc4OWFiY2RlZg==$\
                        Wmmhj45Nue8NrsYDbtU+KyrFOFsDqD29KMHYrLDk3bE=:0jdS90P8cvF2I/Ju4EYJ6EV5ZGo92TrLttAjR39uJFE=";

impl Cluster {
    /// One node with one copy.
    pub fn single() -> Self {
        Self::start(1, 1, |_| {})
    }

    /// The same, but a transaction counts as short however busy the machine is.
    pub fn unhurried() -> Self {
        let limits = rung_shard::Limits { inline: PATIENCE, ..Default::default() };
        Self::start_with(1, 1, limits, |_| {})
    }

    /// Starts `nodes` nodes of which the first `copies` hold a copy.
    pub fn start(nodes: u64, copies: u64, change: impl Fn(&mut ServerConfig)) -> Self {
        Self::start_with(nodes, copies, rung_shard::Limits::default(), change)
    }

    pub fn start_with(
        nodes: u64,
        copies: u64,
        limits: rung_shard::Limits,
        change: impl Fn(&mut ServerConfig),
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let ca = CertificateAuthority::create(ClusterId(5)).unwrap();
        let nodes = runtime.block_on(async {
            let mut all = Vec::new();
            for id in 1..=nodes {
                all.push(start_node(&ca, id, &dir.path().join(id.to_string()), &change).await);
            }
            connect_all(all.iter().map(|node| &node.base));
            let voters: BTreeSet<NodeId> = (1..=copies).map(NodeId).collect();
            for node in all.iter_mut().take(copies as usize) {
                node.open(dir.path(), &limits, First::Create { voters: voters.clone() }).await;
            }
            all
        });
        let cluster = Self { runtime, nodes, dir, limits };
        let primary = cluster.primary();
        cluster.announce(Some(primary));
        cluster
    }

    /// Closes the copy of a node and opens it again, as when it leaves and comes back.
    pub fn reopen(&mut self, index: usize) {
        let (dir, node) = (self.dir.path().to_owned(), &mut self.nodes[index]);
        self.runtime.block_on(async {
            node.shard.take().unwrap().close().await;
            node.open(&dir, &self.limits, First::Open).await;
        });
    }

    /// Tells every node where the copies are.
    pub fn announce(&self, primary: Option<NodeId>) {
        let holders = self.nodes.iter().filter(|node| node.shard.is_some());
        let copies: Vec<Copy> =
            holders.map(|node| Copy { node: node.id, dc: "dc".to_owned(), serves: true }).collect();
        for node in &self.nodes {
            let place = ShardPlace { primary, copies: copies.clone(), local: node.shard.clone() };
            let database = Database { shards: BTreeMap::from([(0, place)]), ..Database::default() };
            node.directory.send_replace(Arc::new(Directory {
                databases: HashMap::from([("app".to_owned(), database)]),
                nodes: self.nodes.iter().map(|node| node.id).collect(),
            }));
        }
    }

    /// Waits for a primary.
    pub fn primary(&self) -> NodeId {
        let until = Instant::now() + PATIENCE;
        loop {
            let found = self.nodes.iter().find(|node| {
                let shard = node.shard.as_ref();
                shard.is_some_and(|s| matches!(*s.state().borrow(), CopyState::Primary { .. }))
            });
            if let Some(node) = found {
                return node.id;
            }
            assert!(Instant::now() < until, "no copy became the primary");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub fn node(&self, id: NodeId) -> &Node {
        self.nodes.iter().find(|node| node.id == id).unwrap()
    }

    pub fn address(&self) -> SocketAddr {
        self.nodes[0].server().address()
    }

    /// A connection of the app to the first node.
    pub fn client(&self) -> Client {
        self.nodes[0].client()
    }
}

impl Node {
    async fn open(&mut self, dir: &std::path::Path, limits: &rung_shard::Limits, first: First) {
        let mut group = GroupConfig::new(GroupId(9), "db/app/0");
        group.heartbeat = Duration::from_millis(100);
        group.election = (Duration::from_millis(400), Duration::from_millis(800));
        let mut config = ShardConfig::new(dir.join(format!("shard-{}", self.id.0)), group, self.id);
        config.limits.clone_from(limits);
        self.shard = Some(Shard::open(config, &self.base.consensus, first).await.unwrap());
    }

    pub fn server(&self) -> &Server {
        &self.server
    }

    pub fn client(&self) -> Client {
        self.client_with(&[])
    }

    pub fn client_with(&self, settings: &[(&str, &str)]) -> Client {
        Client::connect(self.server().address(), "app", PASSWORD, settings).unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let nodes = std::mem::take(&mut self.nodes);
        self.runtime.block_on(async {
            for node in nodes {
                if let Some(shard) = &node.shard {
                    shard.close().await;
                }
                node.base.stop().await;
                // The mesh's handlers keep the log's files open. Deleted but not truncated, they
                // would hold 64 MiB for each node until the last test has finished.
                let segments = self.dir.path().join(node.id.0.to_string()).join("wal");
                for file in segments.read_dir().unwrap() {
                    std::fs::File::create(file.unwrap().path()).unwrap();
                }
            }
        });
    }
}

async fn start_node(
    ca: &CertificateAuthority,
    id: u64,
    dir: &std::path::Path,
    change: &impl Fn(&mut ServerConfig),
) -> Node {
    let id = NodeId(id);
    let base = BaseNode::start(ca, id, dir);
    let directory = watch::Sender::new(Arc::default());
    let mut config = ServerConfig {
        listen: "127.0.0.1:0".parse().unwrap(),
        listen_private: None,
        threads: 2,
        node: id,
        node_name: format!("n{id}"),
        dc: "dc".to_owned(),
        mesh: Some(base.mesh.clone()),
        stream_kind: SQL_STREAM,
        postgres_streams: POSTGRES_STREAM,
        spool: dir.to_owned(),
        limits: Limits { startup: PATIENCE, ..Limits::default() },
    };
    change(&mut config);
    let user = |name: &str, databases, is_operator| UserRecord {
        name: name.to_owned(),
        verifier: VERIFIER.parse::<ScramVerifier>().unwrap(),
        databases,
        read_level: "current",
        is_operator,
    };
    let users = vec![
        user("app", Some(vec!["app".to_owned()]), false),
        user("other", Some(vec!["other".to_owned()]), false),
        user("rung", None, true),
    ];
    let postgres = watch::Sender::new(Arc::default());
    let engines = Engines::new(config, directory.subscribe(), postgres.subscribe());
    let server =
        Arc::new(Server::start(engines, &|server| server.set_users(users.clone())).unwrap());
    let for_streams = Arc::clone(&server);
    base.serve_streams(SQL_STREAM, move |from, header, stream| {
        for_streams.serve_stream(from, header, stream);
    });
    let for_streams = Arc::clone(&server);
    base.serve_streams(POSTGRES_STREAM, move |_, header, stream| {
        for_streams.serve_postgres_stream(header, stream);
    });
    Node { id, server, shard: None, directory, postgres, base }
}

/// Waits until the condition holds.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < until, "this never came true: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
