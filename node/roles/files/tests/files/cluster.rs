//! Nodes with one bucket, `app`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rung_api::soft::BucketStatus;
use rung_bucket::{Body, Bucket, BucketError, NewObject, Object};
use rung_consensus::GroupConfig;
use rung_files::{BucketSettings, Files, FilesConfig, Limits};
use rung_proto::{ClusterId, GroupId, NodeId};
use rung_runtime::{Actors, Supervisor};
use rung_shard::{Database, Directory, First, Shard, ShardConfig, ShardPlace};
use rung_test_nodes::{BaseNode, connect_all, serve_raft};
use rung_transport::{CertificateAuthority, StreamKind};
use tokio::sync::watch;

pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const MIB: usize = 1 << 20;
const SERVICE: u16 = 18;
const STREAM: StreamKind = StreamKind(11);
const GROUP: GroupId = GroupId(9);
pub const SETTINGS: BucketSettings =
    BucketSettings { identity: 1, group: GROUP, quota: None, hold: false, offsite: false };

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub dir: tempfile::TempDir,
}

pub struct Node {
    pub id: NodeId,
    pub files: Files,
    pub bucket: Arc<dyn Bucket>,
    pub faults: Arc<Mutex<Faults>>,
    dir: PathBuf,
    replica: Mutex<Option<Replica>>,
    directory: watch::Sender<Arc<Directory>>,
    base: BaseNode,
}

#[derive(Default)]
pub struct Faults {
    /// Streams are accepted and never read, as by a node whose disk hangs.
    pub stalled: Option<Vec<rung_transport::MeshStream>>,
    /// The next call is executed and reported here, but its reply is lost.
    pub lose_reply: Option<tokio::sync::oneshot::Sender<()>>,
    is_dead: bool,
}

#[derive(Clone)]
struct Replica {
    shard: Shard,
    status: watch::Receiver<BucketStatus>,
    supervisor: Supervisor,
}

impl Cluster {
    /// The first `replicas` nodes vote.
    pub async fn start(nodes: u64, replicas: u64, change: impl Fn(u64, &mut Limits)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(ClusterId(5)).unwrap();
        let start = |id| {
            let mut limits = Limits {
                repair_interval: Duration::from_millis(20),
                request_timeout: TIMEOUT,
                keep_free: 0,
                ..Limits::default()
            };
            change(id, &mut limits);
            Node::start(&ca, NodeId(id), dir.path().join(id.to_string()), limits)
        };
        let cluster = Self { nodes: (1..=nodes).map(start).collect(), dir };
        connect_all(cluster.nodes.iter().map(|node| &node.base));
        cluster.configure(&SETTINGS);
        for node in &cluster.nodes[..replicas as usize] {
            node.open(First::Create { voters: (1..=replicas).map(NodeId).collect() }).await;
        }
        cluster.announce().await;
        cluster
    }

    pub fn configure(&self, settings: &BucketSettings) {
        for node in &self.nodes {
            node.files.set_buckets([("app".to_owned(), settings.clone())].into());
        }
    }

    /// Waits for a primary and publishes the placement, as the storage manager does.
    pub async fn announce(&self) -> &Node {
        let is_primary =
            |node: &&Node| node.shard().is_some_and(|it| it.state().borrow().is_primary());
        let mut primary = None;
        until("a primary is elected", || {
            primary = self.nodes.iter().find(is_primary);
            primary.is_some()
        })
        .await;
        let replicas = self.nodes.iter().filter(|node| node.shard().is_some());
        let copy = |node: &Node| rung_shard::Copy { node: node.id, dc: "dc".into(), serves: true };
        let copies: Vec<_> = replicas.map(copy).collect();
        let up = self.nodes.iter().filter(|node| !node.faults.lock().unwrap().is_dead);
        let up: Vec<NodeId> = up.map(|node| node.id).collect();
        for node in &self.nodes {
            let place = ShardPlace {
                primary: primary.map(|it| it.id),
                copies: copies.clone(),
                local: node.shard(),
            };
            let store = Database { shards: [(0, place)].into(), ..Database::default() };
            let databases = [("files/app".to_owned(), store)].into();
            node.directory.send_replace(Arc::new(Directory { databases, nodes: up.clone() }));
        }
        primary.unwrap()
    }

    /// Makes nodes, by index, the voters. New ones join first.
    pub async fn change_voters(&self, voters: &[usize]) {
        let shard = self.announce().await.shard().unwrap();
        for node in voters.iter().map(|at| &self.nodes[*at]).filter(|node| node.shard().is_none()) {
            node.open(First::Open).await;
            shard.group().add_learner(node.id, TIMEOUT).await.unwrap();
            shard.group().wait_until_caught_up(node.id, TIMEOUT).await.unwrap();
        }
        let voters: BTreeSet<NodeId> = voters.iter().map(|at| self.nodes[*at].id).collect();
        shard.group().change_voters(&voters, TIMEOUT).await.unwrap();
        self.announce().await;
    }

    /// Waits until every replica has exactly `count` blob files and lacks none.
    pub async fn wait_for_blobs(&self, count: usize) {
        for node in self.nodes.iter().filter(|node| node.shard().is_some()) {
            until(&format!("node {} has {count} blobs", node.id), || {
                let status = node.status();
                let is_complete =
                    status.missing == 0 && status.complete_through == Some(status.newest);
                is_complete && node.blob_files().len() == count
            })
            .await;
        }
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            node.close().await;
        }
        for node in &self.nodes {
            node.base.stop().await;
        }
    }
}

