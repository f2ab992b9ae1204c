//! What a leader knows from the responses of the other replicas.
//!
//! Each response is matched to its own request, and proves leadership as of the time when that was
//! sent. openraft's record is not used for this: it matches responses by log ID, so a late one can
//! confirm a later request, and it does not see shared heartbeats.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use openraft::{RaftMetrics, ServerState};
use parking_lot::{Mutex, MutexGuard};
use rung_proto::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::late::LatePolicy;
use crate::lease::LeaseConfig;
use crate::raft_types::{RaftMembership, Types};
use crate::status::Position;

/// Beyond this round trip, a reader on the follower would lose time by requesting the commit.
pub(crate) const NEARBY: Duration = Duration::from_millis(5);

/// Orders requests and reads, whatever the resolution of the clock.
static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);

/// Only requests that are sent from now on have this serial number or a higher one.
pub(crate) fn next_serial() -> u64 {
    NEXT_SERIAL.load(Ordering::SeqCst)
}

/// When a request was sent, and the promise that it asks for.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    at: Instant,
    serial: u64,
    pub lease_ms: Option<u32>,
    /// On the lease clock.
    lease_until: Option<Duration>,
}

impl Stamp {
    pub(crate) fn without_lease(self) -> Self {
        Self { lease_until: None, ..self }
    }
}

/// The newest responses of one replica in the current term.
pub(crate) struct Contact {
    pub sent_at: Instant,
    pub serial: u64,
    /// On the lease clock.
    pub lease_until: Option<Duration>,
    /// Near the minimum of the recent samples.
    pub round_trip: Option<Duration>,
    /// The commit that the response to one of its reads has carried.
    pub known_commit: Option<Position>,
    /// Whether openraft's next heartbeat to it is acknowledged locally.
    pub skips_heartbeat: bool,
    pub replication: Replication,
}

/// How a replica takes entries and serves reads; see [`crate::late`] and [`crate::grant`].
#[derive(Default)]
pub(crate) struct Replication {
    /// The last entry that was sent to it, and the last that it has acknowledged.
    pub sent: Option<u64>,
    pub matched: Option<u64>,
    /// No unacknowledged entry was sent before this time.
    pub unacknowledged_since: Option<Instant>,
    /// A moving average of the time that it takes to acknowledge entries.
    pub append_time: Option<Duration>,
    /// When that average last changed.
    pub acknowledged_at: Option<Instant>,
    /// When it last requested a read barrier, and last delayed a commit.
    pub read_at: Option<Instant>,
    pub slow_at: Option<Instant>,
    pub grant_until: Option<Instant>,
    /// Wakes its pipeline while that holds entries back.
    pub waker: Option<Waker>,
}

impl Replication {
    fn acknowledge(&mut self, matched: Option<u64>, sent_at: Instant) {
        if matched > self.matched {
            self.matched = matched;
            let sample = sent_at.elapsed();
            self.append_time = Some((self.append_time.unwrap_or(sample) * 7 + sample) / 8);
            self.acknowledged_at = Some(Instant::now());
            self.unacknowledged_since = (matched < self.sent).then_some(sent_at);
        }
    }
}

#[derive(Default)]
pub(crate) struct State {
    term: u64,
    pub peers: BTreeMap<NodeId, Contact>,
    /// The last commit that was sent to any replica, which may apply it before this node does.
    pub announced: Option<Position>,
    /// The last term in which this leader gave up its lease for a transfer.
    pub released_term: Option<u64>,
    /// When a read last renewed the lease ahead of time.
    pub renewed_at: Option<Instant>,
    pub late: LatePolicy,
    pub grants_paused_until: Option<Instant>,
}

impl State {
    pub(crate) fn contact(&self, term: u64, node: u64) -> Option<&Contact> {
        self.peers.get(&NodeId(node)).filter(|_| self.term == term)
    }

    /// Gives up the lease, and gives no further grants, for the rest of `term`.
    pub(crate) fn release(&mut self, term: u64) {
        self.released_term = self.released_term.max(Some(term));
    }

