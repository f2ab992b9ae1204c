//! The [`Actor`] trait: state, a typed message, and a handler.

mod context;
mod life;
mod timer;

use std::time::Duration;

pub use context::{Context, Shutdown};
pub(crate) use life::{Mail, Runner, Start, Surroundings, Whereabouts, starter};
pub use timer::Timer;

/// The result of a handler or a supervised task. An error crashes the actor, as a panic does.
pub type TaskResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// State that one ractor actor owns, and that only its messages change.
///
/// An actor is created by the closure in [`ChildSpec::actor`](crate::ChildSpec::actor), once for
/// each start. It handles one message at a time. Messages come from its [`Inbox`](crate::Inbox)
/// and from the timers, subscriptions and tasks that it sets up through its [`Context`].
///
/// ```text
/// struct Counter { count: u64 }
/// enum CounterMessage { Tick, Get(Reply<u64>) }
///
/// impl Actor for Counter {
///     type Message = CounterMessage;
///
///     async fn handle(&mut self, message: CounterMessage, _: &Context<CounterMessage>) -> TaskResult {
///         match message {
///             CounterMessage::Tick => self.count += 1,
///             CounterMessage::Get(reply) => reply.send(self.count),
///         }
///         Ok(())
///     }
/// }
///
/// let counter = ChildSpec::actor_with_inbox("counter", &inbox, |cx| {
///     cx.every(Duration::from_secs(1), || CounterMessage::Tick);
///     Counter { count: 0 }
/// });
/// ```
pub trait Actor: Send + 'static {
    type Message: Send + 'static;

    /// Whether a stop cancels the running handler at its next `await`. By default the handler
    /// finishes first.
    const INTERRUPTIBLE: bool = false;

    /// How long [`Actor::stopping`] may take after a crash. In a requested stop, the caller's
    /// timeout applies instead.
    const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

    /// Runs before the first message.
    fn started(&mut self, _cx: &Context<Self::Message>) -> impl Future<Output = TaskResult> + Send {
        std::future::ready(Ok(()))
    }

    /// Handles one message.
    fn handle(
        &mut self,
        message: Self::Message,
        cx: &Context<Self::Message>,
    ) -> impl Future<Output = TaskResult> + Send;

    /// Takes each message that was still in the inbox when a stop was requested.
    fn reject(&mut self, _message: Self::Message) {}

    /// Releases resources after the last message, while tasks and children still run.
    ///
    /// It also runs after a crash, when a handler may have been interrupted halfway;
    /// [`Context::is_stopping`] is false then. The next start waits for it. It does not run for
    /// an actor that is killed because it exceeded its stop timeout, so `Drop` must release
    /// whatever must never leak.
    fn stopping(&mut self, _cx: &Context<Self::Message>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

#[cfg(test)]
mod tests;
