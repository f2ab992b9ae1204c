//! Limits for clients that have not authenticated: failed attempts and open connections.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// One failure is forgiven in each such period.
const FAILURE_COST: Duration = Duration::from_secs(6);
const MAX_SOURCES: usize = 4096;
const MAX_PENDING: usize = 256;
const MAX_PENDING_PER_SOURCE: usize = 64;

pub struct Limiter {
    max_failures: u32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When all failures of a source are forgiven.
    forgiven_at: HashMap<IpAddr, Instant>,
    /// The source of each connection that has not authenticated yet.
    pending: Vec<IpAddr>,
}

/// Counts a connection as unauthenticated until it is dropped.
pub struct Pending {
    limiter: Arc<Limiter>,
    source: IpAddr,
}

impl Limiter {
    pub fn new(max_failures: u32) -> Arc<Self> {
        Arc::new(Self { max_failures, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if a new connection must be dropped.
    pub fn admit(self: &Arc<Self>, peer: IpAddr) -> Option<Pending> {
        let (source, mut state) = (source(peer), self.state());
        let own = state.pending.iter().filter(|other| **other == source).count();
        if own >= MAX_PENDING_PER_SOURCE || state.pending.len() >= MAX_PENDING {
            return None;
        }
        state.pending.push(source);
        Some(Pending { limiter: Arc::clone(self), source })
    }

    /// How long a client must wait before its next attempt, if at all.
    pub fn retry_after(&self, peer: IpAddr, now: Instant) -> Option<Duration> {
        let debt = self.state().forgiven_at.get(&source(peer))?.saturating_duration_since(now);
        let allowed = FAILURE_COST * self.max_failures.saturating_sub(1);
        debt.checked_sub(allowed).filter(|wait| !wait.is_zero())
    }

    pub fn record_failure(&self, peer: IpAddr, now: Instant) {
        let (source, mut state) = (source(peer), self.state());
        let sources = &mut state.forgiven_at;
        if sources.len() >= MAX_SOURCES
            && !sources.contains_key(&source)
            && let Some((&mildest, _)) = sources.iter().min_by_key(|(_, at)| **at)
        {
            sources.remove(&mildest);
        }
        let forgiven_at = sources.entry(source).or_insert(now);
        *forgiven_at = now.max(*forgiven_at) + FAILURE_COST;
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut state = self.limiter.state();
        let index = state.pending.iter().position(|source| *source == self.source);
        if let Some(index) = index {
            state.pending.swap_remove(index);
        }
    }
}

/// An IPv6 client usually has a whole /64.
fn source(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn after_a_burst_of_failures_a_network_gets_one_attempt_per_period() {
        let (limiter, now) = (Limiter::new(3), Instant::now());
        for host in ["2001:db8::1", "2001:db8::2", "2001:db8::3"] {
            assert_eq!(limiter.retry_after(ip(host), now), None);
            limiter.record_failure(ip(host), now);
        }
        let client = ip("2001:db8::4");
        assert_eq!(limiter.retry_after(client, now), Some(FAILURE_COST));
        assert_eq!(limiter.retry_after(ip("2001:db8:0:1::1"), now), None);
        let later = now + FAILURE_COST;
        assert_eq!(limiter.retry_after(client, later), None);
        limiter.record_failure(client, later);
        assert_eq!(limiter.retry_after(client, later), Some(FAILURE_COST));
    }

    #[test]
    fn many_sources_neither_grow_the_table_nor_free_the_worst_one() {
        let (limiter, now) = (Limiter::new(2), Instant::now());
        let worst = ip("192.0.2.1");
        limiter.record_failure(worst, now);
        limiter.record_failure(ip("::ffff:192.0.2.1"), now);
        for number in 0..MAX_SOURCES as u32 + 10 {
            limiter.record_failure(Ipv4Addr::from_bits(number).into(), now);
        }
        assert_eq!(limiter.state().forgiven_at.len(), MAX_SOURCES);
        assert!(limiter.retry_after(worst, now).is_some());
    }

    #[test]
    fn one_source_cannot_take_all_unauthenticated_connections() {
        let (limiter, client) = (Limiter::new(1), ip("192.0.2.1"));
        let mut open = Vec::from_iter(std::iter::from_fn(|| limiter.admit(client)));
        assert_eq!(open.len(), MAX_PENDING_PER_SOURCE);
        assert!(limiter.admit(ip("192.0.2.2")).is_some());
        open.pop();
        assert!(limiter.admit(client).is_some());
    }
}
