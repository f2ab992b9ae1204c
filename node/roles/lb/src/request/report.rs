//! Reports a finished request to the counters, the access log and its trace.

use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rung_proto::outcome::Outcome;
use rung_proto::trace::{self, TraceId};

use crate::client::Client;
use crate::config::access_log::Entry;
use crate::config::table::Target;
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::request::session::Session;
use crate::request::traced::without_query;
use crate::request::{Record, rollout};
use crate::state::shared::Worker;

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
