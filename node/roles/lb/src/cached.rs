//! Requests that a cache may answer, and those that are made for it.

use std::fs::File;
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::bucket::is_signed;
use crate::cache::{Asked, Cache, CachedBody, CachedResponse, Looked, Recorder};
use crate::client::{Client, ClientError, ResponseContext};
use crate::exchange::Failure;
use crate::fields::FieldKind;
use crate::forwarding::{Forwarding, Record, Refusal};
use crate::head::{BodyLength, HeadLimits, MAX_FIELDS};
use crate::proxy::{Session, finish};
use crate::request_head::{Method, RequestHead};
use crate::request_id::RequestId;
use crate::rewrite::{request_field_goes_on, write_field};
use crate::route::App;
use crate::shared::{Counted, Worker};

/// How often a request asks the cache, waits included, before the app answers it.
const LOOKS: usize = 4;
/// How long it waits for what is fetched for others too.
const WAIT: Duration = Duration::from_secs(5);
/// How long a request waits for the static files of a new release.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// So much of a file is read at once.
const PIECE: usize = 256 * 1024;
/// Requests at once that are made for the cache alone.
const FETCHES: usize = 1_000;
/// Stored heads were read before, and have got a few lines more.
const LIMITS: HeadLimits =
    HeadLimits { head_bytes: 64 * 1024, target_bytes: 0, fields: MAX_FIELDS };

