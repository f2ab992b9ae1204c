//! Read grants: a follower serves current reads without a request to the leader.
//!
//! While a grant lasts, the leader hides every acknowledgement of an entry from Raft until the
//! *holder* has acknowledged that entry too. So each commit is in the holder's log, and a holder
//! that has applied its whole log is current. No successor can commit meanwhile: it would need the
//! vote of the holder, which ends the grant, or of a voter that has promised not to vote.

use std::pin::pin;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::contacts::{Contacts, NEARBY, State};
use crate::group::Group;
use crate::read::blocks_elections;
use crate::report::is_changing;

/// A holder delays every commit, so a follower gets no grant if it lacks more entries than this,
const MAX_LAG: u64 = 16;
/// has left one unacknowledged for this long,
const MAX_UNACKNOWLEDGED: Duration = Duration::from_millis(20);
/// or takes longer than twice the fastest follower's time, plus this allowance for jitter.
const JITTER: Duration = Duration::from_millis(1);
/// Only writes measure that time, so the allowance grows by one part in this many without them.
const IDLE_DIVISOR: u32 = 100;
/// A follower requests grants from this surplus of reads over entries on.
const MIN_SURPLUS: u64 = 2;
const MAX_SURPLUS: u64 = 16;
/// How long [`Group::prepare_transfer`] lasts.
const TRANSFER_PAUSE: Duration = Duration::from_secs(5);

/// A grant, as the leader sends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// The end of the leader's log. The entries up to here may commit without the holder.
    index: u64,
    millis: u32,
}

/// The follower's side.
#[derive(Default)]
pub(crate) struct Holder {
    is_allowed: bool,
    held: Option<Held>,
    /// Recent reads minus recent entries, as of entry `counted_index`.
    surplus: u64,
    counted_index: u64,
}

#[derive(Clone, Copy)]
struct Held {
    term: u64,
    index: u64,
    /// On the lease clock.
    until: Duration,
}

impl Holder {
    fn count_read(&mut self, last_index: u64) {
        let entries = last_index.saturating_sub(self.counted_index);
        self.counted_index = last_index;
        self.surplus = (self.surplus + 1).saturating_sub(entries).min(MAX_SURPLUS);
    }
}

impl Group {
    /// Lets this replica request read grants. Every voter must run a release that has them.
    pub fn allow_grants(&self, is_allowed: bool) {
        self.0.holder.lock().is_allowed = is_allowed;
    }

    /// Ends read grants and sends all entries at once, for a few seconds. A leadership transfer
    /// does this too, so call it only to keep that wait out of a pause of writes.
    pub async fn prepare_transfer(&self) {
        let contacts = &self.0.peers.contacts;
        {
            let mut state = contacts.state();
            state.grants_paused_until = Some(Instant::now() + TRANSFER_PAUSE);
            state.pause_late(TRANSFER_PAUSE);
        }
        contacts.wait_for_holders(Some(u64::MAX)).await;
    }

    /// The applied index, if this follower is current by its grant.
    pub(crate) fn read_under_grant(&self) -> Option<u64> {
        let inner = &*self.0;
        let held = inner.holder.lock().held?;
        // The grant must still be valid after the end of the log was read.
        let last = inner.log.last_index();
        let index = held.index.max(last);
        let is_current = (inner.peers.contacts.leases.as_ref()?.clock)() < held.until
            && inner.log.is_unchanged_since(held.term, held.index)
            && !self.abstains()
            && self.has_applied(index);
        is_current.then(|| {
            inner.holder.lock().count_read(last);
            index
        })
    }

    /// Counts a read that needs the leader. Returns the time on the lease clock, if its request
    /// should ask for a grant.
    pub(crate) fn wants_grant(&self) -> Option<Duration> {
        let leases = self.0.peers.contacts.leases.as_ref().filter(|it| it.base.is_some())?;
        let mut holder = self.0.holder.lock();
        holder.count_read(self.0.log.last_index());
        (holder.is_allowed && holder.surplus >= MIN_SURPLUS).then(|| (leases.clock)())
    }

