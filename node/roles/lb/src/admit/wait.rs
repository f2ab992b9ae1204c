//! Selects an instance that has a free slot, and waits for one if there is none.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::{Duration, Instant};

use rung_proto::InstanceId;
use rung_proto::outcome::Outcome;

use super::probe;
use crate::client::Departure;
use crate::config::table::Policy;
use crate::forward::Tries;
use crate::protocol::error_page::ErrorPage;
use crate::protocol::sticky::visit_cookie;
use crate::request::recording::Recording;
use crate::request::{Forwarding, Record, Refusal};
use crate::state::instance::{InFlight, Instance};
use crate::state::overload::admission::Applicant;
use crate::state::overload::slots::{Eligible, Queued, Slot};
use crate::state::overload::window::RouteKey;
use crate::state::rate_limit::client_key;
use crate::state::snapshot::App;

/// How often a queued request checks its deadline, and selects an instance again.
const TICK: Duration = Duration::from_millis(250);
/// A client that half-closes does so right after its request. A later end of stream is a departure.
const HALF_CLOSE_WINDOW: Duration = Duration::from_secs(1);

const OVERLOADED: ErrorPage =
    ErrorPage::new(503, "The app is overloaded, and no instance became free in time")
        .retry_after(3);

/// An instance for one attempt. An app without a request queue has no slots.
pub(crate) struct Admitted {
    pub at: InFlight,
    pub slot: Option<Slot>,
}

enum Selection {
    Free(Admitted),
    Full(Eligible),
}

enum Wakeup {
    Granted(Slot),
    Evicted,
    Departed(Departure),
    Tick,
}