impl Node {
    fn start(ca: &CertificateAuthority, id: NodeId, dir: PathBuf, limits: Limits) -> Self {
        let (base, faults) = (BaseNode::start(ca, id, &dir), Arc::default());
        let directory = watch::Sender::new(Arc::default());
        let files = Files::new(FilesConfig {
            node: id,
            dc: "dc".to_owned(),
            mesh: base.mesh.clone(),
            service: SERVICE,
            stream_kind: STREAM,
            root: dir.join("blobs"),
            directory: directory.subscribe(),
            runtime: tokio::runtime::Handle::current(),
            limits,
        });
        serve(&base, &files, &faults);
        let (bucket, replica) = (files.bucket("app"), Mutex::default());
        Self { id, files, bucket, faults, dir, replica, directory, base }
    }

    async fn open(&self, first: First) {
        let mut group = GroupConfig::new(GROUP, "files/app");
        group.heartbeat = Duration::from_millis(100);
        group.election = (Duration::from_millis(1000), Duration::from_millis(2000));
        let config = ShardConfig::new(self.dir.join("store"), group, self.id);
        let shard = Shard::open(config, &self.base.consensus, first).await.unwrap();
        let (status, actor) = self.files.replica("app", shard.clone()).unwrap();
        let supervisor = Supervisor::root(Actors::new());
        supervisor.spawn(actor, drop).keep();
        *self.replica.lock().unwrap() = Some(Replica { shard, status, supervisor });
    }

    /// Closes the replica, as a node does that has left the group.
    pub async fn close(&self) {
        let Some(replica) = self.replica.lock().unwrap().take() else { return };
        replica.supervisor.stop(TIMEOUT).await;
        replica.shard.close().await;
    }

    pub async fn kill(&self) {
        self.faults.lock().unwrap().is_dead = true;
        self.base.mesh.close().await;
        self.close().await;
    }

    pub fn shard(&self) -> Option<Shard> {
        self.replica.lock().unwrap().as_ref().map(|replica| replica.shard.clone())
    }

    pub fn status(&self) -> BucketStatus {
        self.replica.lock().unwrap().as_ref().unwrap().status.borrow().clone()
    }

    pub fn blob_files(&self) -> Vec<PathBuf> {
        let list =
            |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().map(|it| it.unwrap().path());
        let folders = list(&self.dir.join("blobs/app.1")).filter(|path| !path.ends_with("tmp"));
        folders.flat_map(|folder| list(&folder).collect::<Vec<_>>()).collect()
    }

    pub async fn put(&self, key: &str, data: &Bytes) -> Result<Object, BucketError> {
        let staged = self.bucket.stage(data.len() as u64, body(data)).await?;
        self.bucket.put(NewObject::new(key), staged).await
    }

    pub async fn get(&self, key: &str) -> Result<Vec<u8>, BucketError> {
        let (object, content) = self.bucket.open(key).await?.ok_or(BucketError::NoSuchKey)?;
        collect(content.read(0..object.size)).await
    }

    /// Compares without printing megabytes.
    pub async fn assert_has(&self, key: &str, data: &Bytes) {
        assert!(
            self.get(key).await.unwrap() == *data,
            "node {} reads other bytes for {key}",
            self.id
        );
    }
}

fn serve(base: &BaseNode, files: &Files, faults: &Arc<Mutex<Faults>>) {
    let [for_calls, for_streams] = [(); 2].map(|()| (files.clone(), Arc::clone(faults)));
    base.serve_calls(move |consensus, call| {
        let (files, faults) = &for_calls;
        if call.service != SERVICE {
            return serve_raft(consensus, call);
        }
        let reply = files.serve_call(call);
        let Some(executed) = faults.lock().unwrap().lose_reply.take() else { return reply };
        Box::pin(async move {
            reply.await.unwrap();
            executed.send(()).unwrap();
            std::future::pending().await
        })
    });
    base.serve_streams(STREAM, move |_, header, stream| {
        let (files, mut faults) = (&for_streams.0, for_streams.1.lock().unwrap());
        match &mut faults.stalled {
            Some(stalled) => stalled.push(stream),
            None => files.serve_stream(header, stream),
        }
    });
}

/// Bytes that differ for every seed and in every MiB.
pub fn data(seed: u64, len: usize) -> Bytes {
    let mut pattern = [0; 4099];
    StdRng::seed_from_u64(seed).fill_bytes(&mut pattern);
    Bytes::from(pattern.repeat(len / pattern.len() + 1)).slice(..len)
}

/// Pieces of uneven sizes, including empty ones.
pub fn body(data: &Bytes) -> Body<'static> {
    let mut rest = data.clone();
    let pieces = [7, 0, 1000, 70_000, 3, 400_000]
        .into_iter()
        .cycle()
        .map_while(move |len| (!rest.is_empty()).then(|| Ok(rest.split_to(len.min(rest.len())))));
    stream::iter(pieces).boxed()
}

pub async fn collect(body: Body<'_>) -> Result<Vec<u8>, BucketError> {
    Ok(body.try_collect::<Vec<_>>().await?.concat())
}

pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < end, "timed out until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
