//! One life of an [`Actor`] as a ractor actor.
//!
//! The actor's type is erased here, so ractor's event loop is compiled once rather than once for
//! every kind of actor.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use ractor::{ActorProcessingErr, ActorRef, SupervisionEvent};
use rung_proto::Role;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tracing::Instrument;

use super::context::{Context, Shutdown};
use super::{Actor, TaskResult};
use crate::actors::Actors;
use crate::inbox::{Entrance, Slot};
use crate::panics::panic_text;
use crate::supervisor::Supervisor;
use crate::task::TaskSet;

/// How long an actor's children may take to stop. In a requested stop, the caller's timeout
/// usually ends the wait sooner.
const CHILDREN_STOP_TIMEOUT: Duration = Duration::from_secs(120);

type AnyMessage = Box<dyn Any + Send>;
type LazyMessage = Box<dyn FnOnce() -> Option<AnyMessage> + Send>;

/// What a ractor mailbox carries.
pub(crate) enum Mail {
    /// From the inbox. The slot is freed when handling begins.
    Sent(AnyMessage, Slot),
    /// From one of the actor's own sources, which may wait until it has been handled.
    Event(LazyMessage, Option<oneshot::Sender<()>>),
    /// Wakes an idle actor so that it notices its fault.
    Fault,
    /// Follows the last message of a stopping actor.
    Stop,
}

/// Why a life must end at once.
#[derive(Clone, Debug)]
enum Fault {
    Failed(String),
    /// `ctl chaos crash`.
    Injected,
}

/// Where a life runs in the tree; supplied by its supervisor.
pub(crate) struct Whereabouts {
    pub(crate) actors: Arc<Actors>,
    pub(crate) path: Arc<str>,
    pub(crate) role: Option<Role>,
    pub(crate) entrance: Arc<Entrance>,
    pub(crate) shutdown: Shutdown,
}

/// The part of a life that its tasks share.
pub(crate) struct Surroundings {
    myself: ActorRef<Mail>,
    at: Whereabouts,
    span: tracing::Span,
    tasks: TaskSet,
    children: OnceLock<Supervisor>,
    fault: watch::Sender<Option<Fault>>,
}

impl Surroundings {
    pub(super) fn shutdown(&self) -> &Shutdown {
        &self.at.shutdown
    }

    pub(super) fn post(&self, message: AnyMessage) {
        // A life that has ended takes no messages.
        let _ = self.myself.send_message(Mail::Event(Box::new(|| Some(message)), None));
    }

    /// Returns when the actor begins to handle the message.
    pub(super) async fn deliver(&self, message: AnyMessage) {
        self.deliver_if(Box::new(|| Some(message))).await;
    }

    /// Like [`Surroundings::deliver`], for a message that is made when its turn has come.
    pub(super) async fn deliver_if(&self, message: LazyMessage) {
        let (begun, wait) = oneshot::channel();
        let message = move || {
            let message = message();
            let _ = begun.send(());
            message
        };
        self.send_and_wait(Mail::Event(Box::new(message), None), wait).await;
    }

    /// Returns when the actor has handled the message.
    pub(super) async fn deliver_and_wait(&self, message: AnyMessage) {
        let (handled, wait) = oneshot::channel();
        self.send_and_wait(Mail::Event(Box::new(|| Some(message)), Some(handled)), wait).await;
    }

    /// Never returns once the actor takes no more messages, so that no source spins.
    async fn send_and_wait(&self, mail: Mail, wait: oneshot::Receiver<()>) {
        drop(self.myself.send_message(mail));
        if wait.await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn spawn(self: &Arc<Self>, task: BoxFuture<'static, ()>) -> AbortHandle {
        let shared = Arc::downgrade(self);
        let task = async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await
                && let Some(shared) = shared.upgrade()
            {
                shared.fail(format!("one of its tasks panicked: {}", panic_text(panic.as_ref())));
            }
        };
        self.tasks.spawn(task.instrument(self.span.clone()))
    }

