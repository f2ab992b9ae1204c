//! From a request's head to a response: find the app, choose an instance, try,
//! and try elsewhere where that can do no harm.

mod probe;
pub(crate) mod wait;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rung_proto::InstanceId;
use rung_proto::outcome::{self, route_key};
use rung_transport::Traffic;

use crate::accept::proxy::Session;
use crate::admit::wait::Admitted;
use crate::client::Client;
use crate::client::request_body::RequestBody;
use crate::config::table::{HashKey, Policy};
use crate::forward::attempt::{Attempt, OUT_OF_STREAMS};
use crate::protocol::error_page::{ErrorPage, MAINTENANCE};
use crate::protocol::request_head::{Method, RequestHead};
use crate::protocol::request_id::RequestId;
use crate::protocol::sticky::{new_visit_cookie, sticky_cookie, sticky_instance};
use crate::request::recording::Recording;
use crate::route::bucket::NOT_IN_BUCKET;
use crate::state::balance::{Choice, choose, eject};
use crate::state::hash_ring::hash_key;
use crate::state::health::Outcome;
use crate::state::instance::{InFlight, Instance};
use crate::state::metrics::count;
use crate::state::rate_limit::RateLimiter;
use crate::state::shared::{Counted, Worker};
use crate::state::snapshot::{App, Routed, host_key};
use crate::state::upstream::{ConnectError, Connection, LONG_LIVED};

/// Connections that may fail before a request waits for a better time.
const CONNECT_FAILURES: usize = 8;
/// A request that waits looks again this often, also without news.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// What became of a request, for counters and the log.
#[derive(Default)]
pub(crate) struct Record {
    pub app: Option<Arc<App>>,
    pub instance: Option<Arc<Instance>>,
    /// Zero where the client went away before there was a response.
    pub status: u16,
    pub attempts: u32,
    pub received: u64,
    pub sent: u64,
    pub problem: &'static str,
    pub ended: Option<Instant>,
    /// When the instance got the request, and how long it took to begin its answer.
    pub answered: Option<(Instant, Duration)>,
    /// The time in the request queue.
    pub queued: Duration,
    /// Whether chance decided between the old and the new release.
    pub compared: bool,
    pub route: u32,
    /// Set if the outcome does not follow from the status.
    pub outcome: Option<outcome::Outcome>,
    /// Whether it was counted as a failure before it ended.
    pub has_hung: bool,
}

impl Record {
    pub fn outcome(&self) -> outcome::Outcome {
        self.outcome.unwrap_or(outcome::Outcome::of_status(self.status))
    }

    pub fn set_abandoned(&mut self) {
        self.outcome = Some(outcome::Outcome::AbandonedInFlight);
        self.problem = "the client disconnected while the response was late";
    }
}

/// What ends a request without a response of an instance.
pub(crate) enum Refusal {
    Page(ErrorPage),
    /// There is nobody to answer, or half a response was sent.
    Abort,
}

const NO_APPS: ErrorPage =
    ErrorPage::new(404, "No app is deployed here yet; `ctl deploy` deploys one");
const GONE: ErrorPage = ErrorPage::new(410, "This preview was removed");
const UNKNOWN_HOST: ErrorPage = ErrorPage::new(404, "No app has this host name and path");
const AMBIGUOUS_PATH: ErrorPage = ErrorPage::new(400, "The path is ambiguous");
const MISDIRECTED: ErrorPage =
    ErrorPage::new(421, "The TLS connection was established for another app's host name");
const READ_ONLY: ErrorPage =
    ErrorPage::new(405, "A static site supports only GET and HEAD").allow("GET, HEAD");
const BLOCKED: ErrorPage = ErrorPage::new(403, "This address is blocked");
const RATE_LIMITED: ErrorPage = ErrorPage::new(429, "Too many requests from this address");
const SHED: ErrorPage =
    ErrorPage::new(503, "The app has reached its limit of concurrent requests").retry_after(1);
const CROWDED: ErrorPage =
    ErrorPage::new(503, "Too many requests are waiting for an instance").retry_after(1);
const NO_INSTANCE: ErrorPage =
    ErrorPage::new(503, "No instance of the app can be reached").retry_after(2);

