//! Lets a planned change commit although other proposals keep advancing the index.
//!
//! The lock only provides progress. `if_index` provides safety, so every wait for it may time out.

use std::sync::Arc;
use std::time::Duration;

use rung_proto::Code;
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::timeout;

use super::ProposeFailure;

const MAX_ATTEMPTS: u32 = 20;
const MAX_PLAN_WAIT: Duration = Duration::from_secs(8);
const MAX_PROPOSAL_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub(crate) struct Contention(Arc<RwLock<()>>);

impl Contention {
    /// Delays an unconditional proposal behind the changes that are being planned again.
    pub(super) async fn admit(&self) -> Option<RwLockReadGuard<'_, ()>> {
        timeout(MAX_PROPOSAL_WAIT, self.0.read()).await.ok()
    }

    /// Repeats `attempt`, which plans and proposes a change, while the index moves under it.
    /// Repeated attempts take turns. The first takes no lock, because it may download a bundle.
    pub(crate) async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, ProposeFailure>
    where
        F: Future<Output = Result<T, ProposeFailure>>,
    {
        let mut _turn = None;
        for number in 1..MAX_ATTEMPTS {
            match attempt().await {
                Err(ProposeFailure::Refused(failure)) if failure.code == Code::IndexChanged => {}
                outcome => return outcome,
            }
            if number == 1 {
                _turn = timeout(MAX_PLAN_WAIT, self.0.write()).await.ok();
            }
        }
        attempt().await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use rung_proto::Failure;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn all_concurrent_changes_commit_beside_a_stream_of_proposals() {
        let (contention, index) = (Contention::default(), &Cell::new(0));
        let attempt = move || async move {
            let planned = index.get();
            yield_now().await;
            // As in the log, a refused entry advances the index too.
            match index.replace(index.get() + 1) == planned {
                true => Ok(()),
                false => Err(ProposeFailure::Refused(Failure::new(Code::IndexChanged, "moved"))),
            }
        };
        let proposals = async {
            for _ in 0..200 {
                let _admitted = contention.admit().await;
                yield_now().await;
                index.set(index.get() + 1);
            }
        };
        let changes = join_all((0..16).map(|_| contention.retry(attempt)));
        let (outcomes, ()) = tokio::join!(changes, proposals);
        assert!(outcomes.iter().all(Result::is_ok));
    }
}
