//! A request from its head to its log line.

use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rung_proto::outcome::Outcome;
use rung_proto::trace::{self, TraceId};

use crate::accept::batching;
use crate::admit::{Forwarding, Record, Refusal};
use crate::client::Client;
use crate::config::access_log::Entry;
use crate::config::table::Target;
use crate::config::tracer::{Traced, without_query};
use crate::protocol::custom_pages::{self, CustomPage};
use crate::protocol::deadline::Deadline;
use crate::protocol::error_page::{ErrorPage, PageStyle, prefers_json};
use crate::protocol::random::Random;
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::protocol::response_head::ResponseHead;
use crate::protocol::rewrite::ForwardedBy;
use crate::request::rollout;
use crate::state::client_limit::ClientPermit;
use crate::state::connection_slot::ConnectionSlot;
use crate::state::instance::InFlight;
use crate::state::shared::{Counted, Worker};
use crate::state::upstream::Connection;

/// What is known of the client, and memory that its requests use again.
pub(crate) struct Session {
    pub client: IpAddr,
    pub forwarded: Arc<ForwardedBy>,
    /// The connection's own `client` and `forwarded`, while a trusted proxy's report replaces them.
    pub peer: Option<(IpAddr, Arc<ForwardedBy>)>,
    /// The host name that the client asked for in TLS.
    pub server_name: Option<Arc<str>>,
    /// Counts a trusted proxy's current request or tunnel as a connection of its client.
    pub client_permit: Option<ClientPermit>,
    /// Absent for a request that the cache makes.
    pub slot: Option<Arc<ConnectionSlot>>,
    pub deadline: Deadline,
    pub random: Random,
    pub response: ResponseHead,
}

impl Session {
    pub fn new(
        client: IpAddr,
        forwarded: Arc<ForwardedBy>,
        server_name: Option<Arc<str>>,
        slot: Option<Arc<ConnectionSlot>>,
    ) -> Session {
        Session {
            client,
            forwarded,
            peer: None,
            slot,
            client_permit: None,
            server_name,
            deadline: Deadline::new(Instant::now()),
            random: Random::new(),
            response: ResponseHead::default(),
        }
    }
}

/// How a request ended.
pub(crate) enum Served {
    /// The client has a response, or is gone. When it ended.
    Response(Instant),
    /// Bytes now pass both ways, until none did for so long.
    Tunnel(Box<Connection>, InFlight, Duration),
}

/// Serves one request, whose head is `request`, and logs it.
pub(crate) async fn serve(
    worker: &Arc<Worker>,
    session: &mut Session,
    client: &mut Client,
    request: &RequestHead,
) -> Served {
    let started = Instant::now();
    batching::count_request(started);
    let shared = &worker.shared;
    let _active = Counted::new(&shared.active);
    let id = RequestId::of(request, &mut session.random);
    let tracer = shared.config.tracer.as_deref();
    let traced = tracer.map(|tracer| Traced::start(tracer, request, &mut session.random));
    let request = traced.as_ref().map_or(request, |traced| &traced.request);
    let mut record = Record::default();
    let mut forwarding = Forwarding {
        worker,
        session,
        client,
        request,
        id: &id,
        started,
        recorder: None,
        cache_status: None,
        site: None,
    };
    let result = forwarding.run(&mut record).await;
    let tunnel = match result {
        Ok(tunnel) => tunnel,
        Err(Refusal::Page(page)) => {
            record.status = page.status;
            record.problem = page.what;
            if page.status == 504 {
                record.outcome = Some(Outcome::TimedOut);
            }
            let Forwarding { session, client, .. } = forwarding;
            let pages = record.app.as_ref().map_or(&[][..], |app| &app.error_pages);
            let custom = custom_pages::find(pages, &page, prefers_json(request));
            send_page(worker, session, client, request, &page, custom, &id).await;
            None
        }
        Err(Refusal::Abort) => {
            client.abort_response();
            None
        }
    };
    let ended = record.ended.unwrap_or_else(Instant::now);
    finish(worker, session, client, request, &id, &record, (started, ended - started));
    if let Some((traced, tracer)) = traced.zip(tracer) {
        traced.finish(tracer, session, &id, &record, ended - started);
    }
    if tunnel.is_none() {
        session.client_permit = None;
    }
    session.restore_peer();
    match tunnel {
        Some((connection, in_flight)) => {
            let of_app = record.app.as_ref().and_then(|app| app.idle_timeout);
            let idle = of_app.unwrap_or(shared.config.timeouts.idle);
            Served::Tunnel(connection, in_flight, idle)
        }
        None => Served::Response(ended),
    }
}

