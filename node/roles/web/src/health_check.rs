//! Decides whether a process may get requests. An open port proves little, because many servers
//! bind it before they load the app.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rung_bundle::Manifest;

use crate::health::{Client, TIMEOUT, Unhealthy};
use crate::health_h2c::Unhealthy::Http2;
use crate::home_page::local_path;

/// How long a process that need not respond may stay silent before its open port counts.
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// The first response may be an endless stream.
const BODY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rules {
    Strict,
    /// A Compose file does not specify whether a published port speaks HTTP.
    MayBeSilent,
    /// The release was deployed when an open port or a redirect to HTTPS was enough. It must stay
    /// healthy, so it may be silent, and its health path is requested as plain HTTP.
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
}

/// The check of one instance, with what it has learned so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HealthCheck {
    rules: Rules,
    launched: Instant,
    /// The start of the first request that got no response.
    silent_since: Option<Instant>,
    has_responded: bool,
    /// A process never responded, so the next ones are not awaited.
    is_mute: bool,
    redirects_to_https: bool,
}

impl HealthCheck {
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            launched: Instant::now(),
            silent_since: None,
            has_responded: false,
            is_mute: false,
            redirects_to_https: false,
        }
    }

    /// Starts over for a new process.
    pub fn reset(&mut self) {
        *self = Self { is_mute: self.is_mute, ..Self::new(self.rules) };
    }

    pub async fn run(
        &mut self,
        address: SocketAddr,
        manifest: &Manifest,
    ) -> Result<(), HealthError> {
        let (client, web) = (Client::new(address, manifest), &manifest.web);
        if let Some(service) = web.proxy.as_ref().and_then(|it| it.grpc_health.as_deref()) {
            client.check_grpc(service).await?;
        } else if let Some(path) = &web.health {
            self.check_path(client, path).await?;
        } else if self.has_responded
            || self.is_mute
            || manifest.service().is_some_and(|it| it.is_tcp)
        {
            client.connect().await?;
        } else {
            self.await_response(client).await?;
        }
        Ok(())
    }

    async fn check_path(&mut self, mut client: Client<'_>, path: &str) -> Result<(), Unhealthy> {
        let may_use_https = self.rules != Rules::Legacy;
        client.is_https = may_use_https && (client.is_https || self.redirects_to_https);
        let mut response = client.get(path).await?;
        let secure = response.location.as_deref().filter(|it| it.starts_with("https://"));
        let is_same_url =
            secure.and_then(|it| local_path(&client.host(), path, it)).is_some_and(|it| it == path);
        if is_same_url && may_use_https && !client.is_https {
            (self.redirects_to_https, client.is_https) = (true, true);
            response = client.get(path).await?;
        }
        let advice = match client.manifest.web.is_h2c() {
            true => "; for a gRPC server, set health = \"grpc\"",
            false => "",
        };
        match response.status {
            200..=399 => Ok(()),
            status => Err(Unhealthy::Status { path: path.to_owned(), status, advice }),
        }
    }

    /// Any status counts, because an API may have nothing at `/`.
    async fn await_response(&mut self, client: Client<'_>) -> Result<(), HealthError> {
        let (manifest, now) = (client.manifest, Instant::now());
        let since = self.silent_since.unwrap_or(now);
        let start_timeout = manifest.web.start_timeout();
        let last_chance = self.launched + start_timeout.saturating_sub(TIMEOUT);
        let deadline = last_chance.min(since + MAX_SILENCE);
        let waived_at = (self.rules != Rules::Strict).then_some(deadline);
        // Each attempt waits longer, so that a slow page passes too.
        let timeout = client.timeout.max((now - since) * 3);
        let timeout = waived_at.map_or(timeout, |at| timeout.min(at - now).max(BODY_TIMEOUT));
        let client = Client { timeout, body_timeout: BODY_TIMEOUT, ..client };
        match client.get(manifest.checked_page().unwrap_or("/")).await {
            Ok(_) => {}
            // Some gRPC servers reset a stream that is not a call.
            Err(Unhealthy::Http2(Http2(error))) if error.is_remote() => {}
            Err(Unhealthy::NotHttp(..)) if waived_at.is_some() => {}
            Err(error @ Unhealthy::Connect(..)) => return Err(error.into()),
            Err(_) if waived_at.is_some_and(|at| at <= Instant::now()) => self.is_mute = true,
            // Some servers drop unwanted requests on purpose, as nginx does with `return 444`.
            Err(Unhealthy::Closed(_)) if deadline <= now && now.elapsed() < TIMEOUT => {
                self.is_mute = true;
            }
            Err(error) => {
                self.silent_since = Some(since);
                return Err(HealthError::Silent(error));
            }
        }
        self.has_responded = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
