//! Limits of the operator port: failed attempts, and the connections of each address and token.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_proto::Digest;
use tokio::sync::oneshot;

/// One failure is forgiven in each such period.
const FAILURE_COST: Duration = Duration::from_secs(6);
const MAX_SOURCES: usize = 4096;
const MAX_PENDING: usize = 256;
const MAX_PENDING_PER_SOURCE: usize = 64;
/// Each stream needs a connection, so one token also gets at most half of the 64 streams.
pub const MAX_CONNECTIONS_PER_TOKEN: usize = 32;

pub struct Limiter {
    max_failures: u32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When all failures of a source are forgiven.
    forgiven_at: HashMap<IpAddr, Instant>,
    /// The connections that have not authenticated yet, oldest first. Dropping a sender evicts
    /// its connection.
    pending: Vec<(IpAddr, oneshot::Sender<()>)>,
    /// The token of each authenticated connection.
    authenticated: Vec<(Digest, Weak<()>)>,
}

/// Counts a connection as unauthenticated until it is dropped. Resolves when the connection must
/// be closed in favor of a newer one.
pub type Pending = oneshot::Receiver<()>;

/// Counts a connection against its token until it is dropped.
pub type TokenSlot = Arc<()>;

impl Limiter {
    pub fn new(max_failures: u32) -> Arc<Self> {
        Arc::new(Self { max_failures, state: Mutex::default() })
    }

    /// Admits a new connection. At a limit, it evicts the oldest one of the source with the most,
    /// so that idle connections cannot keep other clients out.
    pub fn admit(&self, peer: IpAddr) -> Pending {
        let (evict, pending) = oneshot::channel();
        let mut state = self.state.lock();
        state.pending.retain(|(_, evict)| !evict.is_closed());
        state.pending.push((source(peer), evict));
        let mut counts = HashMap::<IpAddr, usize>::new();
        for (source, _) in &state.pending {
            *counts.entry(*source).or_default() += 1;
        }
        let max = counts.values().copied().max().unwrap_or(0);
        if max > MAX_PENDING_PER_SOURCE || state.pending.len() > MAX_PENDING {
            let oldest = state.pending.iter().position(|(it, _)| counts.get(it) == Some(&max));
            if let Some(oldest) = oldest {
                state.pending.remove(oldest);
            }
        }
        pending
    }

    /// `None` if the token already has [`MAX_CONNECTIONS_PER_TOKEN`].
    pub fn admit_token(&self, token_hash: Digest) -> Option<TokenSlot> {
        let mut state = self.state.lock();
        state.authenticated.retain(|(_, slot)| slot.strong_count() > 0);
        let open = state.authenticated.iter().filter(|(hash, _)| *hash == token_hash).count();
        (open < MAX_CONNECTIONS_PER_TOKEN).then(|| {
            let slot = Arc::new(());
            state.authenticated.push((token_hash, Arc::downgrade(&slot)));
            slot
        })
    }

    /// How long a client must wait before its next attempt, if at all.
    pub fn retry_after(&self, peer: IpAddr, now: Instant) -> Option<Duration> {
        let debt = self.state.lock().forgiven_at.get(&source(peer))?.saturating_duration_since(now);
        let allowed = FAILURE_COST * self.max_failures.saturating_sub(1);
        debt.checked_sub(allowed).filter(|wait| !wait.is_zero())
    }

    pub fn record_failure(&self, peer: IpAddr, now: Instant) {
        let (source, mut state) = (source(peer), self.state.lock());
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
        assert_eq!(limiter.state.lock().forgiven_at.len(), MAX_SOURCES);
        assert!(limiter.retry_after(worst, now).is_some());
    }

    fn evicted(connections: &mut [Pending]) -> Vec<usize> {
        let closed = Err(oneshot::error::TryRecvError::Closed);
        (0..connections.len()).filter(|index| connections[*index].try_recv() == closed).collect()
    }

    #[test]
    fn a_source_at_its_limit_loses_its_own_oldest_connection() {
        let (limiter, client) = (Limiter::new(1), ip("192.0.2.1"));
        let mut open = vec![limiter.admit(ip("192.0.2.2"))];
        open.extend((0..MAX_PENDING_PER_SOURCE).map(|_| limiter.admit(client)));
        open.pop();
        open.extend([limiter.admit(client), limiter.admit(client)]);
        assert_eq!(evicted(&mut open), [1]);
    }

    #[test]
    fn a_full_port_evicts_the_oldest_connection_of_the_largest_source() {
        let (limiter, client) = (Limiter::new(1), ip("192.0.2.1"));
        let mut open = vec![limiter.admit(client)];
        let idle = |number: u32| limiter.admit(Ipv4Addr::from_bits(number % 5).into());
        open.extend((1..MAX_PENDING as u32).map(idle));
        open.push(limiter.admit(client));
        assert_eq!(evicted(&mut open), [1]);
    }
}
