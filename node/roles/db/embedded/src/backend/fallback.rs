//! Decides when reads at `prefer-current` stop waiting for a primary.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rung_db_wire::Cancellation;
use rung_shard::Cancel;
use rung_sql::Context;

use super::{Backend, Bounds, Level, Operation, internal_call};

/// How long a read waits for a primary. A failover takes less.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_PAUSE: Duration = Duration::from_millis(50);
/// Probing stops when no read has fallen back for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// While this node reaches no primary of a shard: when a read last fell back.
#[derive(Debug, Default)]
pub struct Outage(Mutex<Option<Instant>>);

impl Outage {
    /// Whether a read falls back without waiting.
    pub(super) fn applies(&self) -> bool {
        self.0.lock().as_mut().map(|at| *at = Instant::now()).is_some()
    }
}

/// Ends the outage however the probing task ends.
struct Probing(Arc<Outage>);

impl Drop for Probing {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

impl Backend {
    /// Waits for a primary, for a read that `began` earlier. Without one, an outage begins, which
    /// lasts until a background probe succeeds.
    pub(super) fn begins_outage(
        &self,
        context: &Context,
        began: Instant,
    ) -> BoxFuture<'static, bool> {
        let (mut backend, outage, context) = (self.sibling(), self.outage(), context.clone());
        async move {
            let is_overdue = || began.elapsed() >= PRIMARY_TIMEOUT + rung_sched::allowance();
            if backend.probe_until(&context, || is_overdue() || outage.applies()).await {
                return false;
            }
            if outage.0.lock().replace(Instant::now()).is_none() {
                let database = &context.database;
                tracing::warn!(%database, "no primary responds, so reads may be stale");
                let probing = Probing(outage);
                tokio::spawn(async move {
                    let is_idle =
                        || probing.0.0.lock().is_none_or(|at| at.elapsed() > IDLE_TIMEOUT);
                    backend.probe_until(&context, is_idle).await;
                    drop(probing);
                });
            }
            true
        }
        .boxed()
    }

    /// Returns whether a primary served a current read before `stops` held.
    async fn probe_until(&mut self, context: &Context, stops: impl Fn() -> bool) -> bool {
        let Ok(call) = internal_call("SELECT 1", context) else { return true };
        let (probe, cancellation) =
            (Operation::Read { call, level: Level::CURRENT }, Cancellation::default());
        loop {
            let deadline = Instant::now() + PROBE_TIMEOUT + rung_sched::allowance();
            let bounds =
                Bounds { deadline, cancel: Cancel::new(), canceled: cancellation.listen() };
            let probed = self.at_primary(probe.clone(), &bounds);
            match tokio::time::timeout_at(deadline.into(), probed).await {
                Ok(Ok(_)) => return true,
                _ if stops() => return false,
                // An interrupted link cannot be used again.
                _ => *self = self.sibling(),
            }
            tokio::time::sleep(PROBE_PAUSE).await;
        }
    }
}
