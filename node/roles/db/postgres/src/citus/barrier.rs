//! Waits until a majority of the replicas has a primary's WAL.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::Problem;
use crate::server::home::Home;
use crate::server::sql::Admin;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Commits an empty transaction synchronously. Concurrent callers share one commit.
#[derive(Default)]
pub struct QuorumBarrier {
    /// The session of the last successful commit, and a time before that commit began.
    last: Mutex<Option<(Admin, Instant)>>,
}

impl QuorumBarrier {
    /// Returns when a majority has all WAL that the server in `home` wrote before this call.
    /// A failure is not retried, because a restarted server may have lost that WAL.
    pub(super) async fn wait(&self, home: &Home) -> Result<(), Problem> {
        let called = Instant::now();
        let commit = async {
            let mut last = self.last.lock().await;
            if last.as_ref().is_some_and(|(_, began)| *began > called) {
                return Ok(());
            }
            let open = last.take().filter(|(admin, _)| !admin.is_closed());
            let admin = match open {
                Some((admin, _)) => admin,
                None => Admin::connect(home).await?,
            };
            let began = Instant::now();
            // If a shutdown interrupts the wait, the session ends without ReadyForQuery.
            admin.commit_marker("endpoint").await?;
            *last = Some((admin, began));
            Ok::<_, Problem>(())
        };
        let committed = timeout(TIMEOUT, Box::pin(commit)).await;
        committed.map_err(|_| Problem::Timeout("no majority of the replicas has its WAL".into()))?
    }
}
