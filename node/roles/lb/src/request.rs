//! One request as all stages see it: its context, its app and its result.
//!
//! The app is looked up here, because a request that waits must find it again in each new table.

pub(crate) mod recording;
pub(crate) mod report;
pub(crate) mod rollout;
pub(crate) mod session;
pub(crate) mod traced;
pub(crate) mod trusted_proxy;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_proto::outcome;

use crate::client::Client;
use crate::protocol::error_page::ErrorPage;
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::request::recording::Recording;
use crate::request::session::Session;
use crate::state::instance::Instance;
use crate::state::shared::Worker;
use crate::state::snapshot::{App, Routed, host_key};

const NO_APPS: ErrorPage =
    ErrorPage::new(404, "No app is deployed here yet; `ctl deploy` deploys one");
const GONE: ErrorPage = ErrorPage::new(410, "This preview was removed");
const UNKNOWN_HOST: ErrorPage = ErrorPage::new(404, "No app has this host name and path");
const AMBIGUOUS_PATH: ErrorPage = ErrorPage::new(400, "The path is ambiguous");
const MISDIRECTED: ErrorPage =
    ErrorPage::new(421, "The TLS connection was established for another app's host name");

/// Never sent: the request continues to the app.
pub(crate) const NOT_IN_BUCKET: ErrorPage = ErrorPage::new(404, "The bucket has no such file");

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

impl Forwarding<'_> {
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
}
