//! The registry of a node's supervision tree, for `ctl top` and `ctl chaos crash`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rung_proto::ActorStatus;
use rung_proto::Role;

use crate::actor::Surroundings;
use crate::inbox::Entrance;

/// Every supervised actor of a node, by path.
#[derive(Default)]
pub struct Actors {
    entries: Mutex<BTreeMap<Arc<str>, Entry>>,
    winding_down: AtomicBool,
}

struct Entry {
    name: String,
    role: Option<Role>,
    entrance: Arc<Entrance>,
    restarts: u32,
    life: Weak<Surroundings>,
}

/// Why no actor was crashed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CrashError {
    #[error("there is no actor {0}")]
    NotFound(String),
    #[error("several actors are named {name}: {}", paths.join(", "))]
    Ambiguous { name: String, paths: Vec<String> },
    #[error("the actor {0} is restarting")]
    Restarting(String),
}

/// An actor's entry in the registry, removed when dropped.
pub(crate) struct Registration {
    actors: Arc<Actors>,
    path: Arc<str>,
    entrance: Arc<Entrance>,
}

impl Actors {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// The tree in depth-first order.
    pub fn status(&self) -> Vec<ActorStatus> {
        let mut tree: Vec<_> =
            self.entries.lock().iter().map(|(path, it)| it.status(path)).collect();
        tree.sort_by(|one, other| one.path.split('/').cmp(other.path.split('/')));
        tree
    }

    /// Makes an actor panic, specified by its path or by a name that is unique in the tree.
    ///
    /// # Errors
    /// See [`CrashError`].
    pub fn crash(&self, actor: &str) -> Result<(), CrashError> {
        let life = self.find(actor)?.upgrade();
        life.ok_or_else(|| CrashError::Restarting(actor.to_owned()))?.inject_panic();
        Ok(())
    }

    fn find(&self, actor: &str) -> Result<Weak<Surroundings>, CrashError> {
        let entries = self.entries.lock();
        if let Some(entry) = entries.get(actor) {
            return Ok(entry.life.clone());
        }
        let named: Vec<_> = entries.iter().filter(|(_, entry)| entry.name == actor).collect();
        match named[..] {
            [] => Err(CrashError::NotFound(actor.to_owned())),
            [(_, entry)] => Ok(entry.life.clone()),
            _ => {
                let paths = named.iter().map(|(path, _)| path.to_string()).collect();
                Err(CrashError::Ambiguous { name: actor.to_owned(), paths })
            }
        }
    }

    /// Restarts no actor from now on: the node is stopping, and their dependencies may be gone.
    pub fn wind_down(&self) {
        self.winding_down.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_winding_down(&self) -> bool {
        self.winding_down.load(Ordering::Relaxed)
    }

    pub(crate) fn register(
        self: &Arc<Self>,
        path: Arc<str>,
        name: String,
        role: Option<Role>,
        entrance: Arc<Entrance>,
    ) -> Registration {
        let entry =
            Entry { name, role, entrance: Arc::clone(&entrance), restarts: 0, life: Weak::new() };
        self.entries.lock().insert(Arc::clone(&path), entry);
        Registration { actors: Arc::clone(self), path, entrance }
    }

    pub(crate) fn running(&self, path: &str, life: &Arc<Surroundings>) {
        if let Some(entry) = self.entries.lock().get_mut(path) {
            entry.life = Arc::downgrade(life);
        }
    }

    /// Counts a restart, and returns the total.
    pub(crate) fn restarting(&self, path: &str) -> u32 {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(path) else { return 0 };
        entry.life = Weak::new();
        entry.restarts = entry.restarts.saturating_add(1);
        entry.restarts
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut entries = self.actors.entries.lock();
        // The child of a restarted parent may have taken the path already.
        if entries.get(&self.path).is_some_and(|it| Arc::ptr_eq(&it.entrance, &self.entrance)) {
            entries.remove(&self.path);
        }
    }
}

impl Entry {
    fn status(&self, path: &str) -> ActorStatus {
        ActorStatus {
            name: self.name.clone(),
            path: path.to_owned(),
            role: self.role,
            depth: self.entrance.depth(),
            capacity: self.entrance.capacity(),
            handled: self.entrance.handled(),
            restarts: self.restarts,
        }
    }
}
