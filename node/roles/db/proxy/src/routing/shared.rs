//! The state that the proxy's sessions share, and its reports.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rung_api::soft::PoolKind;
use rung_db_wire::{Answers, Port};
use tokio::sync::watch;

use super::{PoolLoad, PostgresPlaces, Progress};

/// The PostgreSQL proxy behind a [`Port`].
pub struct Shared {
    port: Arc<Port>,
    pub(crate) this: Weak<Self>,
    /// Where the databases on PostgreSQL are.
    pub postgres: watch::Receiver<Arc<PostgresPlaces>>,
    /// By database name.
    pub(crate) progress: Mutex<HashMap<String, Arc<Progress>>>,
    /// Cached query results.
    pub spared: Arc<Answers<Bytes>>,
    /// How often `max_connections` or a pool's timeout has denied a client a session.
    pub sessions_refused: AtomicU64,
    pool_sizes: ArcSwap<HashMap<String, usize>>,
}

impl Deref for Shared {
    type Target = Port;

    fn deref(&self) -> &Port {
        &self.port
    }
}

impl Shared {
    pub fn new(port: Arc<Port>, postgres: watch::Receiver<Arc<PostgresPlaces>>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            postgres,
            progress: Mutex::default(),
            spared: Arc::new(Answers::new(port.config.limits.kept_answers)),
            sessions_refused: AtomicU64::new(0),
            pool_sizes: ArcSwap::default(),
            port,
        })
    }

    /// `None` if the database's clients are not pooled.
    pub(crate) fn pool_size(&self, database: &str) -> Option<usize> {
        self.pool_sizes.load().get(database).copied()
    }

    /// Enables transaction pooling for new clients of these PostgreSQL databases.
    pub fn set_pool_sizes(&self, sizes: HashMap<String, usize>) {
        self.pool_sizes.store(Arc::new(sizes));
    }

    /// Overrides the size of a database's pools, or ends that with `None`, and samples their use.
    pub fn resize_pools(&self, database: &str, kind: PoolKind, share: Option<usize>) -> PoolLoad {
        let progress = self.progress.lock().get(database).cloned();
        progress.map_or_else(PoolLoad::default, |progress| match kind {
            PoolKind::Transactions => progress.pools.resize(share),
            PoolKind::ReplicaReads => progress.replicas.resize(share),
        })
    }

    /// The sessions on a database's primary that pass through this node: all, if it is here.
    pub fn postgres_sessions(&self, database: &str) -> usize {
        self.progress.lock().get(database).map_or(0, |it| Arc::strong_count(&it.sessions) - 1)
    }

    /// The number of this node's pooled clients that keep their sessions, for each reason.
    pub fn pinned_clients(&self, database: &str) -> Vec<(&'static str, usize)> {
        self.progress.lock().get(database).map(|it| it.pools.pinned()).unwrap_or_default()
    }

    /// Where the queries of this node's clients ran, for each database that reads from replicas.
    pub fn replica_reads(&self, node: &str) -> Vec<rung_api::ReplicaReads> {
        let all = self.progress.lock();
        all.iter().filter_map(|(database, it)| it.replicas.report(node, database)).collect()
    }

    /// The reads and the writes of this node's clients, by PostgreSQL database.
    pub fn postgres_statements(&self) -> Vec<(String, [u64; 2])> {
        let all = self.progress.lock();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        all.iter().map(|(name, it)| (name.clone(), it.statements.each_ref().map(load))).collect()
    }

    /// The PostgreSQL databases whose switchover would close a session of this node.
    pub fn busy_databases(&self) -> Vec<String> {
        let all = self.progress.lock();
        all.iter().filter(|(_, it)| it.activity.is_busy()).map(|(name, _)| name.clone()).collect()
    }
}
