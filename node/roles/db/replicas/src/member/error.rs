//! Why a replica could not be brought into its wanted state. The next reconcile pass retries.

use std::io;

use rung_consensus::OpenError;
use rung_postgres::{Problem, RequestError};
use rung_storage::Panicked;
use rung_storage::supervisor::replica::StepError;

#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error("its Raft group cannot be opened, read or removed: {0}")]
    Group(#[from] OpenError),
    #[error("its Raft log has an entry that cannot be decoded: {0}")]
    DamagedLog(io::Error),
    #[error("its thread cannot be started: {0}")]
    Thread(io::Error),
    #[error("its files cannot be used: {0}")]
    Files(#[from] Problem),
    #[error("its files cannot be deleted: {0}")]
    Delete(io::Error),
    #[error("it cannot be sealed for the new generation: {0}")]
    Seal(RequestError),
    #[error("it was chosen for a new generation that it has not accepted; run the recovery again")]
    NotAccepted,
    /// Crashes the actor, whose restart reopens the group.
    #[error("its Raft group has stopped: {0}")]
    GroupStopped(String),
    /// Crashes the actor.
    #[error(transparent)]
    Panicked(#[from] Panicked),
}

impl From<ReplicaError> for StepError {
    fn from(error: ReplicaError) -> Self {
        match error {
            ReplicaError::Panicked(_) => Self::Crash(error.into()),
            _ => Self::Retry(error.into()),
        }
    }
}

/// Runs file operations on a blocking thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReplicaError> + Send + 'static,
) -> Result<T, ReplicaError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| Panicked)?
}
