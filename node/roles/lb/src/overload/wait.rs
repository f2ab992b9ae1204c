//! Selects an instance that has a free slot, and waits for one if there is none.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::{Duration, Instant};

use rung_proto::InstanceId;

use super::probe;
use super::slots::{Eligible, Queued, Slot};
use crate::client::Departure;
use crate::error_page::ErrorPage;
use crate::forwarding::{Forwarding, Record, Refusal, Tries};
use crate::instance::InFlight;
use crate::rate_limit::client_key;
use crate::recording::Recording;
use crate::route::App;
use crate::table::Policy;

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
    NoInstance,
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
        let admitted = match self.select(app, tries, bound) {
            Selection::Free(admitted) => Some(admitted),
            Selection::NoInstance => None,
            Selection::Full(eligible) => {
                Box::pin(self.queue(app, eligible, tries, bound, record)).await?
            }
        };
        if app.standby.is_empty() || !tries.tried.is_empty() {
            return Ok(admitted);
        }
        Ok(admitted.map(|admitted| self.compare(app, admitted, record)))
    }

    /// After an error of a new release, decides by chance whether the old one gets a request
    /// instead. It prefers the same node, so that an unhealthy node affects both alike.
    fn compare(&mut self, app: &App, new: Admitted, record: &mut Record) -> Admitted {
        let (left, node) = (&app.lasting.requests_to_compare, new.at.instance.node);
        record.compared = app.releases.is_incoming(new.at.instance.id)
            && left.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        if !record.compared || self.session.random.below(2) == 0 {
            return new;
        }
        let old = app.standby.iter().filter(|old| !old.avoided.load(Relaxed));
        let old =
            old.min_by_key(|old| (old.node != node, !old.is_near, old.in_flight.load(Relaxed)));
        let admitted = old.and_then(|old| match app.has_queue {
            true => Slot::take(old).map(Admitted::from),
            false => Some(Admitted { at: InFlight::new(Arc::clone(old), false), slot: None }),
        });
        record.compared = admitted.is_some();
        admitted.unwrap_or(new)
    }

    fn select(&mut self, app: &App, tries: &Tries, bound: Option<InstanceId>) -> Selection {
        let Some(at) = self.choose(app, tries, bound) else { return Selection::NoInstance };
        if !app.has_queue {
            return Selection::Free(Admitted { at, slot: None });
        }
        if let Some(slot) = Slot::take(&at.instance) {
            return Selection::Free(Admitted { at, slot: Some(slot) });
        }
        let is_bound =
            bound == Some(at.instance.id) || matches!(app.policy, Policy::ConsistentHash(_));
        let eligible = Eligible {
            only: (is_bound || !at.instance.is_serving()).then(|| Arc::clone(&at.instance)),
            tried: tries.tried.clone(),
            stays_near: at.instance.is_near,
        };
        let is_overloaded = app.lasting.queue.is_overloaded();
        let others = app.ready.iter().filter(|it| eligible.includes(it, is_overloaded));
        let free = others.filter(|it| !it.slots.is_full());
        match free.min_by_key(|it| it.slots.used.load(Relaxed)).and_then(Slot::take) {
            Some(slot) => Selection::Free(slot.into()),
            None => Selection::Full(eligible),
        }
    }

    /// Waits for a slot, and counts the request if it gets none.
    async fn queue(
        &mut self,
        app: &mut Arc<App>,
        eligible: Eligible,
        tries: &Tries,
        bound: Option<InstanceId>,
        record: &mut Record,
    ) -> Result<Option<Admitted>, Refusal> {
        let since = Instant::now();
        let result = self.wait(app, eligible, tries, bound, since).await;
        // The instance's timeouts and latency start here.
        self.started = Instant::now();
        record.queued += self.started - since;
        if let Err(refusal) = &result {
            let is_abandoned = matches!(refusal, Refusal::Abort);
            app.lasting.counters[self.worker.index].unserved(is_abandoned, record.queued);
            record.instance = None;
            if is_abandoned {
                record.problem = "the client disconnected while the request was queued";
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
        since: Instant,
    ) -> Result<Option<Admitted>, Refusal> {
        let shared = &self.worker.shared;
        let (queue, timeouts) = (Arc::clone(&app.lasting.queue), &shared.config.timeouts);
        let (client, places) = (client_key(self.session.client), (&shared.queued, app.tenant));
        let Some(mut queued) = queue.push(client, eligible, places, shared.ms(since)) else {
            return Err(Refusal::Page(OVERLOADED));
        };
        // A burst may wait long. Behind a standing queue, or with a stale response at hand, a
        // request is served soon or not at all.
        let has_stale = self.recorder.as_ref().is_some_and(Recording::has_stale);
        let timeout = if queue.is_overloaded() || has_stale {
            timeouts.overloaded_queue
        } else {
            timeouts.queue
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
            if waited >= timeouts.overload {
                queue.set_overloaded();
            }
            match wakeup {
                Wakeup::Departed(Departure::EndOfStream) if waited < HALF_CLOSE_WINDOW => {
                    has_half_closed = true;
                }
                Wakeup::Departed(_) => return Err(Refusal::Abort),
                _ if has_half_closed && queue.is_overloaded() => return Err(Refusal::Abort),
                Wakeup::Granted(slot) => return Ok(Some(slot.into())),
                Wakeup::Evicted => return Err(Refusal::Page(OVERLOADED)),
                Wakeup::Tick if waited >= timeout => return Err(Refusal::Page(OVERLOADED)),
                Wakeup::Tick => {
                    tick = Instant::now() + TICK;
                    // An instance can become eligible without freeing a slot.
                    let Ok(current) = self.route() else { return Ok(None) };
                    *app = current;
                    match self.select(app, tries, bound) {
                        Selection::Free(admitted) => return Ok(Some(admitted)),
                        Selection::NoInstance => return Ok(None),
                        Selection::Full(_) => {}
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