impl Forwarding<'_> {
    /// Whether the cache has answered. Otherwise the app is to, and the cache may see it.
    pub(crate) async fn ask_cache(
        &mut self,
        cache: &dyn Cache,
        app: &Arc<App>,
        record: &mut Record,
    ) -> Result<bool, Refusal> {
        self.cache_status = Some("rung; fwd=bypass");
        let reads = matches!(self.request.method, Method::Get | Method::Head);
        if self.request.upgrade.is_some() || (reads && !self.request.is_without_body()) {
            return Ok(false);
        }
        let is_bucket = app.bucket_of.is_some();
        if is_bucket && (!reads || is_signed(self.request)) {
            return Ok(false);
        }
        let name = app.bucket_of.as_ref().unwrap_or(&app.name);
        let mut fetched = false;
        for _ in 0..LOOKS {
            let host = match self.request.bytes(self.request.host) {
                b"" => self.session.server_name.as_deref().unwrap_or(&app.domain).as_bytes(),
                host => host,
            };
            let https = self.session.forwarded.https;
            match cache.look(&Asked { app: name, is_bucket, https, host, head: self.request }) {
                Looked::Pass => return Ok(false),
                Looked::Record(recorder) => {
                    self.recorder = Some(recorder);
                    return Ok(false);
                }
                Looked::Answer(response) => return self.answer(response, app, record).await,
                Looked::AnswerAndFetch(response, recorder) => {
                    tokio::spawn(self.fetch(app, recorder));
                    return self.answer(response, app, record).await;
                }
                Looked::Fetch(_) if fetched => return Ok(false),
                Looked::Fetch(recorder) => {
                    fetched = true;
                    // It goes on for the others when this client is gone or out of patience.
                    let fetch = tokio::spawn(self.fetch(app, recorder));
                    if tokio::time::timeout(WAIT, fetch).await.is_err() {
                        return Ok(false);
                    }
                }
                Looked::Load(turn) => {
                    if tokio::time::timeout(LOAD_TIMEOUT, turn).await.is_err() {
                        return Ok(false);
                    }
                }
                Looked::Wait(turn) => {
                    if tokio::time::timeout(WAIT, turn).await.is_err() {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(false)
    }

    /// Sends what the cache has.
    pub(crate) async fn answer(
        &mut self,
        cached: CachedResponse,
        app: &App,
        record: &mut Record,
    ) -> Result<bool, Refusal> {
        let response = &mut self.session.response;
        if let Err(bad) = response.read(&cached.head, self.request.method, &LIMITS) {
            tracing::error!(role = "lb", app = %app.name, reason = bad.reason, "a stored response cannot be read");
            return Ok(false);
        }
        let context = ResponseContext {
            request: self.request,
            id: self.id,
            cookie: None,
            cache_status: None,
            request_ended: true,
            stopping: self.worker.is_stopping(),
        };
        record.status = response.status;
        // HEAD, for example, gets none, whatever the cache has.
        let bodiless = response.body() == BodyLength::Empty;
        self.client.start_response(response, &context).map_err(|_| Refusal::Abort)?;
        let sent = match cached.body {
            _ if bodiless => self.send(&[], true, app).await,
            CachedBody::Memory(body) => {
                record.sent = body.len() as u64;
                self.send(&body, true, app).await
            }
            CachedBody::File(file, range) => {
                record.sent = range.end - range.start;
                self.send_file(&file, range, app).await
            }
        };
        if sent.is_err() {
            record.problem = "the client did not take the whole response";
        }
        sent.map(|()| true).map_err(|_| Refusal::Abort)
    }

    async fn send_file(
        &mut self,
        file: &Arc<File>,
        mut range: Range<u64>,
        app: &App,
    ) -> Result<(), Failure> {
        while range.start < range.end {
            let (file, from) = (Arc::clone(file), range.start);
            let length = usize::try_from(range.end - from).unwrap_or(PIECE).min(PIECE);
            let read = tokio::task::spawn_blocking(move || {
                let mut piece = vec![0; length];
                file.read_exact_at(&mut piece, from).map(|()| piece)
            });
            // The client sees that it does not get everything.
            let Ok(Ok(piece)) = read.await else { return Err(Failure::CutOff) };
            range.start += length as u64;
            self.send(&piece, false, app).await?;
        }
        self.send(&[], true, app).await
    }

    /// Sends more of the body, or its end.
    async fn send(&mut self, mut body: &[u8], ends: bool, app: &App) -> Result<(), Failure> {
        let idle = self.idle_timeout(app);
        let (client, deadline) = (&mut *self.client, &mut self.session.deadline);
        let mut last: Option<(Instant, usize)> = None;
        let mut finished = !ends;
        poll_fn(|cx| {
            if client.poll_gone(cx).is_ready() {
                return Poll::Ready(Err(Failure::Client(ClientError::Gone)));
            }
            while !body.is_empty() {
                match client.poll_write_body(cx, body).map_err(Failure::Client)? {
                    Poll::Ready(count) => body = &body[count..],
                    Poll::Pending => break,
                }
            }
            if body.is_empty() {
                if !finished {
                    finished = true;
                    client.finish_response().map_err(Failure::Client)?;
                }
                if let Poll::Ready(flushed) = client.poll_flush(cx) {
                    return Poll::Ready(flushed.map_err(Failure::Client));
                }
            }
            let left = body.len() + client.unsent();
            let last = match &mut last {
                Some((last, before)) if *before == left => *last,
                last => last.insert((Instant::now(), left)).0,
            };
            deadline.poll_at(cx, last + idle).map(|()| Err(Failure::ClientSlow))
        })
        .await
    }

    /// Asks the app for the cache alone.
    fn fetch(
        &mut self,
        app: &Arc<App>,
        recorder: Box<dyn Recorder>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let bytes = request_for_cache(self.request, &recorder.conditions());
        let mut request = RequestHead::default();
        let read = request.read(&bytes, &self.worker.shared.config.limits.head);
        let client = self.session.client;
        let forwarded = Arc::clone(&self.session.forwarded);
        let session = Session::new(client, forwarded, self.session.server_name.clone());
        let (worker, app) = (Arc::clone(self.worker), Arc::clone(app));
        Box::pin(async move {
            // A request that only just was within the limits may be beyond them now.
            if read.is_ok() {
                fetch(&worker, session, &request, app, recorder).await;
            }
        })
    }
}

/// A request for the whole of what `request` is about, that says nothing of who asks.
fn request_for_cache(request: &RequestHead, conditions: &[(&'static str, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(request.raw.len() + 128);
    bytes.extend_from_slice(b"GET ");
    bytes.extend_from_slice(request.path());
    bytes.extend_from_slice(b" HTTP/1.1\r\n");
    // Where it is missing the app's domain is filled in, as for the request itself.
    write_field(b"host", request.bytes(request.host), &mut bytes);
    for field in request.fields.iter().filter(|field| request_field_goes_on(field.kind)) {
        let name = request.bytes(field.name);
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        let conditional = name.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"if-"));
        let personal = field.kind == FieldKind::Cookie || is("authorization");
        if !personal && !conditional && !is("range") {
            write_field(name, request.bytes(field.value), &mut bytes);
        }
    }
    for (name, value) in conditions {
        write_field(name.as_bytes(), value, &mut bytes);
    }
    bytes.extend_from_slice(b"\r\n");
    bytes
}

async fn fetch(
    worker: &Arc<Worker>,
    mut session: Session,
    request: &RequestHead,
    app: Arc<App>,
    recorder: Box<dyn Recorder>,
) {
    let Some(_fetching) = Counted::up_to(&worker.shared.fetching, FETCHES) else { return };
    let started = Instant::now();
    let id = RequestId::new(&mut session.random);
    let mut client = Client::Cache;
    let mut record = Record { app: Some(app.clone()), ..Record::default() };
    let mut forwarding = Forwarding {
        worker,
        session: &mut session,
        client: &mut client,
        request,
        id: &id,
        started,
        recorder: Some(recorder),
        cache_status: None,
        site: None,
    };
    let result = forwarding.forward(app, &mut record).await;
    if let Err(refusal) = result {
        if let Refusal::Page(page) = refusal {
            record.status = page.status;
            record.problem = page.what;
        }
        // One that is gone wanted nothing more, which is no failure.
        if let Some(recorder) = forwarding.recorder.take() {
            recorder.fail();
        }
    }
    let took = (started, started.elapsed());
    finish(worker, &session, &client, request, &id, &record, took);
}
