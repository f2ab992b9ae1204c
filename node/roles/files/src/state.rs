//! What a node knows about one bucket.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rung_proto::{NodeId, encoding};
use rung_shard::{Shard, ShardPlace};
pub(crate) use rung_system::now_ms;
use serde::Serialize;
use tokio::sync::Semaphore;

use crate::blob::format::BlobId;
use crate::blob::store::{BlobStore, Disk};
use crate::client::Session;
use crate::config::{BucketSettings, FilesConfig, Limits};
use crate::protocol::{Envelope, Members};

/// Transfers that may continue after their upload was acknowledged. Each holds about 1 MiB.
const MAX_STRAGGLERS: usize = 16;

/// What all buckets of a node share.
pub(crate) struct Node {
    pub config: FilesConfig,
    pub disk: Arc<Disk>,
    pub stragglers: Arc<Semaphore>,
}

impl Node {
    pub fn new(config: FilesConfig) -> Self {
        let disk = Arc::new(Disk::new(config.limits.keep_free));
        Self { config, disk, stragglers: Arc::new(Semaphore::new(MAX_STRAGGLERS)) }
    }

    /// Runs file work or hashing on a blocking thread.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.config.runtime.spawn_blocking(work).await.map_err(io::Error::other)?
    }
}

pub(crate) struct BucketState {
    pub node: Arc<Node>,
    pub app: String,
    pub identity: u64,
    store_name: String,
    pub settings: Mutex<BucketSettings>,
    pub store: Arc<BlobStore>,
    pub session: Session,
    /// Blobs that this node has staged and no commit has used yet.
    pub staged: Mutex<BTreeSet<BlobId>>,
    /// Held by the replica's actor or by a release of the blobs, which exclude each other.
    pub maintenance: Arc<tokio::sync::Mutex<()>>,
    /// Serializes the appends to a file on the primary. Files share these by their versions.
    pub appends: [tokio::sync::Mutex<()>; 31],
}

impl BucketState {
    pub fn new(node: Arc<Node>, app: &str, settings: BucketSettings) -> Self {
        let dir = node.config.root.join(format!("{app}.{}", settings.identity));
        Self {
            store: Arc::new(BlobStore::new(dir, Arc::clone(&node.disk))),
            node,
            app: app.to_owned(),
            identity: settings.identity,
            store_name: format!("files/{app}"),
            settings: Mutex::new(settings),
            session: Session::new(),
            staged: Mutex::default(),
            maintenance: Arc::default(),
            appends: Default::default(),
        }
    }

    pub fn me(&self) -> NodeId {
        self.node.config.node
    }

    pub fn limits(&self) -> &Limits {
        &self.node.config.limits
    }

    pub fn settings(&self) -> BucketSettings {
        self.settings.lock().clone()
    }

    /// Reads the bucket's placement, if the directory has it.
    pub fn place<T>(&self, read: impl FnOnce(&ShardPlace) -> T) -> Option<T> {
        let directory = self.node.config.directory.borrow();
        directory.databases.get(&self.store_name)?.shards.get(&0).map(read)
    }

    /// This node's replica. The directory may still list that of an earlier bucket or generation.
    pub fn shard(&self) -> Option<Shard> {
        self.place(|place| place.local.clone()).flatten().filter(|shard| self.is_current(shard))
    }

    pub fn is_current(&self, shard: &Shard) -> bool {
        shard.group().id() == self.settings.lock().group
    }

    /// Whether a node is up and has a replica that serves reads. A witness does not.
    pub fn serves(&self, node: NodeId) -> bool {
        self.place(|place| place.copies.iter().any(|copy| copy.node == node && copy.serves))
            .unwrap_or(false)
    }

    pub fn is_up(&self, node: NodeId) -> bool {
        self.node.config.directory.borrow().nodes.contains(&node)
    }

    pub fn envelope(&self, message: impl Serialize) -> Bytes {
        let (app, identity) = (self.app.clone(), self.identity);
        encoding::encode(&Envelope { app, identity, message }).into()
    }

    pub async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<BlobStore>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = Arc::clone(&self.store);
        self.node.blocking(move || work(&store)).await
    }
}

pub(crate) fn members(shard: &Shard) -> Members {
    let status = shard.group().status();
    let status = status.borrow();
    Members { voters: status.voters.clone(), learners: status.learners.clone() }
}