    /// Keeps the grant of the leader of `term`. It counts from the time of the request.
    pub(crate) fn hold_grant(&self, term: u64, grant: Grant, requested_at: Duration) {
        let Some(leases) = &self.0.peers.contacts.leases else { return };
        let until = requested_at + leases.usable(grant.millis);
        let held = &mut self.0.holder.lock().held;
        if held.is_none_or(|it| (it.term, it.until) < (term, until)) {
            *held = Some(Held { term, index: grant.index, until });
        }
    }

    /// Gives a grant to a follower that is in `term`, if that is safe and slows no commits.
    pub(crate) fn give_grant(&self, holder: NodeId, term: u64) -> Option<Grant> {
        let inner = &*self.0;
        let leases = inner.peers.contacts.leases.as_ref().filter(|_| !self.abstains())?;
        let base = leases.base?.min(leases.max).min(inner.config.election_max());
        let metrics = inner.metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        let is_voter = |node: NodeId| sets.iter().any(|it| it.contains(&node.0));
        let is_leader = || inner.log.commit_as_leader(term, &metrics.membership_config).is_some();
        if !is_leader() || is_changing(&metrics) || !is_voter(holder) || !is_voter(inner.node) {
            return None;
        }
        let mut state = inner.peers.contacts.state();
        if !state.may_grant(term, holder, inner.log.last_index()) {
            return None;
        }
        // With more than three voters, the grant also depends on the promises of others.
        let now = (leases.clock)();
        let promised = |node| Some(state.contact(term, node)?.lease_until?.saturating_sub(now));
        let is_safe = |duration: &Duration| {
            let is_loyal = |node| {
                [inner.node.0, holder.0].contains(&node) || promised(node) >= Some(*duration)
            };
            blocks_elections(&metrics, is_loyal)
        };
        let durations = state.peers.keys().filter_map(|node| promised(node.0)).chain([base]);
        let duration = durations.map(|it| it.min(base)).filter(is_safe).max()?;
        let millis = u32::try_from(duration.as_millis()).ok().filter(|it| *it > 0)?;
        let until = Instant::now() + duration;
        let recorded = &mut state.peers.get_mut(&holder)?.replication.grant_until;
        *recorded = (*recorded).max(Some(until));
        drop(state);
        // Raft has seen no acknowledgement beyond this index. The holder notices a later membership.
        let index = inner.log.last_index();
        (is_leader() && inner.log.promise().extend(term, until)).then_some(Grant { index, millis })
    }
}

impl State {
    fn may_grant(&self, term: u64, holder: NodeId, last_index: u64) -> bool {
        let Some(contact) = self.contact(term, holder.0) else { return false };
        let (it, now) = (&contact.replication, Instant::now());
        let idle = it.acknowledged_at.map(|at| now - at).unwrap_or_default();
        self.released_term < Some(term)
            && self.grants_paused_until < Some(now)
            && contact.round_trip < Some(NEARBY)
            && it.matched.is_some_and(|matched| matched + MAX_LAG >= last_index)
            && it.unacknowledged_since.is_none_or(|at| now < at + MAX_UNACKNOWLEDGED)
            && it.append_time <= Some(2 * self.min_append_time() + JITTER + idle / IDLE_DIVISOR)
    }

    /// When the last grant expires whose holder lacks entry `index`.
    fn blocked_until(&self, index: Option<u64>) -> Option<Instant> {
        let lacking = self.peers.values().map(|it| &it.replication).filter(|it| it.matched < index);
        lacking.filter_map(|it| it.grant_until).max().filter(|until| *until > Instant::now())
    }
}

impl Contacts {
    /// Waits until each holder has acknowledged entry `index`, or its grant has expired.
    pub(crate) async fn wait_for_holders(&self, index: Option<u64>) {
        #[cfg(any(test, debug_assertions, feature = "simulation"))]
        if self.leases.as_ref().is_some_and(|it| it.ignores_holders) {
            return;
        }
        loop {
            let responded = pin!(self.responded.notified());
            let Some(until) = self.state().blocked_until(index) else { return };
            // Either outcome leads to another check.
            let _ = timeout_at(until, responded).await;
        }
    }
}
