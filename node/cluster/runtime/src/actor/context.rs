//! What an actor sets up around itself: timers, subscriptions, tasks and children.

use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use tokio::sync::watch;

use super::life::Surroundings;
use super::timer::Timer;
use crate::restart::Exit;
use crate::supervisor::{Child, ChildSpec};

/// An actor's access to its own mailbox and its place in the supervision tree.
///
/// Everything started here ends when the actor stops or crashes, and a panic in any of it
/// crashes the actor. Each source has at most one message in the mailbox, so sources need no
/// room in the inbox and cannot flood it.
pub struct Context<M> {
    shared: Arc<Surroundings>,
    message: PhantomData<fn(M)>,
}

impl<M: Send + 'static> Context<M> {
    pub(super) fn new(shared: Arc<Surroundings>) -> Self {
        Self { shared, message: PhantomData }
    }

    /// Sends the actor a message, behind those that are waiting. Call it at most once per
    /// handled message; it bypasses the inbox's bound.
    pub fn notify(&self, message: M) {
        self.shared.post(Box::new(message));
    }

    /// Sends a message when the watched value changes. Changes coalesce until the message is
    /// handled, so the handler reads the current value itself. The subscription ends silently
    /// when the sender is dropped.
    pub fn watch<T: Send + Sync + 'static>(
        &self,
        mut receiver: watch::Receiver<T>,
        message: fn() -> M,
    ) {
        receiver.mark_unchanged();
        let shared = Arc::clone(&self.shared);
        self.spawn(async move {
            while receiver.changed().await.is_ok() {
                shared.deliver(Box::new(message())).await;
            }
        });
    }

    /// Sends a message at once, and then about `period` after each one was handled.
    pub fn every(&self, period: Duration, message: fn() -> M) {
        let shared = Arc::clone(&self.shared);
        self.spawn(async move {
            loop {
                shared.deliver_and_wait(Box::new(message())).await;
                rung_sched::sleep_until(rung_sched::tick_after(period)).await;
            }
        });
    }

    /// A timer that sends a message when it expires. It starts unset.
    pub fn timer(&self, message: fn() -> M) -> Timer {
        Timer::start(&self.shared, Arc::new(move || Box::new(message()) as Box<dyn Any + Send>))
    }

    /// Sends each item of a stream, one at a time.
    pub fn forward(&self, stream: impl Stream<Item = M> + Send + 'static) {
        let (shared, mut stream) = (Arc::clone(&self.shared), stream.boxed());
        self.spawn(async move {
            while let Some(message) = stream.next().await {
                shared.deliver(Box::new(message)).await;
            }
        });
    }

    /// Runs slow work beside the actor and sends its result as a message.
    pub fn pipe(&self, work: impl Future<Output = M> + Send + 'static) -> tokio::task::AbortHandle {
        let (shared, work) = (Arc::clone(&self.shared), work.boxed());
        self.spawn(async move {
            let message = work.await;
            shared.post(Box::new(message));
        })
    }

    /// Runs a task beside the actor. Dropping the handle does not abort it.
    pub fn spawn(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> tokio::task::AbortHandle {
        self.shared.spawn(task.boxed())
    }

    /// Starts a supervised child. If it exceeds its restart intensity, this actor crashes.
    ///
    /// A child starts only after an earlier child of the same name has stopped.
    pub fn child(&self, spec: ChildSpec) -> Child {
        let (shared, name) = (Arc::downgrade(&self.shared), spec.name().to_owned());
        self.shared.children().spawn(spec, move |exit| {
            let (Exit::Failed(reason), Some(shared)) = (exit, shared.upgrade()) else { return };
            shared.fail(format!("its child {name} kept crashing: {reason}"));
        })
    }

    /// Starts a supervised child, and sends a message when it has finished or has exceeded its
    /// restart intensity. No message is sent when the child is stopped through its handle.
    pub fn monitored_child(
        &self,
        spec: ChildSpec,
        exited: impl FnOnce(Exit) -> M + Send + 'static,
    ) -> Child {
        let shared = Arc::downgrade(&self.shared);
        self.shared.children().spawn(spec, move |exit| {
            if let Some(shared) = shared.upgrade() {
                shared.post(Box::new(exited(exit)));
            }
        })
    }

    /// Ends the actor normally after the current handler. The restart policy decides whether it
    /// starts again; see [`ChildSpec::transient`].
    pub fn finish(&self) {
        self.shared.finish();
    }

    /// Whether a stop has been requested.
    pub fn is_stopping(&self) -> bool {
        self.shared.shutdown().is_requested()
    }

    /// The stop signal, for handlers and tasks that wait long.
    pub fn shutdown(&self) -> Shutdown {
        self.shared.shutdown().clone()
    }
}

/// Signals that an actor or supervised task must stop.
#[derive(Clone, Debug)]
pub struct Shutdown {
    requested: watch::Receiver<bool>,
}

impl Shutdown {
    pub(crate) fn new(requested: watch::Receiver<bool>) -> Self {
        Self { requested }
    }

    /// Returns when the stop is requested. Cancel safe.
    pub async fn requested(&mut self) {
        // An error means that the supervisor is gone.
        let _ = self.requested.wait_for(|requested| *requested).await;
    }

    /// Whether the stop has been requested.
    pub fn is_requested(&self) -> bool {
        *self.requested.borrow() || self.requested.has_changed().is_err()
    }
}
