//! Measures how long a new request would wait inside an instance.
//!
//! A probe is a connection that is half-closed without a request. The server closes it when a
//! worker or its event loop reads the end of the stream, so the probe passes through the same
//! backlog as a request, runs no code of the app, and appears in no access log.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use rung_transport::Traffic;
use tokio::time::{sleep, timeout};

use crate::config::table::Place;
use crate::state::instance::{InFlight, Instance};
use crate::state::overload::limiter::{Limiter, Reading, TARGET_DELAY};
use crate::state::overload::slots::Slot;
use crate::state::shared::Shared;
use crate::state::snapshot::App;
use crate::state::upstream::{Connection, half_close};

/// While nothing is queued, an instance with more open requests than this is probed periodically.
const UNPROBED_REQUESTS: usize = 2;
const INTERVAL_MS: u64 = 200;
/// While requests are queued, probes follow each other with these pauses.
const PAUSE: Duration = Duration::from_millis(1);
const CONGESTED_PAUSE: Duration = Duration::from_millis(20);
/// Bounds a probe.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Slot {
    /// Marks the request as sent, and probes the instance if that is due.
    pub fn send(&mut self, shared: &Arc<Shared>, app: &App, now: Instant) {
        self.set_sent();
        let slots = &self.instance.slots;
        if self.instance.in_flight.load(Relaxed) <= 1 {
            self.instance.available_ms.store(shared.ms(now), Relaxed);
        }
        let is_due = || shared.ms(now) >= slots.next_probe_ms.load(Relaxed);
        if (slots.used.load(Relaxed) > UNPROBED_REQUESTS && is_due()) || holds_back(&self.instance)
        {
            start(shared, app, &self.instance);
        }
    }
}

/// Whether an instance has been busy for so long that it may have no free worker. If so, a probe
/// finds out.
pub(super) fn is_in_doubt(shared: &Arc<Shared>, app: &App, at: &InFlight, now: Instant) -> bool {
    let (instance, now_ms) = (&at.instance, shared.ms(now));
    if instance.in_flight.load(Relaxed) <= 1 {
        return false;
    }
    let usual_ms = TARGET_DELAY.as_millis() as u64 + 2 * instance.latency_us() / 1_000;
    let is_in_doubt = now_ms > instance.available_ms.load(Relaxed) + usual_ms;
    if is_in_doubt {
        start(shared, app, instance);
    }
    is_in_doubt
}

/// Whether queued requests may be waiting for a higher limit of this instance.
fn holds_back(instance: &Instance) -> bool {
    instance.slots.queue.len() > 0 && instance.slots.is_full() && !instance.retired.load(Relaxed)
}

/// Probes an instance once, and again for as long as it holds requests back.
pub(super) fn start(shared: &Arc<Shared>, app: &App, instance: &Arc<Instance>) {
    if instance.slots.is_probing.swap(true, SeqCst) {
        return;
    }
    let (shared, app, instance) = (Arc::clone(shared), app.name.clone(), Arc::clone(instance));
    tokio::spawn(async move {
        let slots = &instance.slots;
        loop {
            // Requests that have just received a slot get ahead of the probe.
            sleep(if slots.is_congested() { CONGESTED_PAUSE } else { PAUSE }).await;
            Box::pin(measure(&shared, &app, &instance)).await;
            slots.queue.dispatch(&instance);
            if slots.update(|limiter| limiter.is_disabled()) {
                tracing::warn!(role = "lb", %app, instance = %instance.id,
                    "the instance keeps half-closed connections open, so it gets no concurrency limit");
                slots.next_probe_ms.store(u64::MAX, Relaxed);
                return;
            }
            slots.next_probe_ms.store(shared.ms(Instant::now()) + INTERVAL_MS, Relaxed);
            slots.is_probing.store(false, SeqCst);
            if !holds_back(&instance) || slots.is_probing.swap(true, SeqCst) {
                return;
            }
        }
    });
}

async fn measure(shared: &Shared, app: &str, instance: &Instance) {
    let (slots, mesh, started) = (&instance.slots, shared.mesh.as_ref(), Instant::now());
    let remote = mesh.filter(|_| instance.place == Place::Remote);
    let rtt = remote.and_then(|mesh| mesh.rtt(instance.node)).unwrap_or_default();
    let before = slots.finished.load(Relaxed);
    let sent = slots.sent.load(Relaxed);
    let ahead = sent.saturating_sub(before);
    let record = |event: fn(&mut Limiter, Reading)| {
        let finished = slots.finished.load(Relaxed) - before;
        let reading = Reading { ahead, finished, elapsed: started.elapsed(), rtt };
        slots.update(|limiter| event(limiter, reading));
    };
    slots.update(|limiter| limiter.start(slots.used.load(Relaxed), started - shared.origin));
    let mut probe = pin!(async {
        let opened =
            Connection::open(Traffic::http(app), instance, mesh, 0, false, &shared.config).await;
        half_close(&mut *opened.ok()?).await
    });
    while started.elapsed() < TIMEOUT {
        match timeout(TARGET_DELAY / 2, &mut probe).await {
            Ok(Some(())) => {
                instance.available_ms.store(shared.ms(Instant::now()), Relaxed);
                return record(Limiter::returned);
            }
            // Requests fail in the same way, and passive health checks handle that.
            Ok(None) => return sleep(Duration::from_millis(INTERVAL_MS)).await,
            Err(_)
                if started.elapsed() > rtt + TARGET_DELAY
                    && slots.answered.load(Relaxed) > sent =>
            {
                return slots.update(Limiter::overtaken);
            }
            Err(_) => record(Limiter::pending),
        }
    }
}
