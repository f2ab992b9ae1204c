//! One attempt of a request on one connection, and whether another may follow its failure.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::{Duration, Instant};

use rung_proto::outcome;

use crate::client::ClientError;
use crate::client::delivery::Delivery;
use crate::client::request_body::RequestBody;
use crate::config::table::Place;
use crate::forward::exchange::{Exchange, ExchangeContext, Finish};
use crate::forward::open_request::OpenRequest;
use crate::forward::{Tries, Tunnelled};
use crate::protocol::compress::restore_etags;
use crate::protocol::error_page::ErrorPage;
use crate::protocol::rewrite::{RequestExtras, write_request};
use crate::request::report::log;
use crate::request::{Forwarding, NOT_IN_BUCKET, Record, Refusal, rollout};
use crate::state::health::Outcome;
use crate::state::instance::InFlight;
use crate::state::metrics::count;
use crate::state::overload::Slot;
use crate::state::rate_limit::client_key;
use crate::state::snapshot::App;
use crate::state::upstream::link::Link;
use crate::state::upstream::{Connection, Failure, NotForwarded};

const CLOSED: ErrorPage =
    ErrorPage::new(502, "The instance closed the connection without a response");
const LOST: ErrorPage =
    ErrorPage::new(502, "The instance became unreachable while handling the request");
const OUT_OF_TRIES: ErrorPage = ErrorPage::new(502, "Several instances failed to respond");
pub(crate) const OUT_OF_STREAMS: ErrorPage =
    ErrorPage::new(503, "The limit of connections between nodes is reached");
const NO_RESPONSE: ErrorPage = ErrorPage::new(504, "The instance did not respond in time");
const STALLED: ErrorPage = ErrorPage::new(504, "The instance did not read the request in time");
const BODY_TIMEOUT: ErrorPage = ErrorPage::new(408, "Timed out reading the request body");
const BODY_LOST: ErrorPage =
    ErrorPage::new(500, "The load balancer cannot read the buffered request body from disk");

/// One try with one connection.
pub(crate) struct Attempt {
    pub at: InFlight,
    pub slot: Option<Slot>,
    pub connection: Box<Connection>,
    pub cookie: Option<String>,
}

