//! Requests whose responses a cache records.
//!
//! The exchange with the instance is a future that owns the client. The request's task polls it,
//! so a response that is not stored is proxied as usual. If the cache takes the response, the
//! exchange hands the client back and continues as a task of its own, at the instance's pace.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use tokio::sync::oneshot;

use crate::client::Client;
use crate::config::cache::{CachedResponse, Recorder, Rewrite};
use crate::protocol::error_page::ErrorPage;
use crate::protocol::request_head::{Method, RequestHead};
use crate::protocol::request_id::RequestId;
use crate::protocol::rewrite::{request_field_goes_on, write_field};
use crate::request::recording::{Recording, ServedBy};
use crate::request::report::finish;
use crate::request::session::Session;
use crate::request::{Forwarding, Record, Refusal};
use crate::state::shared::Worker;
use crate::state::snapshot::App;

const UNREADABLE: ErrorPage = ErrorPage::new(502, "The cached response is not valid HTTP");

/// Everything that an exchange needs in order to outlive its request.
struct Fetch {
    worker: Arc<Worker>,
    session: Session,
    request: RequestHead,
    id: RequestId,
    started: Instant,
    client: Client,
    record: Record,
}

/// If the app failed, the error has the stale response that may be served instead.
type FetchResult = Result<(), (Refusal, Option<CachedResponse>)>;

impl Fetch {
    async fn run(&mut self, app: Arc<App>, recording: Recording) -> FetchResult {
        let mut forwarding = Forwarding {
            worker: &self.worker,
            session: &mut self.session,
            client: &mut self.client,
            request: &self.request,
            id: &self.id,
            started: self.started,
            recorder: Some(recording),
            cache_status: None,
            site: None,
        };
        let Err(refusal) = forwarding.forward(app, &mut self.record).await else { return Ok(()) };
        // A client that leaves is not a failure of the app.
        let has_failed =
            matches!(refusal, Refusal::Page(_)) || matches!(forwarding.client, Client::Cache);
        let recording = forwarding.recorder.take().filter(|_| has_failed);
        Err((refusal, recording.and_then(Recording::fail)))
    }
}

