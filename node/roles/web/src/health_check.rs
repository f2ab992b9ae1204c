//! Decides whether a process may get requests. An open port proves little, because many servers
//! bind it before they load the app. Silence proves little too: some never respond to `GET /`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rung_api::page::{PageReport, PageResult};
use rung_bundle::Manifest;
use rung_outbound::GetError::NotHttp;
use tokio::time::timeout;

use crate::Predecessors;
use crate::health::{Client, TIMEOUT, Unhealthy};
use crate::home_page::{local_path, page_result};

/// How long a process without a health path may stay silent before its open port counts.
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// The first response may be an endless stream.
const BODY_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for a response that is not expected, or for which `start_timeout` leaves no more.
pub(crate) const MIN_TIMEOUT: Duration = Duration::from_millis(500);
/// A silent process may only be slow to load, so its page is requested again after these pauses.
const RECHECK_SECONDS: [u64; 3] = [5, 30, 90];
/// How long a new 5xx status that only warns delays traffic, in case the app is warming up.
const WARM_UP: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rules {
    Strict,
    /// A Compose file does not specify whether a published port speaks HTTP.
    AnyProtocol,
    /// The release was deployed when an open port or a redirect to HTTPS was enough. It must stay
    /// healthy, so it need not speak HTTP, and its health path is requested as plain HTTP.
    Legacy,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HealthError {
    #[error(transparent)]
    Unhealthy(#[from] Unhealthy),
    #[error(
        "its port is open, but it has not responded yet ({0}); `[web] health` can name another path"
    )]
    Silent(Unhealthy),
    #[error("GET {path} returned {status} with the new variables, but not with the previous ones")]
    Variables { path: String, status: u16 },
}

/// The progress of the comparison with the replaced instances.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Comparison {
    Pending,
    WarmingUp { since: Instant },
    Rejected,
    Done,
}

/// The check of one instance, with what it has learned so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HealthCheck {
    rules: Rules,
    launched: Instant,
    /// The start of the first request that got no response.
    silent_since: Option<Instant>,
    /// From now on, an open port is enough.
    has_started: bool,
    page: Option<PageReport>,
    /// For a silent page: when it was last requested, and the rechecks so far.
    rechecks: Option<(Instant, usize)>,
    comparison: Comparison,
    redirects_to_https: bool,
    /// Some health paths refuse requests that came through a proxy.
    refuses_proxies: bool,
}

