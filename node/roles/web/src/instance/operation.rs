//! Slow work beside an instance's actor.

use std::sync::atomic::{AtomicU64, Ordering};

use rung_runtime::Context;
use tokio::task::AbortHandle;

use super::{InstanceMessage, Outcome};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OperationId(u64);

/// A task that reports an [`Outcome`]. Dropping it cancels the task. Its outcome may be in the
/// mailbox already, so the actor accepts only outcomes of operations that it still holds.
pub(super) struct Operation {
    pub id: OperationId,
    task: AbortHandle,
}

impl Operation {
    pub fn start(
        cx: &Context<InstanceMessage>,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = OperationId(NEXT_ID.fetch_add(1, Ordering::Relaxed));
        Self { id, task: cx.pipe(async move { InstanceMessage::Completed(id, work.await) }) }
    }

    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.task.abort();
    }
}
