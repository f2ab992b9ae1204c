//! A node with the only copy of a store, and the broker on it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use rung_consensus::{ByteStream, Consensus, ConsensusConfig, GroupConfig, Network, NetworkError};
use rung_pages::Disk;
use rung_pages::simulation::Power;
use rung_proto::{Generation, GroupId, NodeId};
use rung_queue::{Broker, BrokerConfig, BrokerStatus};
use rung_shard::{First, Shard, ShardConfig};
use rung_wal::disk::SimDisk;
use rung_wal::{Driver, Wal, WalConfig};

/// How long anything may take before a test gives up.
pub const PATIENCE: Duration = Duration::from_secs(30);
const NODE: NodeId = NodeId(1);

/// There is nobody else.
struct Nobody;

impl Network for Nobody {
    fn call(
        &self,
        to: NodeId,
        _body: Bytes,
        _deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        ready(Err(NetworkError::Unreachable(to, "there is nobody".to_owned()))).boxed()
    }

    fn open_stream(
        &self,
        to: NodeId,
        _header: Bytes,
        _deadline: Duration,
    ) -> BoxFuture<'static, Result<ByteStream, NetworkError>> {
        ready(Err(NetworkError::Unreachable(to, "there is nobody".to_owned()))).boxed()
    }
}

/// What runs between two losses of power.
struct Life {
    broker: Broker,
    shard: Shard,
    consensus: Consensus,
}

pub struct Node {
    dir: tempfile::TempDir,
    log: SimDisk,
    power: Arc<Power>,
    hasty: bool,
    lives: u64,
    life: Option<Life>,
    change: fn(&mut BrokerConfig),
}

impl Node {
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// With another configuration.
    pub async fn start_with(change: fn(&mut BrokerConfig)) -> Self {
        Self::start_as(false, change).await
    }

    /// With a store that answers writes before they are synced, which takes a while.
    pub async fn start_hasty() -> Self {
        Self::start_as(true, |_| {}).await
    }

    async fn start_as(hasty: bool, change: fn(&mut BrokerConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        std::fs::create_dir(&store).unwrap();
        let power = Power::on(&store, 1);
        let log = SimDisk::new(1);
        let mut node = Self { dir, log, power, hasty, lives: 0, life: None, change };
        node.live(First::Create { voters: BTreeSet::from([NODE]) }).await;
        node
    }

    fn store(&self) -> PathBuf {
        self.dir.path().join("store")
    }

    async fn live(&mut self, first: First) {
        self.lives += 1;
        let disk = self.log.for_process();
        let wal = WalConfig {
            driver: Driver::Task { delay: Duration::from_millis(if self.hasty { 20 } else { 0 }) },
            ..WalConfig::new("/data/wal")
        };
        let (wal, _) = Wal::open(Arc::new(disk.clone()), wal).unwrap();
        let consensus = Consensus::start(ConsensusConfig {
            node: NODE,
            generation: Generation(1),
            dir: "/data/groups".into(),
            disk: Arc::new(disk),
            wal,
            network: Arc::new(Nobody),
        });
        let group = GroupConfig {
            heartbeat: Duration::from_millis(25),
            election: (Duration::from_millis(60), Duration::from_millis(110)),
            ..GroupConfig::new(GroupId(5), "queue/test")
        };
        let mut config = ShardConfig::new(self.store(), group, NODE);
        config.disk = Disk::simulated(Arc::clone(&self.power));
        config.faults.acknowledge_early = self.hasty;
        // Often enough to happen in tests.
        config.limits.checkpoint_bytes = 1 << 20;
        let shard = Shard::open(config, &consensus, first).await.unwrap();
        let mut config = BrokerConfig::new(self.store());
        config.keep_free = 0;
        (self.change)(&mut config);
        let broker = Broker::start(shard.clone(), config);
        self.life = Some(Life { broker, shard, consensus });
        self.shows("the broker leads", |status| status.leads).await;
    }

    /// How many transactions its store has committed.
    pub fn commits(&self) -> u64 {
        self.life.as_ref().expect("it runs").shard.position().sequence
    }

    pub fn broker(&self) -> &Broker {
        &self.life.as_ref().expect("the node is alive").broker
    }

    /// The power fails, and comes back. What was not synced may be gone, or torn.
    pub async fn lose_power(&mut self) {
        self.power.kill_process();
        self.log.lose_power();
        let Life { broker, shard, consensus } = self.life.take().expect("the node is alive");
        broker.close().await;
        shard.close().await;
        consensus.shutdown().await;
        while shard.status().reading > 0 {
            tokio::task::yield_now().await;
        }
        drop(shard);
        self.power.cut();
        self.power = Power::on(&self.store(), self.lives << 8 | 1);
        self.live(First::Open).await;
    }

    /// Waits until the broker's figures are as they should be.
    pub async fn shows(&self, what: &str, shows: impl Fn(&BrokerStatus) -> bool) -> BrokerStatus {
        let mut status = self.broker().status();
        let seen = tokio::time::timeout(PATIENCE, status.wait_for(|status| shows(status))).await;
        match seen {
            Ok(seen) => seen.expect("the broker runs").clone(),
            Err(_) => panic!("it never came that {what}: {:?}", self.broker().status().borrow()),
        }
    }
}