/// Counts and logs a request.
pub(crate) fn finish(
    worker: &Worker,
    session: &Session,
    client: &Client,
    request: &RequestHead,
    id: &RequestId,
    record: &Record,
    (started, took): (Instant, Duration),
) {
    let (took_us, queued_us) = (took.as_micros() as u64, record.queued.as_micros() as u64);
    if let Some(app) = &record.app {
        let counters = &app.lasting.counters[worker.index];
        let outcome = record.outcome();
        if record.instance.is_some() {
            counters.served(queued_us, took_us);
        }
        if matches!(
            outcome,
            Outcome::Rejected | Outcome::AbandonedInQueue | Outcome::AbandonedInFlight
        ) {
            counters.unserved(outcome, took_us);
        }
        rollout::count(app, record, outcome.is_failure(), || worker.shared.ms(started + took));
        counters.request(record.status, took_us, record.received, record.sent);
        let release = app.releases.of(record.instance.as_ref().map(|instance| instance.id));
        release.counters[worker.index].request(
            record.status,
            took_us,
            record.received,
            record.sent,
        );
    }
    if let Some(instance) = &record.instance {
        let counters = &instance.counters[worker.index];
        counters.request(record.status, took_us, record.received, record.sent);
    }
    if let Some(trace) = request.named(b"traceparent").and_then(TraceId::of_header) {
        tell(trace, request, record, started, took_us);
    }
    log(worker, (session.client, client.protocol()), request, id, record, took_us);
}

/// Writes a line of the access log. `client` is the address and the protocol.
pub(crate) fn log(
    worker: &Worker,
    (client, protocol): (IpAddr, &str),
    request: &RequestHead,
    id: &RequestId,
    record: &Record,
    took_us: u64,
) {
    let Some(sender) = &worker.shared.log else { return };
    let entry = Entry {
        app: record.app.as_ref().map_or("", |app| &app.name),
        client,
        protocol,
        method: request.bytes(request.method_name),
        host: request.bytes(request.host),
        path: request.path(),
        status: record.status,
        received: record.received,
        sent: record.sent,
        took_us,
        queued_us: record.queued.as_micros() as u64,
        compared: record.compared,
        outcome: record.outcome(),
        instance: record.instance.as_ref().map_or(0, |instance| instance.id.0),
        attempts: record.attempts,
        id: id.as_bytes(),
        user_agent: request.named(b"user-agent").unwrap_or_default(),
        problem: record.problem,
    };
    worker.log.lock().push(&entry, sender);
}

/// Tells what was done for a request that is traced.
fn tell(trace: TraceId, request: &RequestHead, record: &Record, started: Instant, took_us: u64) {
    let (now, clock) = (Instant::now(), SystemTime::now());
    let clock = clock.duration_since(UNIX_EPOCH).unwrap_or_default();
    let at_us = |at: Instant| clock.saturating_sub(now - at).as_micros() as u64;
    let text = |bytes| String::from_utf8_lossy(bytes);
    let (method, path) =
        (text(request.bytes(request.method_name)), text(without_query(request.path())));
    let is_kept = record.instance.is_none() && record.app.is_some();
    tracing::info!(
        target: trace::TARGET, role = "lb", %trace, at_us = at_us(started), took_us,
        "{method} {path}: {}{}", record.status,
        if is_kept { ", not sent to an instance" } else { "" }
    );
    if let (Some(instance), Some((since, waited)), Some(app)) =
        (&record.instance, record.answered, &record.app)
        && instance.id != Target::S3_SERVER
    {
        tracing::info!(
            target: trace::TARGET, role = "web", %trace, at_us = at_us(since),
            took_us = waited.as_micros() as u64, node = instance.node.0,
            "instance {} of {}", instance.id, app.name
        );
    }
}

/// Answers with a page of the balancer's own.
async fn send_page(
    worker: &Worker,
    session: &mut Session,
    client: &mut Client,
    request: &RequestHead,
    page: &ErrorPage,
    custom: Option<&CustomPage>,
    id: &RequestId,
) {
    let stopping = worker.shared.stopping.load(Relaxed);
    match client {
        Client::Http1(client) => {
            client.keep_alive &= client.request_ended() && !stopping;
            let style = PageStyle::of(request, client.keep_alive);
            page.write(custom, &style, id, client.output.tail());
        }
        Client::Http2(client) => client.send_page(page, custom, &PageStyle::of(request, true), id),
        Client::Cache => {}
    }
    flush(worker, session, client).await;
}

/// Sends what is buffered for the client, within the time for it.
pub(crate) async fn flush(worker: &Worker, session: &mut Session, client: &mut Client) {
    let end = Instant::now() + worker.shared.config.timeouts.client_idle;
    let flushed = poll_fn(|cx| match client.poll_flush(cx) {
        std::task::Poll::Pending => session.deadline.poll_at(cx, end).map(|()| false),
        ready => ready.map(|result| result.is_ok()),
    });
    if !flushed.await
        && let Client::Http1(client) = client
    {
        client.keep_alive = false;
    }
}