impl Forwarding<'_> {
    fn fetch(&self, request: RequestHead, app: &Arc<App>) -> Fetch {
        let (forwarded, name) = (Arc::clone(&self.session.forwarded), &self.session.server_name);
        Fetch {
            worker: Arc::clone(self.worker),
            session: Session::new(self.session.client, forwarded, name.clone(), None),
            request,
            id: *self.id,
            started: Instant::now(),
            client: Client::Cache,
            record: Record { app: Some(Arc::clone(app)), ..Record::default() },
        }
    }

    /// Sends the request to the app, once, and responds to the client. Returns false if nothing
    /// was sent.
    pub(crate) async fn record(
        &mut self,
        app: &Arc<App>,
        recorder: Box<dyn Recorder>,
        record: &mut Record,
    ) -> Result<bool, Refusal> {
        let request = match recorder.rewrite() {
            Some(rewrite) => self.rewritten(&rewrite, None),
            None => Some(self.request.clone()),
        };
        let Some(request) = request else { return Ok(false) };
        let mut fetch = self.fetch(request, app);
        let started = fetch.started;
        std::mem::swap(&mut fetch.client, self.client);
        let (sender, mut handoff) = oneshot::channel();
        let (recording, own_app) = (Recording::new(recorder, Some(sender)), Arc::clone(app));
        let mut exchange = Box::pin(async move {
            let result = fetch.run(own_app, recording).await;
            (fetch.client, fetch.record, result)
        });
        let (finished, handoff) =
            poll_fn(|cx| match (exchange.as_mut().poll(cx), handoff.try_recv()) {
                (Poll::Ready(finished), handoff) => Poll::Ready((Some(finished), handoff.ok())),
                (Poll::Pending, Ok(handoff)) => Poll::Ready((None, Some(handoff))),
                (Poll::Pending, Err(_)) => Poll::Pending,
            })
            .await;
        if finished.is_none() {
            tokio::spawn(async move { drop(exchange.await) });
        }
        let (response, cookie) = match (handoff, finished) {
            (Some(handoff), _) => {
                *self.client = handoff.client;
                let ServedBy { instance, attempts, queued, compared, route } = handoff.served_by;
                (record.instance, record.attempts) = (instance, attempts);
                (record.queued, record.compared, record.route) = (queued, compared, route);
                record.answered =
                    Some((started + queued, started.elapsed().saturating_sub(queued)));
                (handoff.response, handoff.cookie)
            }
            (None, Some((client, own_record, result))) => {
                (*self.client, *record) = (client, own_record);
                match result {
                    Ok(()) => return Ok(true),
                    Err((Refusal::Page(_), Some(stale))) => (stale, None),
                    Err((refusal, _)) => return Err(refusal),
                }
            }
            (None, None) => return Err(Refusal::Abort),
        };
        match self.answer_with_cookie(response, cookie.as_deref(), app, record).await? {
            true => Ok(true),
            false => Err(Refusal::Page(UNREADABLE)),
        }
    }

    /// Starts an anonymous fetch in the background, usually to revalidate a stale response.
    pub(crate) fn revalidate(&mut self, app: &Arc<App>, recorder: Box<dyn Recorder>) {
        let rewrite = recorder.rewrite().unwrap_or_default();
        let Some(request) = self.rewritten(&rewrite, Some(&*recorder)) else { return };
        let (mut fetch, app) = (self.fetch(request, app), Arc::clone(app));
        fetch.id = RequestId::new(&mut self.session.random);
        tokio::spawn(Box::pin(async move {
            let worker = Arc::clone(&fetch.worker);
            let Ok(_permit) = worker.shared.revalidations.try_take(app.tenant, 1) else {
                return;
            };
            let result = fetch.run(app, Recording::new(recorder, None)).await;
            let Fetch { session, request, id, started, client, mut record, .. } = fetch;
            if let Err((Refusal::Page(page), _)) = result {
                (record.status, record.problem) = (page.status, page.what);
            }
            finish(
                &worker,
                &session,
                &client,
                &request,
                &id,
                &record,
                (started, started.elapsed()),
            );
        }));
    }

    /// The request with other fields. For a `background` fetch, it is an anonymous `GET` of the
    /// whole response. Returns `None` if the new fields exceed the limits.
    fn rewritten(
        &self,
        rewrite: &Rewrite,
        background: Option<&dyn Recorder>,
    ) -> Option<RequestHead> {
        let request = self.request;
        let mut bytes = Vec::with_capacity(request.raw.len() + 128);
        let is_head = request.method == Method::Head && background.is_none();
        bytes.extend_from_slice(if is_head { b"HEAD " } else { b"GET " });
        bytes.extend_from_slice(request.path());
        bytes.extend_from_slice(if request.http10 { b" HTTP/1.0\r\n" } else { b" HTTP/1.1\r\n" });
        if !request.bytes(request.host).is_empty() {
            write_field(b"host", request.bytes(request.host), &mut bytes);
        }
        for field in request.fields.iter().filter(|field| request_field_goes_on(field.kind)) {
            let name = request.bytes(field.name);
            let is = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
            let is_condition = name.get(..3).is_some_and(|it| it.eq_ignore_ascii_case(b"if-"));
            let is_clients =
                |it: &dyn Recorder| is_condition || is(&"range") || it.is_credential(name);
            if !(rewrite.remove.iter().any(is) || background.is_some_and(is_clients)) {
                write_field(name, request.bytes(field.value), &mut bytes);
            }
        }
        for (name, value) in &rewrite.add {
            write_field(name.as_bytes(), value, &mut bytes);
        }
        bytes.extend_from_slice(b"\r\n");
        let mut rewritten = RequestHead::default();
        rewritten.read(&bytes, &self.worker.shared.config.limits.head).ok()?;
        Some(rewritten)
    }
}
