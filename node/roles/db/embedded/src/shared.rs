//! The state that the embedded engine's sessions share.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;
use rung_db_wire::{Answers, Port};
use rung_shard::{Directory, Shard};
use rung_sql::Catalog;
use tokio::sync::{Semaphore, watch};

use crate::activity::Activity;
use crate::advisory::LockTables;
use crate::heat::Heat;
use crate::kept::{AllNews, Kept};
use crate::users::Users;

/// The embedded engine behind a [`Port`].
pub struct Shared {
    port: Arc<Port>,
    /// Where the databases are.
    pub directory: watch::Receiver<Arc<Directory>>,
    pub users: Users,
    pub activity: Arc<Activity>,
    /// Keys of databases whose rows are spread.
    pub heat: Heat,
    /// Answers that their queries let be kept.
    pub kept: Answers<Kept>,
    pub(crate) news: AllNews,
    /// Of databases whose rows are spread.
    pub(crate) catalogs: Catalogs,
    pub(crate) large_messages: Arc<Semaphore>,
    /// Of the databases whose primary is here.
    pub(crate) lock_tables: Arc<LockTables>,
}

impl Deref for Shared {
    type Target = Port;

    fn deref(&self) -> &Port {
        &self.port
    }
}

impl Shared {
    pub fn new(port: Arc<Port>, directory: watch::Receiver<Arc<Directory>>) -> Arc<Self> {
        Arc::new(Self {
            directory,
            users: Users::default(),
            activity: Activity::new(&port.config.node_name),
            heat: Heat::default(),
            kept: Answers::new(port.config.limits.kept_answers),
            news: AllNews::default(),
            catalogs: Catalogs::default(),
            large_messages: Arc::new(Semaphore::new(port.config.limits.large_messages / 1024)),
            lock_tables: Arc::default(),
            port,
        })
    }

    /// The copy on this node of a database's shard.
    pub(crate) fn local_shard(&self, database: &str) -> Option<Shard> {
        let directory = self.directory.borrow();
        directory.databases.get(database)?.shards.get(&0)?.local.clone()
    }
}

/// The schemas of databases that are spread, as sessions of this node last heard of them.
#[derive(Default)]
pub(crate) struct Catalogs(Mutex<HashMap<String, Arc<Catalog>>>);

impl Catalogs {
    pub fn get(&self, database: &str) -> Option<Arc<Catalog>> {
        self.0.lock().get(database).cloned()
    }

    pub fn keep(&self, database: &str, catalog: &Arc<Catalog>) {
        self.0.lock().insert(database.to_owned(), Arc::clone(catalog));
    }

    pub fn forget(&self, database: &str) {
        self.0.lock().remove(database);
    }
}
