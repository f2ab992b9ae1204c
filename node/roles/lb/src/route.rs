//! The second stage: decides whether the load balancer itself, a bucket, the cache or the app
//! responds to a request.

mod bucket;
mod cached;
mod cached_body;
mod fetch;
mod own_answers;

use crate::client::Client;
use crate::forward::Tunnelled;
use crate::protocol::error_page::{ErrorPage, MAINTENANCE};
use crate::protocol::request_head::Method;
use crate::request::{Forwarding, Record, Refusal};
use crate::state::metrics::count;

const READ_ONLY: ErrorPage =
    ErrorPage::new(405, "A static site supports only GET and HEAD").allow("GET, HEAD");
const BLOCKED: ErrorPage = ErrorPage::new(403, "This address is blocked");

impl Forwarding<'_> {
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
}