impl HealthCheck {
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            launched: Instant::now(),
            silent_since: None,
            has_started: false,
            page: None,
            rechecks: None,
            comparison: Comparison::Pending,
            redirects_to_https: false,
            refuses_proxies: false,
        }
    }

    /// Starts over for a new process. If the last one was silent, the next is not awaited.
    pub fn reset(&mut self) {
        let page = self.page.filter(|it| it.result == PageResult::Silent);
        *self = Self { page, ..Self::new(self.rules) };
    }

    pub fn page(&self) -> Option<PageReport> {
        self.page
    }

    /// See [`StartContext`](crate::StartContext) for `stored` and `is_urgent`.
    pub async fn run(
        &mut self,
        address: SocketAddr,
        manifest: &Manifest,
        stored: Option<PageResult>,
        is_urgent: bool,
    ) -> Result<(), HealthError> {
        let (client, web) = (Client::new(address, manifest), &manifest.web);
        if let Some(service) = grpc_service(manifest) {
            client.check_grpc(service).await?;
        } else if let Some(path) = &web.health {
            self.check_path(client, path).await?;
        } else if self.has_started || is_urgent || is_port_enough(manifest) {
            client.connect().await?;
            self.recheck(client).await;
        } else {
            self.await_response(client, stored).await?;
        }
        self.has_started = true;
        Ok(())
    }

    async fn check_path(&mut self, mut client: Client<'_>, path: &str) -> Result<(), Unhealthy> {
        let may_use_https = self.rules != Rules::Legacy;
        client.is_https = may_use_https && (client.is_https || self.redirects_to_https);
        client.is_forwarded = !self.refuses_proxies;
        let mut response = client.get(path).await?;
        let secure = response.location.as_deref().filter(|it| it.starts_with("https://"));
        let is_same_url =
            secure.and_then(|it| local_path(&client.host(), path, it)).is_some_and(|it| it == path);
        if is_same_url && may_use_https && !client.is_https {
            (self.redirects_to_https, client.is_https) = (true, true);
            response = client.get(path).await?;
        }
        self.refuses_proxies ^= (400..500).contains(&response.status);
        let advice = match client.manifest.web.is_h2c() {
            true => "; for a gRPC server, set health = \"grpc\"",
            false => "",
        };
        match response.status {
            200..=399 => Ok(()),
            status => Err(Unhealthy::Status { path: path.to_owned(), status, advice }),
        }
    }

    /// How long optional requests may still take without causing a start timeout.
    fn spare_time(&self, manifest: &Manifest) -> Duration {
        let limit = manifest.web.start_timeout();
        limit.saturating_sub(TIMEOUT.min(limit / 2) + self.launched.elapsed())
    }

    /// Any status counts, because an API may have nothing at `/`.
    async fn await_response(
        &mut self,
        client: Client<'_>,
        stored: Option<PageResult>,
    ) -> Result<(), HealthError> {
        let now = Instant::now();
        let since = self.silent_since.unwrap_or(now);
        let remaining = match self.page.is_some() || stored == Some(PageResult::Silent) {
            true => Duration::ZERO,
            false => MAX_SILENCE.saturating_sub(now - since).min(self.spare_time(client.manifest)),
        };
        // Each attempt waits longer, so that a slow page passes too.
        let timeout = client.timeout.max((now - since) * 3).min(remaining).max(MIN_TIMEOUT);
        let body_timeout = BODY_TIMEOUT.min(timeout / 2);
        let result = match page_result(Client { timeout, body_timeout, ..client }).await {
            Ok(result) => result,
            Err(Unhealthy::Http1(_, NotHttp(_))) if self.rules != Rules::Strict => {
                PageResult::NotHttp
            }
            Err(error @ (Unhealthy::Connect(..) | Unhealthy::Http1(_, NotHttp(_)))) => {
                return Err(error.into());
            }
            Err(error @ Unhealthy::Http2(_)) if self.rules == Rules::Strict => {
                return Err(error.into());
            }
            // Some servers also drop unwanted requests, as nginx does with `return 444`.
            Err(_) if now.elapsed() >= remaining => PageResult::Silent,
            Err(error) => {
                self.silent_since = Some(since);
                return Err(HealthError::Silent(error));
            }
        };
        self.page = Some(PageReport { result, before: stored });
        self.rechecks = (result == PageResult::Silent).then(|| (Instant::now(), 0));
        Ok(())
    }

    async fn recheck(&mut self, client: Client<'_>) {
        let Some((last, count)) = self.rechecks else { return };
        if RECHECK_SECONDS.get(count).is_some_and(|pause| last.elapsed().as_secs() >= *pause) {
            self.retry_silent_page(client, TIMEOUT).await;
            self.rechecks = Some((Instant::now(), count + 1));
        }
    }

    pub async fn retry_silent_page(&mut self, client: Client<'_>, limit: Duration) {
        if let Some(page) = self.page.as_mut().filter(|it| it.result == PageResult::Silent) {
            page.result = sample_page(client, limit).await.unwrap_or(page.result);
        }
    }

    /// Compares the page of a process that has passed [`Self::run`] with its predecessors' page.
    pub async fn compare(
        &mut self,
        address: SocketAddr,
        manifest: &Manifest,
        stored: Option<PageResult>,
        predecessors: Predecessors,
    ) -> Result<(), HealthError> {
        let has_no_page = manifest.checked_page().is_none()
            && (is_port_enough(manifest) || grpc_service(manifest).is_some());
        if has_no_page || self.comparison == Comparison::Done {
            return Ok(());
        }
        let limit = match stored {
            Some(PageResult::Silent) if self.comparison == Comparison::Pending => MIN_TIMEOUT,
            _ => self.comparison_timeout(manifest),
        };
        let result = match self.page.filter(|_| self.comparison == Comparison::Pending) {
            Some(page) => Some(page.result),
            None => sample_page(Client::new(address, manifest), limit).await,
        };
        // The port has closed, which the next check reports.
        let Some(result) = result else { return Ok(()) };
        // Asking a silent predecessor would prolong the wait.
        let needs_old = match result {
            PageResult::Status(200..=299) => false,
            PageResult::Silent => stored != Some(result) && manifest.web.health.is_some(),
            _ => true,
        };
        let old = match needs_old {
            true => {
                timeout(self.comparison_timeout(manifest), predecessors.page).await.ok().flatten()
            }
            false => None,
        };
        self.page =
            Some(PageReport { result, before: old.or(self.page.map_or(stored, |it| it.before)) });

        // Only a running predecessor shows that the cause is not, for example, a database outage.
        let is_new = old.is_some_and(|old| {
            old != result && old != PageResult::Silent && !old.is_server_error()
        });
        let since = match std::mem::replace(&mut self.comparison, Comparison::Done) {
            Comparison::WarmingUp { since } => since,
            _ => Instant::now(),
        };
        let (PageResult::Status(status @ 500..), true) = (result, is_new) else { return Ok(()) };
        let path = manifest.checked_page().unwrap_or("/").to_owned();
        if predecessors.may_reject && result.is_server_error() {
            self.comparison = Comparison::Rejected;
            Err(HealthError::Variables { path, status })
        } else if since.elapsed() < WARM_UP && self.spare_time(manifest) > WARM_UP {
            self.comparison = Comparison::WarmingUp { since };
            Err(Unhealthy::Status { path, status, advice: "" }.into())
        } else {
            Ok(())
        }
    }

    /// A rejected process must not pass because its time has run out.
    fn comparison_timeout(&self, manifest: &Manifest) -> Duration {
        let max = rung_sched::stretch(TIMEOUT * 2);
        match self.comparison {
            Comparison::Rejected => max,
            _ => max.min(self.spare_time(manifest) / 2).max(MIN_TIMEOUT),
        }
    }
}

fn grpc_service(manifest: &Manifest) -> Option<&str> {
    manifest.web.proxy.as_ref()?.grpc_health.as_deref()
}

fn is_port_enough(manifest: &Manifest) -> bool {
    manifest.web.port_check || manifest.service().is_some_and(|it| it.is_tcp)
}

/// Requests the page once, with all its redirects within `limit`. `None` if the port is closed.
pub(crate) async fn sample_page(client: Client<'_>, limit: Duration) -> Option<PageResult> {
    let client = Client { timeout: limit, body_timeout: BODY_TIMEOUT.min(limit / 2), ..client };
    match timeout(limit, page_result(client)).await {
        Ok(Ok(result)) => Some(result),
        Ok(Err(Unhealthy::Connect(..))) => None,
        Ok(Err(Unhealthy::Http1(_, NotHttp(_)))) => Some(PageResult::NotHttp),
        Ok(Err(_)) | Err(_) => Some(PageResult::Silent),
    }
}

#[cfg(test)]
mod tests;
