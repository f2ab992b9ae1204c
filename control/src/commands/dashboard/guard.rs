//! Decides which requests `ctl dashboard` accepts.
//!
//! Any local user and any web page can reach a loopback port. The session secret is a bearer
//! token rather than a cookie, since browsers send a cookie to every port of its host.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST};
use ring::rand::{SecureRandom, SystemRandom};
use rung_api::{Change, without_port};
use rung_proto::{Code, Failure};

use crate::client::sha256;

/// The ticket in the printed link, and the session secret that it is exchanged for once.
pub struct Secrets {
    ticket: String,
    session: String,
    is_redeemed: AtomicBool,
}

impl Secrets {
    pub fn random() -> Result<Self, Failure> {
        Ok(Self { ticket: random()?, session: random()?, is_redeemed: AtomicBool::new(false) })
    }

    pub fn ticket(&self) -> &str {
        &self.ticket
    }

    /// The session secret, for the first request that has the ticket.
    pub fn redeem(&self, headers: &HeaderMap) -> Option<&str> {
        let is_first =
            has_bearer(headers, &self.ticket) && !self.is_redeemed.swap(true, Ordering::SeqCst);
        is_first.then_some(&self.session)
    }

    pub fn has_session(&self, headers: &HeaderMap) -> bool {
        has_bearer(headers, &self.session)
    }
}

fn random() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled
        .map_err(|_| Failure::new(Code::Internal, "the system's random number generator failed"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// Compares hashes, so that timing reveals nothing about the secret.
fn has_bearer(headers: &HeaderMap, secret: &str) -> bool {
    let given = headers.get(AUTHORIZATION).and_then(|it| it.as_bytes().strip_prefix(b"Bearer "));
    given.is_some_and(|given| sha256(given) == sha256(secret.as_bytes()))
}

/// Rules out DNS rebinding. The port may differ from ours behind an SSH tunnel.
pub fn is_loopback_host(headers: &HeaderMap) -> bool {
    let mut hosts = headers.get_all(HOST).iter();
    let (Some(host), None) = (hosts.next(), hosts.next()) else { return false };
    let name = without_port(host.to_str().unwrap_or_default());
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

pub fn is_cross_site(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none")
}

/// Whether a page reads this path below `/api/v1/`. The Unix socket would also return passwords.
pub fn is_relayed_path(path: &str) -> bool {
    matches!(
        path.split('/').collect::<Vec<_>>()[..],
        ["status" | "top" | "events" | "doctor" | "history" | "operations" | "login"]
            | ["operations" | "can-lose", _]
            | ["capacity"]
            | ["apps", _, "env"]
            | ["logs", "search"]
            | ["routes"]
            | ["roles", "db" | "queue" | "cache" | "redis" | "files"]
            | ["roles", "db", _, "shards"]
            | ["roles", "web", "cron"]
            | ["roles", "web", "releases" | "runs", _]
            | ["roles", "worker", "scaling"]
            | ["roles", "lb", "certificates"]
            | ["roles", "control", "backup" | "alerts"]
    )
}

/// Whether a page makes this change. None of them deletes a store.
pub fn is_relayed_change(change: &Change) -> bool {
    match change {
        Change::Promote { consent, .. } => !consent.data_loss,
        Change::ScaleWeb { .. }
        | Change::ScaleProcesses { .. }
        | Change::Rollback { .. }
        | Change::Restart { .. }
        | Change::SetEnv { .. }
        | Change::RunCron { .. }
        | Change::Drain { .. }
        | Change::Cordon { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_and_localhost_are_accepted_as_hosts() {
        let accepts =
            |host: &str| is_loopback_host(&HeaderMap::from_iter([(HOST, host.parse().unwrap())]));
        for host in ["127.0.0.1:7480", "127.9.9.9", "[::1]:7480", "LocalHost:9000"] {
            assert!(accepts(host), "{host}");
        }
        for host in ["", "evil.test:7480", "127.0.0.1.evil.test", "localhost.evil.test", "10.0.0.1"]
        {
            assert!(!accepts(host), "{host}");
        }
        assert!(!is_loopback_host(&HeaderMap::new()));
    }
}
