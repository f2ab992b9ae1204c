//! The third stage: applies the app's limits, waits for an instance with a free slot, and passes
//! each attempt to `forward`.

mod connections;
mod probe;
mod rollout;
mod wait;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rung_proto::InstanceId;
use rung_proto::outcome::route_key;

use crate::admit::wait::Admitted;
use crate::client::request_body::RequestBody;
use crate::config::table::{HashKey, Policy};
use crate::forward::attempt::{Attempt, OUT_OF_STREAMS};
use crate::forward::{Tries, Tunnelled};
use crate::protocol::error_page::ErrorPage;
use crate::protocol::sticky::{new_visit_cookie, sticky_cookie, sticky_instance};
use crate::request::{Forwarding, Record, Refusal};
use crate::state::balance::{Choice, choose};
use crate::state::hash_ring::hash_key;
use crate::state::instance::InFlight;
use crate::state::metrics::count;
use crate::state::rate_limit::RateLimiter;
use crate::state::shared::Counted;
use crate::state::snapshot::App;

/// Connections that may fail before a request waits for a better time.
const CONNECT_FAILURES: usize = 8;
/// A request that waits looks again this often, also without news.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

const RATE_LIMITED: ErrorPage = ErrorPage::new(429, "Too many requests from this address");
const SHED: ErrorPage =
    ErrorPage::new(503, "The app has reached its limit of concurrent requests").retry_after(1);
const CROWDED: ErrorPage =
    ErrorPage::new(503, "Too many requests are waiting for an instance").retry_after(1);
/// How much longer a request waits for the successor of an app's only instance.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(30);
const NO_INSTANCE: ErrorPage =
    ErrorPage::new(503, "No instance of the app can be reached").retry_after(2);

impl Forwarding<'_> {
    /// Turns away a client that asks too often.
    pub(crate) fn admit(&self, limiter: Option<&RateLimiter>) -> Result<(), Refusal> {
        let shared = &self.worker.shared;
        let now_ms = || shared.ms(self.started);
        match limiter.map(|limiter| limiter.admit(self.session.client, now_ms())) {
            Some(Err(seconds)) => {
                count(&shared.totals.rate_limited);
                Err(Refusal::Page(RATE_LIMITED.retry_after(seconds)))
            }
            _ => Ok(()),
        }
    }

    /// Has an instance of the app answer.
    pub(crate) async fn forward(
        &mut self,
        mut app: Arc<App>,
        record: &mut Record,
    ) -> Result<Tunnelled, Refusal> {
        let shared = &self.worker.shared;
        let lasting = app.lasting.clone();
        let most = app.max_in_flight.unwrap_or(usize::MAX);
        let Some(_in_flight) = Counted::up_to(&lasting.in_flight, most) else {
            lasting.counters[self.worker.index].shed();
            return Err(Refusal::Page(SHED));
        };
        lasting.budget.earn();
        record.route = route_key(self.request.bytes(self.request.method_name), self.request.path());
        let keep = shared.config.limits.replay_bytes;
        let mut body = RequestBody::new(self.request.body(), keep, &shared.buffers, app.tenant);
        let result = match self.gather(&app, &mut body).await {
            Ok(()) => self.try_instances(&mut app, &mut body, record).await,
            Err(failure) => Err(self.refusal(failure)),
        };
        record.received = body.received;
        result
    }

    async fn try_instances(
        &mut self,
        app: &mut Arc<App>,
        body: &mut RequestBody<'_>,
        record: &mut Record,
    ) -> Result<Tunnelled, Refusal> {
        let mut tries = Tries::default();
        let bound = if app.sticky { sticky_instance(self.request) } else { None };
        loop {
            let admitted = self.acquire(app, &tries, bound, record).await?;
            let Some(Admitted { mut at, mut slot }) = admitted else {
                if tries.restore_skipped() {
                    continue;
                }
                if tries.over_limit {
                    return Err(Refusal::Page(OUT_OF_STREAMS));
                }
                *app = self.wait_for_instance(app, &mut tries).await?;
                continue;
            };
            // It may have begun to drain while this request was being woken.
            if at.instance.retired.load(Relaxed) {
                continue;
            }
            if record.attempts > 0 {
                app.lasting.counters[self.worker.index].retry();
            }
            record.attempts += 1;
            record.instance = Some(at.instance.clone());
            let connection = match self.connect(app, &mut at, &mut tries).await {
                Some(connection) => connection,
                None => continue,
            };
            self.admit_upstream(app, &connection)?;
            if let Some(slot) = &mut slot {
                slot.send(&self.worker.shared, app, self.started);
            }
            let is_rebound = app.sticky && bound != Some(at.instance.id);
            let cookie = (is_rebound && !at.instance.is_standby.load(Relaxed))
                .then(|| sticky_cookie(at.instance.id))
                .or_else(|| slot.as_ref()?.grant.cookie.map(new_visit_cookie));
            let attempt = Attempt { at, slot, connection, cookie };
            match self.attempt(app, attempt, body, &mut tries, record).await {
                Some(result) => return result,
                None => continue,
            }
        }
    }

    pub(crate) fn choose(
        &mut self,
        app: &App,
        tries: &Tries,
        bound: Option<InstanceId>,
    ) -> Option<InFlight> {
        if tries.connect_failures >= CONNECT_FAILURES {
            return None;
        }
        let shared = &self.worker.shared;
        let key = match &app.policy {
            Policy::ConsistentHash(key) => self.hash(key),
            _ => 0,
        };
        // The first attempt needs no other clock than the request's start.
        let now = if tries.tried.is_empty() { self.started } else { Instant::now() };
        let choice = Choice {
            now_ms: shared.ms(now),
            key,
            tried: &tries.tried,
            bound,
            safe: self.request.method.is_idempotent() && self.request.is_without_body(),
            config: &shared.config.health,
        };
        choose(app, &choice, &mut self.session.random)
    }

    fn hash(&self, key: &HashKey) -> u64 {
        let header = match key {
            HashKey::Header(name) => self.request.named(name.as_bytes()),
            HashKey::ClientAddress => None,
        };
        match (header, self.session.client.to_canonical()) {
            (Some(value), _) => hash_key(value),
            (None, IpAddr::V4(address)) => hash_key(&address.octets()),
            (None, IpAddr::V6(address)) => hash_key(&address.octets()),
        }
    }

    /// Waits for a change of the table, and at most a moment; then everything
    /// may be tried again.
    async fn wait_for_instance(
        &mut self,
        app: &App,
        tries: &mut Tries,
    ) -> Result<Arc<App>, Refusal> {
        let shared = &self.worker.shared;
        let now = Instant::now();
        let extra = if app.awaits_successor { SUCCESSOR_WAIT } else { Duration::ZERO };
        let until = *tries.wait_until.get_or_insert(now + shared.config.timeouts.wait) + extra;
        if now >= until {
            return Err(Refusal::Page(NO_INSTANCE));
        }
        let Ok(_waiting) = shared.waiting.try_take(app.tenant, 1) else {
            return Err(Refusal::Page(CROWDED));
        };
        let mut changed = shared.changed.subscribe();
        // Either way the next look decides.
        let _ = tokio::time::timeout(LOOK_AGAIN.min(until - now), changed.changed()).await;
        tries.tried.clear();
        tries.connect_failures = 0;
        self.route().map_err(Refusal::Page)
    }
}
