//! A runtime for work that alternates between file operations and waiting.
//!
//! Managing a server is such work, and can be canceled at every `await`. With `spawn_blocking` a
//! canceled file operation would continue, and race with the next one. On a thread of its own the
//! operations stay synchronous, and block neither the core runtime nor another database.

use std::io;

use rung_proto::{Code, Failure};
use tokio::runtime::{Builder, Handle, Runtime};

/// A runtime with one thread. Dropping it aborts its tasks without waiting for them.
pub struct Thread {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Thread {
    pub fn start() -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        let runtime =
            builder.worker_threads(1).thread_name("rung-postgres").enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs a request, such as a backup, on a new [`Thread`]. Dropping the future cancels it.
pub async fn on_own_thread<T: Send + 'static>(
    request: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let thread = Thread::start().map_err(|error| {
        Failure::new(Code::Internal, "a thread cannot be started").because(error)
    })?;
    let task = {
        let _entered = thread.handle.enter();
        rung_runtime::spawn(request)
    };
    task.await.map_err(|error| Failure::new(Code::Internal, "the request failed").because(error))?
}
