//! A request from its head to its log line.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rung_proto::outcome::Outcome;

use crate::client::Client;
use crate::protocol::custom_pages::{self, CustomPage};
use crate::protocol::error_page::{ErrorPage, PageStyle, prefers_json};
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::request::report::finish;
use crate::request::session::Session;
use crate::request::traced::Traced;
use crate::request::{Forwarding, Record, Refusal};
use crate::state::instance::InFlight;
use crate::state::shared::{Counted, Worker};
use crate::state::upstream::Connection;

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
    rung_sched::count_request(started);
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
