//! Nodes with copies of one app's queues, and servers for their clients. Real sockets, real
//! meshes, real elections.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rung_amqp::{Directory, Limits, Place, Server, ServerConfig, UserRecord};
use rung_consensus::GroupConfig;
use rung_proto::{ClusterId, GroupId, NodeId};
use rung_queue::{Broker, BrokerConfig, QueueFigures};
use rung_scram::ScramVerifier;
use rung_shard::{Cancel, First, Shard, ShardConfig, Verdict};
use rung_test_nodes::{BaseNode, connect_all};
use rung_transport::{CertificateAuthority, Mesh, StreamKind};
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// Nothing in these tests takes that long unless it is broken.
pub const PATIENCE: Duration = Duration::from_secs(30);
pub const PASSWORD: &str = "correct-horse";
const QUEUE_STREAM: StreamKind = StreamKind(7);

/// Some nodes. The first ones hold copies of the queues of `app`.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub runtime: Runtime,
    _dir: tempfile::TempDir,
}

pub struct Node {
    pub id: NodeId,
    pub server: Arc<Server>,
    copy: Mutex<Option<Copy>>,
    directory: watch::Sender<Arc<Directory>>,
    base: BaseNode,
}

#[derive(Clone)]
struct Copy {
    shard: Shard,
    broker: Broker,
    config: BrokerConfig,
}

impl Cluster {
    /// One node with the only copy.
    pub fn single() -> Self {
        Self::start(1, 1, |_| {})
    }

    /// Starts `nodes` nodes of which the first `copies` hold a copy.
    pub fn start(nodes: u64, copies: u64, change: impl Fn(&mut Limits)) -> Self {
        Self::start_with(nodes, copies, change, |_| {})
    }

    pub fn start_with(
        nodes: u64,
        copies: u64,
        change: impl Fn(&mut Limits),
        change_broker: impl Fn(&mut BrokerConfig),
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
        let ca = CertificateAuthority::create(ClusterId(5)).unwrap();
        let mut limits = Limits { login: PATIENCE, ..Limits::default() };
        change(&mut limits);
        let nodes = runtime.block_on(async {
            let mut all = Vec::new();
            for id in 1..=nodes {
                let dir = dir.path().join(id.to_string());
                all.push(start_node(&ca, NodeId(id), &dir, limits.clone()));
            }
            connect_all(all.iter().map(|node| &node.base));
            let voters: BTreeSet<NodeId> = (1..=copies).map(NodeId).collect();
            for node in all.iter().take(copies as usize) {
                let mut group = GroupConfig::new(GroupId(9), "queue/app");
                group.heartbeat = Duration::from_millis(100);
                group.election = (Duration::from_millis(400), Duration::from_millis(800));
                let store = dir.path().join(format!("store-{}", node.id.0));
                let mut config = BrokerConfig::new(store.clone());
                config.keep_free = 0;
                change_broker(&mut config);
                let first = First::Create { voters: voters.clone() };
                let shard = ShardConfig::new(store, group, node.id);
                let shard = Shard::open(shard, &node.base.consensus, first).await.unwrap();
                let broker = Broker::start(shard.clone(), config.clone());
                *node.copy.lock().unwrap() = Some(Copy { shard, broker, config });
            }
            all
        });
        let cluster = Self { runtime, nodes, _dir: dir };
        cluster.announce();
        cluster
    }