impl Forwarding<'_> {
    /// `None`: another attempt may follow.
    pub(crate) async fn attempt(
        &mut self,
        app: &Arc<App>,
        attempt: Attempt,
        body: &mut RequestBody<'_>,
        tries: &mut Tries,
        record: &mut Record,
    ) -> Option<Result<Tunnelled, Refusal>> {
        let Attempt { mut at, slot, mut connection, cookie } = attempt;
        let shared = &self.worker.shared;
        let expects = self.request.expect_continue && body.received == 0 && !body.has_ended();
        let extras = RequestExtras {
            forwarded: &self.session.forwarded,
            id: self.id,
            expects,
            keeps_expect: app.bucket_of.is_some(),
            site: self.site.as_ref().map(|site| site.name.as_str()),
            default_host: self.session.server_name.as_deref().unwrap_or(&app.domain),
        };
        let restored = app.compress.then(|| restore_etags(self.request)).flatten();
        write_request(
            restored.as_deref().unwrap_or(self.request),
            &extras,
            connection.output.tail(),
        );
        body.replay();
        // A request that must not be sent twice waits for its own instance, and
        // so does one that was sent to a suspected node for want of a better.
        let idempotent = self.request.method.is_idempotent();
        let remote = at.instance.place == Place::Remote;
        let avoidable = idempotent && remote && !at.instance.avoided.load(Relaxed);
        let sent_at = if record.attempts == 1 { self.started } else { Instant::now() };
        let first_byte = app.idle_timeout.unwrap_or(shared.config.timeouts.first_byte);
        let is_buffered = self.request.is_without_body() || body.has_ended();
        let mut open = Some(OpenRequest::new(app, record.route, slot, is_buffered, sent_at));
        let (client, has_recorder) =
            ((self.session.client, self.client.protocol()), self.recorder.is_some());
        let context = ExchangeContext {
            request: self.request,
            id: self.id,
            cookie: cookie.as_deref(),
            cache_status: self.cache_status,
            stopping: &shared.stopping,
            limits: &shared.config.limits.head,
            idle: self.idle_timeout(app),
            first_byte,
            expects,
            compress: app.compress,
            tenant: app.tenant,
            hides_not_found: self.site.is_some(),
            suspected: avoidable.then_some(&*at.instance.avoided),
            started: sent_at,
        };
        let mut delivery = Delivery::new(body.buffers(), app.tenant, app.buffer);
        let mut exchange = Exchange::new(
            context,
            self.client,
            &mut connection,
            body,
            &mut delivery,
            &mut self.session.response,
            &mut self.session.deadline,
        );
        exchange.recorder = self.recorder.take().map(|recorder| recorder.for_attempt(record));
        let (mut waited, mut sent, mut is_abandoned) = (Duration::ZERO, 0, false);
        let result = poll_fn(|cx| {
            let polled = exchange.poll(cx);
            if exchange.responding {
                let at_head = exchange.first_byte_at.unwrap_or(sent_at);
                // A stream or a tunnel may stay open for hours, so it holds no slot.
                if let Some(open) = open.take() {
                    open.respond(!is_abandoned, at_head);
                    shared.report_response(&at.instance, at_head);
                } else if std::mem::replace(&mut sent, exchange.sent) != exchange.sent {
                    shared.report_response(&at.instance, exchange.last);
                }
            } else if let (Some(open), Poll::Pending) = (&mut open, &polled) {
                if std::mem::replace(&mut waited, exchange.waited) != waited {
                    shared.report_waiting(&at.instance);
                    if open.wait(waited) && rollout::count_hang(app, record, |now| shared.ms(now)) {
                        record.outcome = Some(outcome::Outcome::Overdue);
                        let took_us = (record.queued + waited).as_micros() as u64;
                        log(self.worker, client, self.request, self.id, record, took_us);
                        record.outcome = None;
                    }
                }
                if std::mem::take(&mut exchange.has_left) {
                    is_abandoned = open.leave(client_key(client.0), sent_at.elapsed());
                    // Other clients may be waiting for a response that the cache records.
                    if is_abandoned && !has_recorder {
                        return Poll::Ready(Err(Failure::Client(ClientError::Gone)));
                    }
                }
            }
            polled
        })
        .await;
        record.sent = exchange.sent;
        self.recorder = exchange.recorder.take();
        let (responding, first_byte_at) = (exchange.responding, exchange.first_byte_at);
        if responding {
            record.status = self.session.response.status;
        }
        match result {
            Ok(finish) if !responding => {
                self.succeeded(app, at, connection, finish, sent_at.elapsed());
                Some(Err(Refusal::Page(NOT_IN_BUCKET)))
            }
            Ok(finish) => {
                if let Some(recorder) = self.recorder.take() {
                    recorder.end();
                }
                let first_byte_at = first_byte_at.unwrap_or_else(Instant::now);
                // A small response ends where it begins.
                record.ended = (record.sent < 16_384).then_some(first_byte_at);
                let waited = first_byte_at.saturating_duration_since(sent_at);
                record.answered = Some((sent_at, waited));
                if let Link::Http2(upstream) = &mut connection.stream
                    && let Some(trailers) = upstream.take_trailers()
                {
                    self.client.set_trailers(&trailers, self.request);
                }
                // From here on the instance is free for others.
                let tunnelled = self.succeeded(app, at, connection, finish, waited);
                let delivered = self.deliver(&mut delivery, self.idle_timeout(app)).await;
                if delivered.is_err() {
                    record.problem = "the client did not read the whole response";
                }
                Some(delivered.map(|()| tunnelled).map_err(|_| Refusal::Abort))
            }
            Err(failure) if responding => {
                record.problem = "the response was truncated";
                let outcome = match failure {
                    Failure::Client(_) | Failure::ClientSlow => Outcome::Unknown,
                    _ => Outcome::Bad,
                };
                self.note(app, &mut at, outcome);
                Some(Err(Refusal::Abort))
            }
            Err(failure) => {
                let replayable = body.can_replay();
                let reused = connection.reused;
                match open.filter(|_| matches!(failure, Failure::Client(_))) {
                    Some(open) if is_abandoned => {
                        record.set_abandoned();
                        open.outlive_client(shared, at, connection, sent_at + first_byte);
                        return Some(Err(Refusal::Abort));
                    }
                    Some(open) => {
                        if open.leave(client_key(client.0), sent_at.elapsed()) {
                            record.set_abandoned();
                        }
                        open.cancel(connection);
                    }
                    None => drop(connection),
                }
                let verdict = self.judge(failure, replayable, reused, app, &mut at, tries);
                verdict.map(Err)
            }
        }
    }

    fn succeeded(
        &self,
        app: &App,
        mut at: InFlight,
        connection: Box<Connection>,
        finish: Finish,
        waited: Duration,
    ) -> Tunnelled {
        let shared = &self.worker.shared;
        let response = &self.session.response;
        let outcome = if response.status >= 500 { Outcome::Bad } else { Outcome::Good };
        self.note(app, &mut at, outcome);
        if outcome == Outcome::Good {
            let now_ms = shared.ms(self.started + waited);
            at.instance.record_latency(waited.as_micros() as u64, now_ms);
        }
        match finish {
            Finish::Tunnel => return Some((connection, at)),
            Finish::Response { reusable: false } => {}
            Finish::Response { reusable: true } => {
                let mut connection = connection;
                // Half a second before the instance closes it itself.
                let own = response.idle_timeout.map_or(Duration::MAX, |seconds| {
                    Duration::from_millis(u64::from(seconds) * 1000)
                        .saturating_sub(Duration::from_millis(500))
                });
                connection.idle_limit = own.min(shared.config.timeouts.instance_idle);
                let most = shared.config.limits.idle_per_instance;
                connection.keep(&at.instance, self.worker.index, self.started + waited, most);
            }
        }
        None
    }

    /// What follows from a failure before any response: `None` is another
    /// attempt.
    fn judge(
        &self,
        failure: Failure,
        replayable: bool,
        reused: bool,
        app: &App,
        at: &mut InFlight,
        tries: &mut Tries,
    ) -> Option<Refusal> {
        let page = |page: ErrorPage| Some(Refusal::Page(page));
        let again = app.may_repeat(self.request.method) && replayable;
        let now_ms = self.worker.shared.ms(Instant::now());
        match failure {
            Failure::NotForwarded(why) => {
                let outcome = match why {
                    NotForwarded::Refused | NotForwarded::OverLimit => Outcome::Unknown,
                    NotForwarded::Unreachable => Outcome::Unreachable,
                };
                self.note(app, at, outcome);
                tries.tried.push(at.instance.id);
                tries.connect_failures += 1;
                tries.over_limit |= why == NotForwarded::OverLimit;
                if replayable {
                    None
                } else {
                    page(if tries.over_limit { OUT_OF_STREAMS } else { LOST })
                }
            }
            // An instance may close a kept connection at any time; that says
            // nothing about it, and costs nothing to try again.
            Failure::Closed if reused && again => {
                self.note(app, at, Outcome::Unknown);
                tries.fresh_only = true;
                None
            }
            Failure::Closed | Failure::Suspected => {
                self.note(app, at, Outcome::Unreachable);
                tries.tried.push(at.instance.id);
                tries.seen += 1;
                if !again {
                    return page(if failure == Failure::Closed { CLOSED } else { LOST });
                }
                let max_attempts = self.worker.shared.config.limits.attempts;
                tries.leave_data_center(app, &at.instance, max_attempts);
                let within = tries.seen < max_attempts;
                if within && app.lasting.budget.spend(now_ms) { None } else { page(OUT_OF_TRIES) }
            }
            Failure::NoResponse => {
                self.note(app, at, Outcome::Bad);
                page(NO_RESPONSE)
            }
            Failure::Stalled => {
                self.note(app, at, Outcome::Bad);
                page(STALLED)
            }
            Failure::BadResponse(what) => {
                self.note(app, at, Outcome::Bad);
                tracing::info!(role = "lb", app = %app.name, instance = %at.instance.id, what,
                    "a response is not valid HTTP");
                page(ErrorPage::new(502, what))
            }
            Failure::CutOff | Failure::Client(_) | Failure::ClientSlow | Failure::BodyLost => {
                Some(self.refusal(failure))
            }
        }
    }

    /// What follows from a failure that says nothing of an instance.
    pub(crate) fn refusal(&self, failure: Failure) -> Refusal {
        match failure {
            Failure::Client(ClientError::Gone) => Refusal::Abort,
            Failure::Client(ClientError::BadBody(bad)) => {
                count(&self.worker.shared.totals.bad_requests);
                Refusal::Page(ErrorPage::new(400, bad.0))
            }
            Failure::ClientSlow => Refusal::Page(BODY_TIMEOUT),
            Failure::BodyLost => Refusal::Page(BODY_LOST),
            _ => Refusal::Page(CLOSED),
        }
    }
}
