//! Polls the CA's renewal information (ARI, RFC 9773). The results live in the leader's memory;
//! a new leader queries them again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rung_acme::{AcmeError, Client};
use rung_control_plane::State;
use rung_control_plane::decisions::certificates::Windows;
use rung_control_plane::decisions::certificates::schedule::Period;
use rung_host::machine::clock::now_ms;

/// The interval after an error, and for a CA without renewal information.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Bounds how long queries delay the next order.
const MAX_QUERIES_PER_PASS: usize = 10;

#[derive(Default)]
pub struct RenewalWindows {
    pub known: Windows,
    /// By the version of the certificate.
    next_poll: BTreeMap<u64, Instant>,
}

impl RenewalWindows {
    /// The versions and chains of the certificates to query now.
    pub fn due<'a>(&mut self, state: &'a State) -> Vec<(u64, &'a str)> {
        let automatic =
            state.certificates.values().filter(|it| !it.given && !it.has_sealed_chain());
        let chains: BTreeMap<u64, &str> = automatic
            .filter_map(|record| Some((record.version, record.issued.as_ref()?)))
            .filter(|(_, issued)| issued.until_ms > now_ms())
            .map(|(version, issued)| (version, issued.chain.as_str()))
            .collect();
        self.known.retain(|version, _| chains.contains_key(version));
        self.next_poll.retain(|version, _| chains.contains_key(version));
        let is_due =
            |version: &u64| self.next_poll.get(version).is_none_or(|at| *at <= Instant::now());
        chains
            .into_iter()
            .filter(|(version, _)| is_due(version))
            .take(MAX_QUERIES_PER_PASS)
            .collect()
    }

    /// Queries the windows of `due`.
    ///
    /// # Errors
    /// When the CA is unreachable or demands a pause. The remaining certificates stay due.
    pub async fn poll(&mut self, client: &Client, due: &[(u64, &str)]) -> Result<(), AcmeError> {
        for (version, chain) in due {
            let interval = match client.renewal_window(chain).await {
                Ok(Some(window)) => {
                    let period = Period { start_ms: window.start_ms, end_ms: window.end_ms };
                    self.known.insert(*version, period);
                    window.poll_after
                }
                Ok(None) => DEFAULT_INTERVAL,
                // For example, another CA issued this certificate.
                Err(error @ (AcmeError::Refused { .. } | AcmeError::Protocol(_))) => {
                    tracing::debug!(role = "lb", %error, "no renewal information");
                    DEFAULT_INTERVAL
                }
                Err(error) => {
                    self.next_poll.insert(*version, Instant::now() + DEFAULT_INTERVAL);
                    return Err(error);
                }
            };
            self.next_poll.insert(*version, Instant::now() + interval);
        }
        Ok(())
    }
}