    pub(super) fn children(&self) -> &Supervisor {
        self.children.get_or_init(|| Supervisor::below(self.myself.get_cell(), &self.at))
    }

    pub(super) fn finish(&self) {
        self.myself.stop(None);
    }

    pub(super) fn fail(&self, reason: String) {
        self.raise(Fault::Failed(reason));
    }

    pub(crate) fn inject_panic(&self) {
        self.raise(Fault::Injected);
    }

    fn raise(&self, fault: Fault) {
        self.fault.send_if_modified(|first| first.is_none() && first.replace(fault).is_none());
        let _ = self.myself.send_message(Mail::Fault);
    }

    async fn faulted(&self) -> TaskResult {
        let mut faults = self.fault.subscribe();
        let fault = faults.wait_for(Option::is_some).await?.clone();
        match fault {
            Some(Fault::Failed(reason)) => Err(reason.into()),
            Some(Fault::Injected) | None => panic!("{} was crashed on purpose", self.at.path),
        }
    }
}

/// An [`Actor`] and its context, without their types.
pub(crate) trait Behavior: Send {
    fn started(&mut self) -> BoxFuture<'_, TaskResult>;
    fn handle(&mut self, message: AnyMessage) -> BoxFuture<'_, TaskResult>;
    fn reject(&mut self, message: AnyMessage);
    fn stopping(&mut self) -> BoxFuture<'_, ()>;
    fn is_interruptible(&self) -> bool;
    fn cleanup_timeout(&self) -> Duration;
}

struct Typed<A: Actor> {
    actor: A,
    cx: Context<A::Message>,
}

fn downcast<M: 'static>(message: AnyMessage) -> M {
    *message.downcast().expect("inboxes and contexts are typed by the actor's message")
}

impl<A: Actor> Behavior for Typed<A> {
    fn started(&mut self) -> BoxFuture<'_, TaskResult> {
        Box::pin(self.actor.started(&self.cx))
    }

    fn handle(&mut self, message: AnyMessage) -> BoxFuture<'_, TaskResult> {
        Box::pin(self.actor.handle(downcast(message), &self.cx))
    }

    fn reject(&mut self, message: AnyMessage) {
        self.actor.reject(downcast(message));
    }

    fn stopping(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.actor.stopping(&self.cx))
    }

    fn is_interruptible(&self) -> bool {
        A::INTERRUPTIBLE
    }

    fn cleanup_timeout(&self) -> Duration {
        A::CLEANUP_TIMEOUT
    }
}

/// Creates the actor for each life.
pub(crate) type Start = Arc<dyn Fn(Arc<Surroundings>) -> Box<dyn Behavior> + Send + Sync>;

pub(crate) fn starter<A: Actor>(
    create: impl Fn(&Context<A::Message>) -> A + Send + Sync + 'static,
) -> Start {
    Arc::new(move |shared| {
        let cx = Context::new(shared);
        Box::new(Typed { actor: create(&cx), cx })
    })
}

/// The ractor actor that runs a life.
pub(crate) struct Runner {
    pub(crate) start: Start,
}

pub(crate) struct Life {
    shared: Arc<Surroundings>,
    /// `None` before the start and after the cleanup.
    behavior: Option<Box<dyn Behavior>>,
}

enum Step {
    Start(Start),
    Handle(AnyMessage),
    Fault,
}

impl Life {
    /// Runs a step. If it fails or panics, cleans up before the supervisor is notified.
    async fn run(&mut self, step: Step) -> TaskResult {
        let span = self.shared.span.clone();
        let step = AssertUnwindSafe(self.step(step)).catch_unwind().instrument(span);
        let result = step.await.unwrap_or_else(|panic| {
            Err(format!("it panicked: {}", panic_text(panic.as_ref())).into())
        });
        if result.is_err() {
            let timeout = self.behavior.as_ref().map(|behavior| behavior.cleanup_timeout());
            self.clean_up(timeout).await;
        }
        result
    }

