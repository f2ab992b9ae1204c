//! Splits requests between the two releases of a watched rollout.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::admit::wait::Admitted;
use crate::request::{Forwarding, Record};
use crate::state::instance::{InFlight, Instance};
use crate::state::overload::Slot;
use crate::state::snapshot::App;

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
        record.compared = app.releases.is_incoming(new.id)
            && app.lasting.trials.lock().splits(rollout, record.route, now_ms);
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
