//! Work that must not be interrupted, and work that must not run on the core runtime.

use std::io;
use std::path::{Path, PathBuf};

use rung_proto::{Code, Failure};
use rung_runtime::Task;
use tokio::sync::oneshot;

/// Runs an actor's operations that are not cancel safe, such as opening a Raft group.
///
/// A crash cancels the actor's handler at any `await`. The operation continues in its own task,
/// and the actor's `stopping` calls [`Uninterrupted::finish`] before it releases anything.
#[derive(Default)]
pub struct Uninterrupted(Option<Task<()>>);

/// An operation panicked. The panic hook has logged it.
#[derive(Debug, thiserror::Error)]
#[error("one of its operations panicked")]
pub struct Panicked;

impl Uninterrupted {
    /// Runs an operation to completion, even if the returned future is dropped.
    ///
    /// # Errors
    /// When the operation panics.
    pub async fn run<T: Send + 'static>(
        &mut self,
        operation: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Panicked> {
        self.finish().await;
        let (sender, result) = oneshot::channel();
        self.0 = Some(rung_runtime::spawn(async move { drop(sender.send(operation.await)) }));
        result.await.map_err(|_| Panicked)
    }

    /// Waits for the latest operation. Cancel safe.
    pub async fn finish(&mut self) {
        if let Some(task) = &mut self.0 {
            let _ = task.await;
            self.0 = None;
        }
    }
}

/// Runs file operations on a blocking thread.
///
/// # Errors
/// Those of `work`, or when it panics.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| {
        Err(Failure::new(Code::Internal, "a file operation was interrupted").because(error))
    })
}

/// A temporary directory that is created and deleted on a blocking thread.
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    pub async fn new_in(parent: PathBuf) -> io::Result<Self> {
        let created = tokio::task::spawn_blocking(|| tempfile::tempdir_in(parent)).await??;
        Ok(Self(created.keep()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        tokio::task::spawn_blocking(|| std::fs::remove_dir_all(path));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_operation_completes_after_its_caller_was_canceled() {
        let (mut work, (done, mut is_done)) = (Uninterrupted::default(), oneshot::channel());
        let operation = async move {
            tokio::task::yield_now().await;
            done.send(()).unwrap();
        };
        assert!(work.run(operation).now_or_never().is_none());
        work.finish().await;
        assert_eq!(is_done.try_recv(), Ok(()));
    }
}