    async fn step(&mut self, step: Step) -> TaskResult {
        let shared = &self.shared;
        if let Step::Start(start) = &step {
            self.behavior = Some(start(Arc::clone(shared)));
        }
        let Some(behavior) = &mut self.behavior else { return Ok(()) };
        let interruptible = behavior.is_interruptible();
        let handler = match step {
            Step::Start(_) => behavior.started(),
            Step::Handle(message) => behavior.handle(message),
            Step::Fault => return shared.faulted().await,
        };
        tokio::select! {
            biased;
            result = handler => result,
            result = shared.faulted() => result,
            () = async { shared.shutdown().clone().requested().await }, if interruptible => Ok(()),
        }
    }

    async fn clean_up(&mut self, timeout: Option<Duration>) {
        self.shared.at.entrance.detach(self.shared.myself.get_id());
        if let Some(behavior) = &mut self.behavior {
            let stopping = AssertUnwindSafe(async { behavior.stopping().await }).catch_unwind();
            let stopping = stopping.instrument(self.shared.span.clone());
            if tokio::time::timeout(timeout.unwrap_or(Duration::MAX), stopping).await.is_err() {
                tracing::warn!(actor = %self.shared.at.path, "the cleanup after a crash timed out");
            }
        }
        if let Some(children) = self.shared.children.get() {
            children.stop(CHILDREN_STOP_TIMEOUT).await;
        }
        self.shared.tasks.shut_down().await;
        self.behavior = None;
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        // Tasks hold the surroundings, so they outlive a killed actor unless aborted here.
        self.shared.tasks.close();
    }
}

impl ractor::Actor for Runner {
    type Msg = Mail;
    type State = Life;
    type Arguments = Whereabouts;

    async fn pre_start(
        &self,
        myself: ActorRef<Mail>,
        at: Whereabouts,
    ) -> Result<Life, ActorProcessingErr> {
        let span = tracing::info_span!(parent: None, "actor", actor = %at.path);
        let (tasks, fault) = (TaskSet::new(), watch::Sender::new(None));
        let shared =
            Arc::new(Surroundings { myself, at, span, tasks, children: OnceLock::new(), fault });
        shared.at.actors.running(&shared.at.path, &shared);
        Ok(Life { shared, behavior: None })
    }

    async fn post_start(&self, _: ActorRef<Mail>, life: &mut Life) -> TaskResult {
        life.run(Step::Start(Arc::clone(&self.start))).await
    }

    async fn handle(&self, myself: ActorRef<Mail>, mail: Mail, life: &mut Life) -> TaskResult {
        let stopping = life.shared.shutdown().is_requested();
        match mail {
            Mail::Stop => myself.stop(None),
            Mail::Sent(message, slot) if stopping => {
                drop(slot);
                if let Some(behavior) = &mut life.behavior {
                    behavior.reject(message);
                }
            }
            Mail::Event(..) | Mail::Fault if stopping => {}
            Mail::Fault => life.run(Step::Fault).await?,
            Mail::Sent(message, slot) => {
                drop(slot);
                life.shared.at.entrance.count_handled();
                life.run(Step::Handle(message)).await?;
            }
            Mail::Event(message, handled) => {
                if let Some(message) = message() {
                    life.shared.at.entrance.count_handled();
                    life.run(Step::Handle(message)).await?;
                }
                if let Some(handled) = handled {
                    let _ = handled.send(());
                }
            }
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Mail>, life: &mut Life) -> TaskResult {
        life.clean_up(None).await;
        Ok(())
    }

    /// The only linked actor is the supervisor of this actor's children.
    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Mail>,
        event: SupervisionEvent,
        life: &mut Life,
    ) -> TaskResult {
        if let SupervisionEvent::ActorFailed(_, error) = event {
            life.shared.fail(format!("the supervisor of its children failed: {error}"));
        }
        Ok(())
    }
}