    /// Records that the entries up to `last` are being sent to `node`.
    pub(crate) fn record_sent(&mut self, node: NodeId, last: Option<u64>) {
        if let Some(Contact { replication, .. }) = self.peers.get_mut(&node)
            && last > replication.matched
        {
            replication.sent = last;
            replication.unacknowledged_since.get_or_insert_with(Instant::now);
        }
    }

    /// The usual time in which the fastest replica acknowledges entries.
    pub(crate) fn min_append_time(&self) -> Duration {
        self.peers.values().filter_map(|it| it.replication.append_time).min().unwrap_or_default()
    }
}

pub(crate) struct Contacts {
    state: Mutex<State>,
    pub responded: Notify,
    pub leases: Option<LeaseConfig>,
    pub election_max: Duration,
}

impl Contacts {
    pub(crate) fn new(leases: Option<LeaseConfig>, election_max: Duration) -> Self {
        Self { state: Mutex::default(), responded: Notify::new(), leases, election_max }
    }

    /// This lock is taken last.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        self.state().peers.get(&node).and_then(|it| it.round_trip).unwrap_or_default()
    }

    /// Stamps a request that is about to be sent.
    pub(crate) fn stamp(&self, to: NodeId) -> Stamp {
        let lease = self.leases.as_ref().and_then(|leases| {
            // A longer promise would delay the election after a timeout.
            let duration = leases.duration(self.round_trip(to))?.min(self.election_max);
            let millis = u32::try_from(duration.as_millis()).ok()?;
            Some((millis, (leases.clock)() + leases.usable(millis)))
        });
        let (lease_ms, lease_until) = lease.unzip();
        let serial = NEXT_SERIAL.fetch_add(1, Ordering::SeqCst);
        Stamp { at: Instant::now(), serial, lease_ms, lease_until }
    }

    /// Records that `node` followed this leader in `term` when it received a request. Only
    /// heartbeats measure the round trip, because entries wait for the disk. `matched` is the last
    /// entry that the response has acknowledged.
    pub(crate) fn record(
        &self,
        node: NodeId,
        term: u64,
        sent: Stamp,
        is_heartbeat: bool,
        matched: Option<u64>,
    ) {
        let mut state = self.state();
        if term < state.term {
            return;
        }
        if std::mem::replace(&mut state.term, term) < term {
            state.peers.clear();
        }
        let contact = state.peers.entry(node).or_insert(Contact {
            sent_at: sent.at,
            serial: sent.serial,
            lease_until: None,
            round_trip: None,
            known_commit: None,
            skips_heartbeat: false,
            replication: Replication::default(),
        });
        contact.sent_at = contact.sent_at.max(sent.at);
        contact.serial = contact.serial.max(sent.serial);
        contact.lease_until = contact.lease_until.max(sent.lease_until);
        contact.replication.acknowledge(matched, sent.at);
        if is_heartbeat {
            let sample = sent.at.elapsed();
            let previous = contact.round_trip.unwrap_or(sample);
            contact.round_trip = Some(sample.min((previous * 15 + sample) / 16));
        }
        drop(state);
        self.responded.notify_waiters();
    }

    /// Replaces openraft's next heartbeat to each replica that has responded recently.
    pub(crate) fn skip_heartbeats(&self) {
        let mut state = self.state();
        for contact in state.peers.values_mut() {
            contact.skips_heartbeat = contact.sent_at.elapsed() < self.election_max * 7 / 8;
        }
    }

    /// The latest time as of which a quorum has confirmed this leader.
    pub(crate) fn quorum_time(&self, metrics: &RaftMetrics<Types>) -> Option<Instant> {
        if metrics.state != ServerState::Leader {
            return None;
        }
        let (state, membership) = (self.state(), metrics.membership_config.membership());
        let time = |node| Some(state.contact(metrics.vote.leader_id.term, node)?.sent_at);
        let has_quorum =
            |at: &Instant| is_quorum(membership, |it| it == metrics.id || time(it) >= Some(*at));
        state.peers.keys().filter_map(|node| time(node.0)).filter(has_quorum).max()
    }
}

pub(crate) fn is_quorum(membership: &RaftMembership, includes: impl Fn(u64) -> bool) -> bool {
    let mut sets = membership.get_joint_config().iter();
    sets.all(|voters| voters.iter().filter(|it| includes(**it)).count() * 2 > voters.len())
}
