//! One-for-one supervision: a child that crashes is restarted, and its siblings are not affected.

mod children;
mod spec;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ractor::{ActorCell, ActorRef, ActorRuntime};
use tokio::sync::watch;

use crate::actor::Whereabouts;
use crate::actors::Actors;
use crate::restart::Exit;
use children::{Command, NewChild, Place, SupervisorActor};

pub use spec::ChildSpec;

/// The stop timeout of a child whose handle is dropped.
const DROP_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts children and restarts them. Clones are the same supervisor.
///
/// A node has one root supervisor. Actors start children of their own through
/// [`Context::child`](crate::Context::child), which forms the tree.
#[derive(Clone)]
pub struct Supervisor {
    actor: ActorRef<Command>,
}

impl Supervisor {
    /// The root of a tree, on the current runtime. It runs until [`Supervisor::stop`].
    pub fn root(actors: Arc<Actors>) -> Self {
        let place = Place { actors, parent: None, role: None };
        // ractor's names are global to the process, and a test may run several nodes in one.
        let spawned = ActorRuntime::spawn_instant(None, SupervisorActor, place);
        Self { actor: spawned.expect("only a duplicate name fails").0 }
    }

    pub(crate) fn below(parent: ActorCell, at: &Whereabouts) -> Self {
        let (actors, role) = (Arc::clone(&at.actors), at.role);
        let place = Place { actors, parent: Some(Arc::clone(&at.path)), role };
        let spawned = ActorRuntime::spawn_linked_instant(None, SupervisorActor, place, parent);
        Self { actor: spawned.expect("only a duplicate name fails").0 }
    }

    /// Starts a child, after any earlier child of the same name has stopped. Its inbox accepts
    /// messages at once.
    ///
    /// `exited` is called when the child has finished or has exceeded its restart intensity. It
    /// must not block.
    pub fn spawn(&self, spec: ChildSpec, exited: impl FnOnce(Exit) + Send + 'static) -> Child {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let (alive, gone) = watch::channel(());
        let child = NewChild::new(id, spec, Box::new(exited), alive);
        // A stopped supervisor drops the child, which its handle then reports as finished.
        let _ = self.actor.send_message(Command::Add(Box::new(child)));
        Child { supervisor: Some(self.actor.clone()), id, gone }
    }

    /// Stops all children, the youngest first, and then the supervisor. Children that are still
    /// running after `timeout` are killed.
    pub async fn stop(&self, timeout: Duration) {
        if self.actor.send_message(Command::StopAll(timeout)).is_ok() {
            let _ = self.actor.wait(None).await;
        }
    }
}

/// The handle of a supervised child. Dropping it stops the child in the background.
#[derive(Debug)]
#[must_use = "dropping the handle stops the child; call `keep` to leave it running"]
pub struct Child {
    supervisor: Option<ActorRef<Command>>,
    id: u64,
    gone: watch::Receiver<()>,
}

impl Child {
    /// Stops the child and waits for it. It is killed after `timeout`.
    pub async fn stop(mut self, timeout: Duration) {
        self.request_stop(timeout);
        self.finished().await;
    }

    /// Leaves the child running for as long as its supervisor does.
    pub fn keep(mut self) {
        self.supervisor = None;
    }

    /// Whether the child has ended and will not be restarted.
    pub fn is_finished(&self) -> bool {
        self.gone.has_changed().is_err()
    }

    /// Waits until [`Child::is_finished`]. Cancel safe.
    pub async fn finished(&mut self) {
        // Nothing is ever sent; the channel closes.
        let _ = self.gone.changed().await;
    }

    fn request_stop(&mut self, timeout: Duration) {
        if let Some(supervisor) = self.supervisor.take() {
            // A stopped supervisor has no children left.
            let _ = supervisor.send_message(Command::Stop(self.id, timeout));
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.request_stop(DROP_TIMEOUT);
    }
}

#[cfg(test)]
mod tests;