/// A request on its way.
pub(crate) struct Forwarding<'a> {
    pub worker: &'a Arc<Worker>,
    pub session: &'a mut Session,
    pub client: &'a mut Client,
    pub request: &'a RequestHead,
    pub id: &'a RequestId,
    pub started: Instant,
    /// Sees the response for a cache.
    pub recorder: Option<Recording>,
    /// What the client is told of the cache.
    pub cache_status: Option<&'static str>,
    /// Set while a static file is requested from the bucket of this app.
    pub site: Option<Arc<App>>,
}

/// What a request has been through.
pub(crate) struct Tries {
    pub tried: Vec<InstanceId>,
    /// Attempts that an instance may have seen.
    pub seen: u32,
    pub connect_failures: usize,
    /// A kept connection turned out to be dead: take new ones.
    pub fresh_only: bool,
    /// A limit of streams refused an attempt, so the request does not wait for an instance.
    pub over_limit: bool,
    wait_until: Option<Instant>,
}

pub(crate) type Tunnelled = Option<(Box<Connection>, InFlight)>;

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

    pub async fn run(&mut self, record: &mut Record) -> Result<Tunnelled, Refusal> {
        let shared = &self.worker.shared;
        let routed = self.route();
        if let Ok(app) = &routed
            && app.trusted_proxies.contains(self.session.client)
        {
            self.session.trust_proxy(self.request, &app.trusted_proxies);
        }
        self.admit(shared.rate_limiter.as_ref())?;
        if !shared.proofs.load().is_empty() && Box::pin(self.answer_challenge(record)).await? {
            return Ok(None);
        }
        let app = routed.map_err(|page| {
            count(&shared.totals.unrouted);
            Refusal::Page(page)
        })?;
        record.app = Some(app.clone());
        if app.blocked.contains(self.session.client) {
            if let Client::Http1(http1) = &mut *self.client {
                http1.keep_alive = false;
            }
            return Err(Refusal::Page(BLOCKED));
        }
        self.admit_connection(&app)?;
        // Static files do not count toward the rate, so it applies once they are ruled out.
        let mut limiter = app.rate_limiter.as_deref();
        let is_read = matches!(self.request.method, Method::Get | Method::Head);
        if !(is_read && (app.cached || app.shared_static.is_some())) {
            self.admit(limiter.take())?;
        }
        if app.https_only
            && !self.session.forwarded.https
            && Box::pin(self.answer_itself(&app, record)).await?
        {
            return Ok(None);
        }
        if app.maintenance {
            return Err(Refusal::Page(MAINTENANCE));
        }
        if app.is_shared_static(self.request) && Box::pin(self.ask_bucket(&app, record)).await? {
            return Ok(None);
        }
        if app.is_static_only && !is_read {
            return Err(Refusal::Page(READ_ONLY));
        }
        if app.cached
            && let Some(cache) = &shared.config.cache
            && Box::pin(self.ask_cache(&**cache, &app, &mut limiter, record)).await?
        {
            return Ok(None);
        }
        self.admit(limiter)?;
        self.forward(app, record).await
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

    pub(crate) fn route(&self) -> Result<Arc<App>, ErrorPage> {
        let snapshot = self.worker.shared.snapshot.load();
        if let Some(site) = &self.site {
            return snapshot.bucket(&site.name).cloned().ok_or(NOT_IN_BUCKET);
        }
        let host = match (self.request.bytes(self.request.host), &self.session.server_name) {
            // HTTP/1.0 may leave it out; TLS has said it.
            (b"", Some(name)) => name.as_bytes(),
            (host, _) => host,
        };
        let app = match snapshot.route(host, self.request.path()) {
            Routed::App(app) => app,
            Routed::NoApps => return Err(NO_APPS),
            Routed::Gone => return Err(GONE),
            Routed::Unknown => return Err(UNKNOWN_HOST),
            Routed::Ambiguous => return Err(AMBIGUOUS_PATH),
        };
        // A connection whose certificate was shown for one app's host must not
        // carry requests for another's, unless it is made for both.
        if let Some(name) = &self.session.server_name
            && !host.eq_ignore_ascii_case(name.as_bytes())
            && !snapshot.serves_host(name.as_bytes(), app)
            && !self.certificate_covers(name, host)
        {
            return Err(MISDIRECTED);
        }
        Ok(app.clone())
    }

    /// Browsers use one connection for all names of its certificate (RFC 9113, 9.1.1).
    fn certificate_covers(&self, name: &str, host: &[u8]) -> bool {
        let host = String::from_utf8(host_key(host)).unwrap_or_default();
        self.worker.shared.certificates.serves_both(name, &host)
    }

    async fn try_instances(
        &mut self,
        app: &mut Arc<App>,
        body: &mut RequestBody<'_>,
        record: &mut Record,
    ) -> Result<Tunnelled, Refusal> {
        let mut tries = Tries {
            tried: Vec::new(),
            seen: 0,
            connect_failures: 0,
            fresh_only: false,
            over_limit: false,
            wait_until: None,
        };
        let bound = if app.sticky { sticky_instance(self.request) } else { None };
        loop {
            let admitted = self.acquire(app, &tries, bound, record).await?;
            let Some(Admitted { mut at, mut slot }) = admitted else {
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

    /// A kept or a new connection; `None` when there is none and another
    /// instance should be tried.
    async fn connect(
        &mut self,
        app: &App,
        at: &mut InFlight,
        tries: &mut Tries,
    ) -> Option<Box<Connection>> {
        let config = &self.worker.shared.config;
        let index = self.worker.index;
        let upgrades = self.request.upgrade.is_some();
        // A pooled stream to another data center has a large window, which events would hold idle.
        let awaits_events = !at.instance.is_near
            && self.request.named(b"accept").is_some_and(|it| it == b"text/event-stream");
        let is_tunnel = upgrades || awaits_events;
        if !tries.fresh_only && !is_tunnel {
            let careful = !app.may_repeat(self.request.method);
            let kept = Connection::take_idle(&at.instance, index, self.started, careful);
            if kept.is_some() {
                return kept;
            }
        }
        let h2c = app.h2c_instances.contains(&at.instance.id);
        // HTTP/2 sends frames at any time, which the relay must not take for new requests.
        let flags = if upgrades || h2c { LONG_LIVED } else { 0 };
        let mesh = self.worker.shared.mesh.as_ref();
        let traffic = if is_tunnel { Traffic::tunnel(&app.name) } else { Traffic::http(&app.name) };
        let opened =
            Box::pin(Connection::open(traffic, &at.instance, mesh, flags, h2c, config)).await;
        // The instance may have begun to drain meanwhile, and the balancer may
        // have said that it sends nothing more there.
        if at.instance.retired.load(Relaxed) {
            return None;
        }
        match opened {
            Ok(connection) => Some(connection),
            Err(ConnectError::Mesh(rung_transport::CallError::Limit(_))) => {
                self.note(app, at, Outcome::Unknown);
                tries.tried.push(at.instance.id);
                tries.over_limit = true;
                None
            }
            Err(error) => {
                tracing::debug!(role = "lb", instance = %at.instance.id, node = %at.instance.node,
                    %error, "cannot connect to an instance");
                at.instance.counters[index].connect_failure();
                app.lasting.counters[index].connect_failure();
                self.note(app, at, Outcome::Unreachable);
                tries.tried.push(at.instance.id);
                tries.connect_failures += 1;
                None
            }
        }
    }

    /// Records what came of a request to an instance.
    pub(crate) fn note(&self, app: &App, at: &mut InFlight, outcome: Outcome) {
        let shared = &self.worker.shared;
        // Success needs no clock that is more exact than the request's start.
        let now = if outcome == Outcome::Good { self.started } else { Instant::now() };
        let now_ms = shared.ms(now);
        let is_watched = !app.standby.is_empty();
        // An ejection would leave the comparison without samples.
        if at.record(outcome, now_ms, &shared.config.health)
            && !(is_watched && outcome == Outcome::Bad)
            && eject(app, &at.instance, now_ms, &shared.config.health)
        {
            tracing::info!(role = "lb", app = %app.name, instance = %at.instance.id, ?outcome, "instance ejected");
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
        let until = *tries.wait_until.get_or_insert(now + shared.config.timeouts.wait);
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
