//! Off-site backups of a cluster, and restores from them.
//!
//! This crate connects every node to the backup target, uploads the cluster's configuration, and
//! reports how far behind the target is. Whoever manages a store uploads that store: it watches
//! [`Backups::target`], reports through a [`Reporter`], and registers a [`StoreRestore`].
//!
//! `docs/design/backups.md` describes the layout of a target.

mod backlog;
mod catalog;
mod connection;
mod peers;
mod progress;
mod requests;
mod restore;
mod retention;
mod status;
mod stores;
mod trial;
mod uploader;
mod watermarks;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use rung_admin::{Answer, RoleRequest};
use rung_api::Finding;
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::service;
use rung_host::machine::clock::now_ms;
use rung_host::{Host, Subsystem};
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_runtime::ChildSpec;
use tokio::sync::watch;

pub use catalog::{Catalog, CatalogStore};
pub use progress::Reporter;
pub use restore::{ListRanges, Recovery, RecoveryOptions};
pub use rung_control_plane::state::StoreKind;
pub use stores::{Coverage, RestoredPoint, StoreRestore};

/// How often a store's new data is uploaded. With the time of an upload, it bounds what a
/// disaster can lose.
pub const UPLOAD_INTERVAL: Duration = Duration::from_secs(20);

const SPOOL: &str = "offsite";

/// The backup target of this cluster, opened for writing.
#[derive(Clone)]
pub struct Target {
    pub repository: Repository,
    /// Changes with the target or its credentials.
    pub revision: u64,
    /// Every point in time of this period must stay restorable.
    pub keep_ms: u64,
}

impl PartialEq for Target {
    fn eq(&self, other: &Self) -> bool {
        (self.revision, self.keep_ms) == (other.revision, other.keep_ms)
    }
}

/// A handle to the backups of a node.
#[derive(Clone)]
pub struct Backups {
    host: Arc<Host>,
    target: watch::Sender<Option<Target>>,
    flushes: watch::Sender<u64>,
    /// Requests for a trial restore.
    trials: watch::Sender<()>,
    /// Requests for new base backups, by store.
    repairs: Arc<RwLock<BTreeMap<String, watch::Sender<()>>>>,
    restorers: Arc<RwLock<BTreeMap<StoreKind, Arc<dyn StoreRestore>>>>,
}

impl Backups {
    /// # Errors
    /// When the node has one already, or the spool cannot be created.
    pub fn new(host: &Arc<Host>) -> Result<Self, Failure> {
        // Whatever stays is overwritten or removed by its next user.
        let _ = std::fs::remove_dir_all(host.data.join(SPOOL));
        host.data.make_private_dir(SPOOL)?;
        let backups = Self {
            host: Arc::clone(host),
            target: watch::Sender::new(None),
            flushes: watch::Sender::new(0),
            trials: watch::Sender::new(()),
            repairs: Arc::default(),
            restorers: Arc::default(),
        };
        let here = backups.clone();
        let handler = rung_runtime::service(move |call| peers::serve(here.clone(), call));
        host.serve_calls(service::BACKUPS, "backups", handler)?;
        Ok(backups)
    }

    /// `None` without a setup, and until this node has received the target's secrets.
    pub fn target(&self) -> watch::Receiver<Option<Target>> {
        self.target.subscribe()
    }

    /// Changes when an operator asks for an upload without waiting for [`UPLOAD_INTERVAL`].
    pub fn flushes(&self) -> watch::Receiver<u64> {
        self.flushes.subscribe()
    }

    /// Has all nodes begin to upload what is pending. Returns the time that the uploads will cover.
    ///
    /// # Errors
    /// When backups are not set up.
    pub async fn begin_flush(&self) -> Result<u64, Failure> {
        Ok(requests::flush(self).await?.now_ms)
    }

    /// Changes when a trial restore finds a store's backup damaged. Its uploaders then take new
    /// base backups.
    pub fn repairs(&self, store: &str) -> watch::Receiver<()> {
        let mut repairs = self.repairs.write();
        repairs.retain(|_, sender| !sender.is_closed());
        repairs.entry(store.to_owned()).or_default().subscribe()
    }

    fn request_repair(&self, store: &str) {
        let repairs = self.repairs.read();
        if let Some(sender) = repairs.get(store) {
            sender.send_replace(());
        }
    }

    /// The directory for data that awaits its upload, and for the scratch files of restores. It
    /// is emptied when the node starts.
    pub fn spool(&self) -> PathBuf {
        self.host.data.join(SPOOL)
    }

    /// Publishes the progress of one shard's backup until the reporter is dropped.
    pub fn reporter(&self, store: &str, shard: u32, target: &Target) -> Reporter {
        Reporter::new(&self.host, store, shard, target.revision)
    }

    pub fn register(&self, kind: StoreKind, restorer: Arc<dyn StoreRestore>) {
        self.restorers.write().insert(kind, restorer);
    }

    fn restorer(&self, kind: StoreKind) -> Result<Arc<dyn StoreRestore>, Failure> {
        let restorers = self.restorers.read();
        restorers.get(&kind).cloned().ok_or_else(|| {
            Failure::new(Code::Internal, format!("this node cannot restore a store of {kind:?}"))
        })
    }
}

impl Subsystem for Backups {
    fn actors(self: Arc<Self>) -> Vec<ChildSpec> {
        std::iter::once(connection::spec(&self)).chain(restore::specs(&self)).collect()
    }

    fn request(&self, request: &RoleRequest) -> Option<Answer<'_, Bytes>> {
        let endpoint = request.find(rung_proto::Role::Control)?;
        Some(Box::pin(requests::answer(self, endpoint, request.clone())))
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        status::findings(state, view, now_ms())
    }

    fn metrics(&self, out: &mut String) {
        status::metrics(&self.host.soft.mine().backups, now_ms(), out);
    }
}
