//! One app on this node: its key space, and which of its slots are here.

mod handover;
mod shared;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};
use rung_cache::{Config, Figures, Policy, Store};
use rung_proto::NodeId;
use rung_resp::{Tell, now};
use rung_scram::ScramVerifier;
use tokio::sync::watch;

use self::handover::Handover;
pub use self::shared::{Limits, Shared};
use crate::directory::{Directories, Directory, Scope};

/// An app that has a cache.
#[derive(Clone)]
pub struct AppRecord {
    pub name: String,
    pub verifier: ScramVerifier,
    /// Bytes that its data may take on this node.
    pub memory: usize,
    pub policy: Policy,
    pub scope: Scope,
    /// A change of it empties the cache.
    pub epoch: u64,
}

/// What an app has on this node.
#[derive(Clone, Debug)]
pub struct AppFigures {
    pub app: String,
    pub keys: usize,
    /// Bytes that its data takes, and may take.
    pub bytes: usize,
    pub limit: usize,
    pub clients: usize,
    pub commands: u64,
    pub store: Figures,
    /// See [`rung_resp::State::needs_one_node`].
    pub needs_one_node: bool,
}

/// See the [module](self).
pub struct App {
    pub name: String,
    /// The app has run a script or a slow command, so its lock may be held for seconds.
    pub may_block: AtomicBool,
    /// For each node with a feed of subscribers, the last change that it has confirmed.
    pub acknowledged: watch::Sender<BTreeMap<NodeId, u64>>,
    state: Mutex<State>,
}

impl App {
    pub fn new(name: &str, config: Config, tell: Tell, directory: Arc<Directory>) -> Self {
        let mut keys = rung_resp::State::new(name, Store::new(config, now()), tell);
        keys.partition = Some(directory.clone());
        let (scope, epoch, handover, may_block, acknowledged) = Default::default();
        let state = Mutex::new(State { keys, scope, epoch, directory, handover });
        Self { name: name.to_owned(), may_block, acknowledged, state }
    }

    pub fn figures(&self) -> AppFigures {
        let keys = &self.lock().keys;
        AppFigures {
            app: self.name.clone(),
            keys: keys.key_count(),
            bytes: keys.store.used_memory(),
            limit: keys.store.config().limit,
            clients: keys.clients.len(),
            commands: keys.commands,
            store: keys.store.figures(),
            needs_one_node: keys.needs_one_node,
        }
    }

    /// The data, for a short time. The store knows how late it is.
    pub fn lock(&self) -> MutexGuard<'_, State> {
        let (time, mut state) = (now(), self.state.lock());
        state.keys.begin(time);
        state
    }
}

pub struct State {
    pub keys: rung_resp::State,
    /// Which nodes share its keys.
    pub scope: Scope,
    epoch: u64,
    /// The owners of its slots. It changes under the lock, so no command sees two.
    pub directory: Arc<Directory>,
    pub handover: Handover,
}

impl State {
    /// Returns the previous directory.
    pub fn set_directory(&mut self, directory: &Arc<Directory>) -> Arc<Directory> {
        self.keys.partition = Some(directory.clone());
        std::mem::replace(&mut self.directory, Arc::clone(directory))
    }

    /// What the app asks for, from now on. With another scope its keys are elsewhere, and it
    /// begins anew.
    pub fn configure(&mut self, record: &AppRecord, directories: &Directories, is_new: bool) {
        if is_new || (self.scope, self.epoch) != (record.scope, record.epoch) {
            (self.scope, self.epoch) = (record.scope, record.epoch);
            self.keys.store.clear_all();
            self.keys.all_outdated();
            self.handover.reset();
            let directory = directories.of(&record.name, record.scope);
            self.set_directory(directory);
            if directory.version().is_some() {
                self.adopt(directory);
            }
        }
        self.keys.store.configure(record.memory, record.policy);
    }
}
