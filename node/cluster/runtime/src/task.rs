//! Tasks that have an owner: they are aborted when their handle is dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinError, JoinHandle, JoinSet};
use tracing::Instrument;

/// Starts a task in the current span. Actors use [`Context::spawn`](crate::Context::spawn).
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> Task<T> {
    // Boxed, so that tokio's task machinery is compiled once for each result type.
    Task(tokio::spawn(task.in_current_span().boxed()))
}

/// A running task, aborted when dropped. Awaiting it returns its result, or its panic as an error.
#[derive(Debug)]
#[must_use = "dropping a task aborts it"]
pub struct Task<T>(JoinHandle<T>);

impl<T> Task<T> {
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Short tasks whose results are not needed, such as one for each request or stream.
///
/// Clones are the same set, and dropping the last clone aborts the tasks. A panic ends only its
/// own task. The set has no bound of its own: its user limits what it admits.
#[derive(Clone, Default)]
pub struct TaskSet {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    tasks: JoinSet<()>,
    closed: bool,
}

impl TaskSet {
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts a task on the current runtime. After [`TaskSet::close`] it is aborted at once.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.spawn_boxed(task.boxed(), &Handle::current())
    }

    /// Starts a task on another runtime.
    pub fn spawn_on(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
        runtime: &Handle,
    ) -> AbortHandle {
        self.spawn_boxed(task.boxed(), runtime)
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>, runtime: &Handle) -> AbortHandle {
        let mut state = self.state.lock();
        // The panic hook has logged and counted any panic.
        while state.tasks.try_join_next().is_some() {}
        if state.closed {
            drop(state);
            drop(task);
            return runtime.spawn(std::future::ready(())).abort_handle();
        }
        state.tasks.spawn_on(task, runtime)
    }

    /// Aborts all tasks and admits no more.
    pub fn close(&self) {
        drop(self.take());
    }

    /// Like [`TaskSet::close`], and waits until the tasks have been dropped.
    pub async fn shut_down(&self) {
        self.take().shutdown().await;
    }

    fn take(&self) -> JoinSet<()> {
        let mut state = self.state.lock();
        state.closed = true;
        std::mem::take(&mut state.tasks)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    /// A task that never ends, and a receiver that fails when the task is dropped.
    fn endless() -> (impl Future<Output = ()> + Send, oneshot::Receiver<()>) {
        let (held, dropped) = oneshot::channel();
        (std::future::pending::<()>().map(move |()| drop(held)), dropped)
    }

    #[tokio::test]
    async fn tasks_end_with_their_owner() {
        let (task, dropped) = endless();
        drop(spawn(task));
        dropped.await.unwrap_err();

        let (set, (task, dropped)) = (TaskSet::new(), endless());
        set.spawn(task);
        drop(set);
        dropped.await.unwrap_err();

        let (set, (task, dropped)) = (TaskSet::new(), endless());
        set.shut_down().await;
        set.spawn(task);
        dropped.await.unwrap_err();
    }
}
