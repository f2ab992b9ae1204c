//! Applies the [`Trials`] of a watched rollout to requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use parking_lot::MutexGuard;
use rung_proto::trials::{Arm, Trials};

use crate::admit::wait::Admitted;
use crate::admit::{Forwarding, Record};
use crate::state::instance::{InFlight, Instance};
use crate::state::overload::Slot;
use crate::state::snapshot::App;

fn trials(app: &App) -> MutexGuard<'_, Trials> {
    app.lasting.trials.lock()
}

impl Forwarding<'_> {
    /// Decides by chance whether the old release gets a request that was meant for `new`. It
    /// prefers the same node, so that an unhealthy node affects both alike.
    pub(crate) fn compare(
        &mut self,
        app: &App,
        new: &Instance,
        record: &mut Record,
    ) -> Option<Admitted> {
        let (rollout, now_ms) = (app.releases.rollout.id, self.worker.shared.ms(self.started));
        record.compared =
            app.releases.is_incoming(new.id) && trials(app).splits(rollout, record.route, now_ms);
        if !record.compared || self.session.random.below(2) == 0 {
            return None;
        }
        let old = app.standby.iter().filter(|old| !old.avoided.load(Relaxed));
        let old =
            old.min_by_key(|old| (old.node != new.node, !old.is_near, old.in_flight.load(Relaxed)));
        let admitted = old.and_then(|old| match app.has_queue {
            true => Slot::take(old).map(Admitted::from),
            false => Some(Admitted { at: InFlight::new(Arc::clone(old), false), slot: None }),
        });
        record.compared = admitted.is_some();
        admitted
    }
}

/// Counts the result of a request that reached an instance, unless its hang was counted.
pub(crate) fn count(app: &App, record: &Record, has_failed: bool, now_ms: impl Fn() -> u64) {
    let Some(instance) = record.instance.as_ref().filter(|_| !record.has_hung) else { return };
    let is_new = !app.standby.is_empty() && app.releases.is_incoming(instance.id);
    let arm = match (is_new, record.compared) {
        (true, false) => Arm::New,
        (true, true) => Arm::ComparedNew,
        (false, true) => Arm::ComparedOld,
        (false, false) if has_failed => return trials(app).record_failure(record.route, now_ms()),
        (false, false) => return,
    };
    trials(app).record(record.route, arm, has_failed, now_ms());
}

/// Counts a request that hangs as a failure. Returns whether the access log should show it now,
/// because a rollout is waiting for it.
pub(crate) fn count_hang(app: &App, record: &mut Record, now_ms: impl Fn(Instant) -> u64) -> bool {
    count(app, record, true, || now_ms(Instant::now()));
    if !app.standby.is_empty() {
        trials(app).prolong(record.route);
    }
    !std::mem::replace(&mut record.has_hung, true) && !app.standby.is_empty()
}