impl Forwarding<'_> {
    /// Returns `None` if the app has no instance that the request may try.
    pub(crate) async fn acquire(
        &mut self,
        app: &mut Arc<App>,
        tries: &Tries,
        bound: Option<InstanceId>,
        record: &mut Record,
    ) -> Result<Option<Admitted>, Refusal> {
        let Some(at) = self.choose(app, tries, bound) else { return Ok(None) };
        if !app.standby.is_empty()
            && tries.tried.is_empty()
            && let Some(old) = self.compare(app, &at.instance, record)
        {
            return Ok(Some(old));
        }
        match self.select(app, at, tries, bound, record.route) {
            Selection::Free(admitted) => Ok(Some(admitted)),
            Selection::Full(eligible) => {
                // The old release has no queue, so a request that waits is no fair sample.
                record.compared = false;
                Box::pin(self.queue(app, eligible, tries, bound, record)).await
            }
        }
    }

    fn applicant(&self, route: RouteKey) -> Applicant {
        Applicant {
            client: client_key(self.session.client),
            cookie: visit_cookie(self.request),
            route,
        }
    }

    /// Takes a slot of the chosen instance, or else of the least busy one.
    fn select(
        &self,
        app: &App,
        at: InFlight,
        tries: &Tries,
        bound: Option<InstanceId>,
        route: RouteKey,
    ) -> Selection {
        if !app.has_queue {
            return Selection::Free(Admitted { at, slot: None });
        }
        let (queue, chosen) = (&app.lasting.queue, &at.instance);
        let is_bound = bound == Some(chosen.id) || matches!(app.policy, Policy::ConsistentHash(_));
        let eligible = || Eligible {
            only: (is_bound || !chosen.is_serving()).then(|| Arc::clone(chosen)),
            tried: tries.tried.clone(),
            stays_near: chosen.is_near,
        };
        let other = |accepts: fn(&Instance) -> bool| {
            let (eligible, is_overloaded) = (eligible(), queue.is_overloaded());
            let others = app.ready.iter().filter(|it| eligible.includes(it, is_overloaded));
            let free = others.filter(|it| !it.slots.is_full() && accepts(it));
            free.min_by_key(|it| (it.slots.is_congested(), it.in_flight.load(Relaxed)))
                .and_then(Slot::take)
        };
        let prefers_idle = app.policy == Policy::PowerOfTwo
            && app.ready.len() > 1
            && probe::is_in_doubt(&self.worker.shared, app, &at, self.started);
        let idle = match prefers_idle {
            true if chosen.slots.is_congested() => other(|it| !it.slots.is_congested()),
            true => other(|it| it.in_flight.load(Relaxed) == 0),
            false => None,
        };
        let slot = idle.or_else(|| Slot::take(chosen)).or_else(|| other(|_| true));
        match slot.and_then(|slot| queue.admit(slot, || self.applicant(route))) {
            Some(slot) if Arc::ptr_eq(&slot.instance, chosen) => {
                Selection::Free(Admitted { at, slot: Some(slot) })
            }
            Some(slot) => Selection::Free(slot.into()),
            None => Selection::Full(eligible()),
        }
    }

    /// Waits for a slot, and records the outcome if the request gets none.
    async fn queue(
        &mut self,
        app: &mut Arc<App>,
        eligible: Eligible,
        tries: &Tries,
        bound: Option<InstanceId>,
        record: &mut Record,
    ) -> Result<Option<Admitted>, Refusal> {
        let since = Instant::now();
        let result = self.wait(app, eligible, tries, bound, record.route).await;
        // The instance's timeouts and latency start here.
        self.started = Instant::now();
        record.queued += self.started - since;
        if let Err(refusal) = &result {
            let (client, waited_ms) = (client_key(self.session.client), record.queued.as_millis());
            record.instance = None;
            if matches!(refusal, Refusal::Abort) {
                record.outcome = Some(Outcome::AbandonedInQueue);
                record.problem = "the client disconnected while the request was queued";
                app.lasting
                    .queue
                    .edit(|it, now_ms| it.left_queue(client, waited_ms as u64, now_ms));
            } else {
                record.outcome = Some(Outcome::Rejected);
                app.lasting.queue.edit(|it, now_ms| it.rejected(client, now_ms));
            }
        }
        result
    }

    async fn wait(
        &mut self,
        app: &mut Arc<App>,
        eligible: Eligible,
        tries: &Tries,
        bound: Option<InstanceId>,
        route: RouteKey,
    ) -> Result<Option<Admitted>, Refusal> {
        let (shared, since) = (&self.worker.shared, Instant::now());
        let (queue, timeouts) = (Arc::clone(&app.lasting.queue), &shared.config.timeouts);
        let places = (&shared.queued, app.tenant);
        let Some(mut queued) = queue.push(self.applicant(route), eligible, places) else {
            return Err(Refusal::Page(OVERLOADED));
        };
        // Once clients leave, or with a stale response at hand, a request is served soon or not at all.
        let has_stale = self.recorder.as_ref().is_some_and(Recording::has_stale);
        let max_wait = app.idle_timeout.unwrap_or(timeouts.first_byte);
        let timeout = || match has_stale || queue.is_overloaded() {
            true => timeouts.overloaded_queue.min(max_wait),
            false => max_wait,
        };
        for instance in &app.ready {
            queue.dispatch(instance);
            if instance.slots.is_full() {
                probe::start(shared, app, instance);
            }
        }
        let (mut tick, mut has_half_closed) = (since + TICK, false);
        loop {
            let wakeup = self.next_wakeup(&mut queued, tick, has_half_closed).await;
            let waited = since.elapsed();
            match wakeup {
                Wakeup::Departed(Departure::EndOfStream) if waited < HALF_CLOSE_WINDOW => {
                    has_half_closed = true;
                }
                Wakeup::Departed(_) => return Err(Refusal::Abort),
                _ if has_half_closed && queue.is_overloaded() => return Err(Refusal::Abort),
                Wakeup::Granted(slot) => return Ok(Some(slot.into())),
                Wakeup::Evicted => return Err(Refusal::Page(OVERLOADED)),
                Wakeup::Tick if waited >= timeout() => return Err(Refusal::Page(OVERLOADED)),
                Wakeup::Tick => {
                    tick = Instant::now() + TICK;
                    // An instance can become eligible without freeing a slot.
                    let Ok(current) = self.route() else { return Ok(None) };
                    *app = current;
                    let Some(at) = self.choose(app, tries, bound) else { return Ok(None) };
                    if let Selection::Free(admitted) = self.select(app, at, tries, bound, route) {
                        return Ok(Some(admitted));
                    }
                }
            }
        }
    }

    async fn next_wakeup(&mut self, queued: &mut Queued, tick: Instant, is_closed: bool) -> Wakeup {
        poll_fn(|cx| {
            if !is_closed && let Poll::Ready(departure) = self.client.poll_departure(cx) {
                return Poll::Ready(Wakeup::Departed(departure));
            }
            if let Poll::Ready(granted) = Pin::new(&mut queued.granted).poll(cx) {
                return Poll::Ready(granted.map_or(Wakeup::Evicted, Wakeup::Granted));
            }
            self.session.deadline.poll_at(cx, tick).map(|()| Wakeup::Tick)
        })
        .await
    }
}

impl From<Slot> for Admitted {
    fn from(slot: Slot) -> Self {
        Self { at: InFlight::new(Arc::clone(&slot.instance), false), slot: Some(slot) }
    }
}