    /// The place of the node that leads.
    pub fn leader(&self) -> usize {
        let mut leader = None;
        until("somebody leads", || {
            leader = self.nodes.iter().position(|node| {
                let copy = node.copy.lock().unwrap();
                copy.as_ref().is_some_and(|copy| copy.broker.status().borrow().leads)
            });
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Waits for a leader, and tells every node.
    pub fn announce(&self) -> usize {
        let leader = self.leader();
        self.nodes.iter().for_each(|node| node.tell(Some(self.nodes[leader].id)));
        leader
    }

    /// Another broker takes over what was durable, as if the last one had died.
    pub fn replace_broker(&self) {
        let node = &self.nodes[self.leader()];
        let copy = node.copy.lock().unwrap().clone().unwrap();
        self.runtime.block_on(copy.broker.close());
        let _here = self.runtime.enter();
        let broker = Broker::start(copy.shard.clone(), copy.config.clone());
        *node.copy.lock().unwrap() = Some(Copy { broker, ..copy });
        node.tell(Some(node.id));
    }

    /// Changes the store directly, as a leader of another version would.
    pub fn write(&self, sql: &'static str) {
        let copy = self.nodes[self.leader()].copy.lock().unwrap().clone().unwrap();
        let cancel = Cancel::new();
        let write = copy.shard.write(PATIENCE, &cancel, move |executor| {
            Verdict::Keep(executor.connection().execute_batch(sql))
        });
        self.runtime.block_on(write).unwrap().0.unwrap();
    }

    /// Nobody leads any more.
    pub fn close_broker(&self) {
        let copy = self.nodes[self.leader()].copy.lock().unwrap().clone().unwrap();
        self.runtime.block_on(copy.broker.close());
    }

    /// A node of those with copies is cut off from everybody, and gone.
    pub fn kill(&self, node: usize) {
        let node = &self.nodes[node];
        let copy = node.copy.lock().unwrap().take().unwrap();
        self.runtime.block_on(async {
            node.base.mesh.close().await;
            copy.broker.close().await;
            copy.shard.close().await;
        });
    }

    /// Makes another node the leader in good order.
    pub fn promote(&self, to: usize) {
        let copy = self.nodes[self.leader()].copy.lock().unwrap().clone().unwrap();
        let handed_over = copy.shard.hand_over(self.nodes[to].id, PATIENCE);
        self.runtime.block_on(handed_over).unwrap();
        until("it leads", || self.leader() == to);
    }

    /// Runs a test that speaks with a server.
    pub fn run<T>(&self, test: impl Future<Output = T>) -> T {
        self.runtime.block_on(async {
            tokio::time::timeout(4 * PATIENCE, test).await.expect("the test is not done in time")
        })
    }

    /// How a queue is, if it is there.
    pub fn queue(&self, name: &str) -> Option<QueueFigures> {
        let copies = self.nodes.iter().filter_map(|node| node.copy.lock().unwrap().clone());
        let statuses = copies.map(|copy| copy.broker.status().borrow().clone());
        let queues = statuses.flat_map(|status| status.queues);
        queues.into_iter().find(|queue| queue.name == name)
    }

    /// Waits until so many jobs are ready in a queue, and in the hands of clients.
    #[track_caller]
    pub fn wait_jobs(&self, name: &str, ready: u64, unacked: u64) {
        until(&format!("{name} has {ready} jobs ready and {unacked} in hand"), || {
            self.queue(name).is_some_and(|queue| (queue.ready, queue.unacked) == (ready, unacked))
        });
    }
}

impl Node {
    pub fn server(&self) -> &Server {
        &self.server
    }

    pub fn url(&self) -> String {
        self.url_of("app")
    }

    pub fn url_of(&self, user: &str) -> String {
        format!("amqp://{user}:{PASSWORD}@{}/app", self.server().address())
    }

    /// A further server for clients of this node.
    pub fn another_server(&self) -> Server {
        start_server(self.id, self.directory.subscribe(), self.base.mesh.clone(), Limits::default())
    }

    /// Says who leads.
    pub fn tell(&self, leader: Option<NodeId>) {
        let local = self.copy.lock().unwrap().as_ref().map(|copy| copy.broker.clone());
        let queues = HashMap::from([("app".to_owned(), Place { leader, local })]);
        self.directory.send_replace(Arc::new(Directory { queues }));
    }

    /// Says that there are no queues here.
    pub fn tell_nothing(&self) {
        self.directory.send_replace(Arc::default());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let nodes = std::mem::take(&mut self.nodes);
        self.runtime.block_on(async {
            for node in nodes {
                let copy = node.copy.lock().unwrap().take();
                if let Some(copy) = copy {
                    copy.broker.close().await;
                    copy.shard.close().await;
                }
                node.base.stop().await;
            }
        });
    }
}

fn start_node(ca: &CertificateAuthority, id: NodeId, dir: &Path, limits: Limits) -> Node {
    let base = BaseNode::start(ca, id, dir);
    let directory = watch::Sender::new(Arc::default());
    let server = Arc::new(start_server(id, directory.subscribe(), base.mesh.clone(), limits));
    let for_streams = Arc::clone(&server);
    base.serve_streams(QUEUE_STREAM, move |from, header, stream| {
        for_streams.serve_stream(from, header, stream);
    });
    Node { id, server, copy: Mutex::default(), directory, base }
}

fn start_server(
    node: NodeId,
    directory: watch::Receiver<Arc<Directory>>,
    mesh: Mesh,
    limits: Limits,
) -> Server {
    let config = ServerConfig {
        listen: "127.0.0.1:0".parse().unwrap(),
        threads: 2,
        node,
        directory,
        mesh: Some(mesh),
        stream_kind: QUEUE_STREAM,
        limits,
    };
    let user = UserRecord { name: "app".into(), verifier: ScramVerifier::new(PASSWORD) };
    Server::start(config, vec![user]).unwrap()
}

/// Waits until something holds that nobody tells of.
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < end, "never: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
