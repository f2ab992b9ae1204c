//! Requests that a cache may answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::client::ResponseContext;
use crate::config::cache::{Asked, Cache, CachedBody, CachedResponse, Looked};
use crate::protocol::head::{BodyLength, HeadLimits, MAX_FIELDS};
use crate::protocol::request_head::Method;
use crate::request::{Forwarding, Record, Refusal};
use crate::route::bucket::is_signed;
use crate::state::rate_limit::RateLimiter;
use crate::state::snapshot::App;
use crate::state::upstream::Failure;

/// How often a request asks the cache, waits included, before the app answers it.
const LOOKS: usize = 6;
/// How long it waits for what is fetched for others too.
const WAIT: Duration = Duration::from_secs(5);
/// How long a request waits for the static files of a new release.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Stored heads were read before, and have got a few lines more.
const LIMITS: HeadLimits =
    HeadLimits { head_bytes: 64 * 1024, target_bytes: 0, fields: MAX_FIELDS };

impl Forwarding<'_> {
    /// Whether the client has its response. Otherwise the request has not reached the app yet.
    /// `limiter` is taken and applied unless the request is for a static file.
    pub(crate) async fn ask_cache(
        &mut self,
        cache: &dyn Cache,
        app: &Arc<App>,
        limiter: &mut Option<&RateLimiter>,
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
        for _ in 0..LOOKS {
            let host = match self.request.bytes(self.request.host) {
                b"" => self.session.server_name.as_deref().unwrap_or(&app.domain).as_bytes(),
                host => host,
            };
            let (https, has_cdn) = (self.session.forwarded.https, app.has_cdn);
            let looked = cache.look(&Asked {
                app: name,
                is_bucket,
                has_cdn,
                https,
                host,
                head: self.request,
            });
            if !matches!(looked, Looked::File(_) | Looked::Load(_)) {
                self.admit(limiter.take())?;
            }
            match looked {
                Looked::Pass => return Ok(false),
                Looked::Record(recorder) => {
                    return Box::pin(self.record(app, recorder, record)).await;
                }
                Looked::Answer(response) | Looked::File(response) => {
                    return self.answer(response, app, record).await;
                }
                Looked::AnswerAndFetch(response, recorder) => {
                    self.revalidate(app, recorder);
                    return self.answer(response, app, record).await;
                }
                Looked::Probe(recorder) => self.revalidate(app, recorder),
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
        self.answer_with_cookie(cached, None, app, record).await
    }

    /// The same, with the cookie that binds the client to an instance.
    pub(crate) async fn answer_with_cookie(
        &mut self,
        cached: CachedResponse,
        cookie: Option<&str>,
        app: &App,
        record: &mut Record,
    ) -> Result<bool, Refusal> {
        let response = &mut self.session.response;
        if let Err(bad) = response.read(&cached.head, self.request.method, &LIMITS) {
            tracing::error!(role = "lb", app = %app.name, reason = bad.reason,
                "cannot read a cached response");
            return Ok(false);
        }
        let context = ResponseContext {
            request: self.request,
            id: self.id,
            cookie,
            cache_status: None,
            request_ended: true,
            stopping: self.worker.is_stopping(),
        };
        record.status = response.status;
        // HEAD, for example, gets none, whatever the cache has.
        let bodiless = response.body() == BodyLength::Empty;
        self.client.start_response(response, &context).map_err(|_| Refusal::Abort)?;
        let body = if bodiless { CachedBody::Memory(Bytes::new()) } else { cached.body };
        let sent = self.send_body(body, app, &mut record.sent).await;
        record.problem = match sent {
            Ok(()) => return Ok(true),
            Err(Failure::CutOff) => "the response was truncated",
            Err(_) => "the client did not read the whole response",
        };
        Err(Refusal::Abort)
    }
}
