//! The sleep of one idle group.
//!
//! A sleeping group runs no timer, and [`crate::shared_heartbeat`] replaces its heartbeats.
//! openraft does not see those, so this module applies its rules for them: a replica that has
//! recent contact grants no vote and does not campaign. Commits and linearizable reads never rely
//! on a shared heartbeat.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{AsyncRuntime as _, RaftMetrics, ServerState};
use rand::RngExt as _;
use rung_proto::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::group::Group;
use crate::message::Answer;
use crate::raft_types::Types;
use crate::runtime::Runtime;
use crate::status::{GroupRole, GroupStatus, Position};

/// Waking costs a round trip, so a leader stays awake for this many after a proposal.
const AWAKE_ROUND_TRIPS: u32 = 100;

/// Whether a replica sleeps, shared by its tasks. Its lock is taken before that of the status.
#[derive(Clone, Default)]
pub(crate) struct Sleep(Arc<(Mutex<State>, Notify)>);

#[derive(Default)]
struct State {
    is_asleep: bool,
    /// The term of the last sleep, to which the other fields refer.
    term: u64,
    /// The last contact with the leader or a quorum, plus the stalls of this process since then.
    contact: Option<Instant>,
    /// How long after `contact` votes are refused.
    lease: Duration,
    /// A follower's random election timeout, which starts when the lease ends.
    timeout: Duration,
    /// On the leader: the last entry, and since when the group has been unused.
    idle: Option<(Position, Instant)>,
    /// On the leader: the send time of the last shared heartbeat that each node confirmed.
    confirmed: BTreeMap<NodeId, Instant>,
    /// When the sleep ended, until openraft's own lease is known to be valid again.
    woke_at: Option<Instant>,
    /// The term in which this leader began a leadership transfer.
    transfer_term: Option<u64>,
    /// On the leader: the shortest round trip to a quorum of the current voters.
    round_trip: Option<Duration>,
}

impl Sleep {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.state().is_asleep
    }

    pub(crate) async fn until_awake(&self) {
        loop {
            let woken = self.0.1.notified();
            if !self.is_asleep() {
                return;
            }
            woken.await;
        }
    }

    fn end(&self, state: &mut State) {
        state.idle = None;
        if std::mem::take(&mut state.is_asleep) {
            state.woke_at = Some(Instant::now());
            self.0.1.notify_waiters();
        }
    }

    /// Records the round trip to a quorum. `None` discards the samples.
    pub(crate) fn record_round_trip(&self, sample: Option<Duration>) {
        let mut state = self.state();
        state.round_trip = sample.map(|new| state.round_trip.map_or(new, |old| old.min(new)));
    }

    /// Wakes the replica and lets it grant votes at once.
    pub(crate) fn revoke_lease(&self) {
        let mut state = self.state();
        state.lease = Duration::ZERO;
        self.end(&mut state);
    }

    /// Keeps a leader awake for the rest of its term. openraft refuses proposals and sends no
    /// heartbeats once a transfer has begun, so a failed transfer ends only with an election.
    pub(crate) fn begin_transfer(&self, term: u64) {
        self.state().transfer_term = Some(term);
        self.revoke_lease();
    }

    /// The term of the last sleep, and the earliest time at which to campaign in it.
    pub(crate) fn election_deadline(&self) -> Option<(u64, Instant)> {
        let state = self.state();
        Some((state.term, state.contact? + state.lease + state.timeout))
    }
}

/// The leader's last entry, if it is applied and no change of the members is in progress.
fn settled(status: &GroupStatus, me: NodeId) -> Option<Position> {
    let leads = status.is_leader() && !status.changing && status.voters.contains(&me);
    status.applied.filter(|it| leads && it.term == status.term && Some(it.index) == status.last)
}

impl Group {
    /// Whether this replica sleeps. See [`crate::GroupConfig::sleep_after`].
    pub fn is_asleep(&self) -> bool {
        self.0.sleep.is_asleep()
    }

    /// Wakes a sleeping leader, which takes one round trip, and restarts its idle time.
    ///
    /// Proposals do this automatically, but concurrent ones may then overtake each other. Await
    /// this before each proposal to have them queued in the order of their first poll.
    pub async fn wake(&self) {
        let sleep = &self.0.sleep;
        let woke_at = {
            let mut state = sleep.state();
            sleep.end(&mut state);
            state.woke_at
        };
        let Some(woke_at) = woke_at else { return };
        // openraft refuses proposals until a quorum has responded to one of its own heartbeats.
        let (min, max) = self.0.config.election;
        let is_ready = |metrics: &RaftMetrics<Types>| {
            metrics.state != ServerState::Leader
                || metrics.membership_config.membership().voter_ids().count() == 1
                || metrics.last_quorum_acked.is_some_and(|at| at.into_inner().0 + min / 4 > woke_at)
        };
        let left = (max * 2 + rung_sched::allowance()).saturating_sub(woke_at.elapsed());
        let wait = self.0.raft.wait(Some(left));
        // After a timeout, the proposal reports that there is no quorum.
        let _ = Box::pin(wait.metrics(is_ready, "a quorum")).await;
        sleep.state().woke_at.take_if(|at| *at == woke_at);
    }

    /// On an overloaded machine, waits for the renewal of a lease that has lapsed or is about to,
    /// so that the next proposal is delayed instead of refused. Call it after [`Self::wake`].
    pub async fn wait_for_lease(&self) {
        let (lease, allowance) = (self.0.config.election_max(), rung_sched::allowance());
        if allowance.is_zero() {
            return;
        }
        let silence = |metrics: &RaftMetrics<Types>| {
            let needs_quorum = metrics.state == ServerState::Leader
                && metrics.membership_config.membership().voter_ids().count() > 1;
            let silence = metrics.last_quorum_acked?.into_inner().0.elapsed();
            (needs_quorum && silence > lease * 7 / 8).then_some(silence)
        };
        let Some(so_far) = silence(&self.0.raft.metrics().borrow_watched()) else { return };
        let wait = self.0.raft.wait(Some((lease + allowance).saturating_sub(so_far)));
        // After a timeout, the proposal reports that there is no quorum.
        let _ = Box::pin(wait.metrics(|it| silence(it).is_none(), "a lease")).await;
    }

    /// Puts a leader to sleep that has been idle for `idle_time`, and wakes a replica whose state
    /// has changed or that has lost contact. `stall` is how long this process did not run.
    /// Returns the last entry of a sleeping leader.
    pub(crate) fn update_sleep(
        &self,
        now: Instant,
        stall: Duration,
        idle_time: Option<Duration>,
    ) -> Option<Position> {
        let inner = &*self.0;
        let mut state = inner.sleep.state();
        let status = inner.status.borrow();
        let last = settled(&status, inner.node).filter(|it| Some(it.term) != state.transfer_term);
        let lease = inner.config.election_max();
        let payback = state.round_trip.map_or(Duration::MAX, |it| it * AWAKE_ROUND_TRIPS);
        let idle_time = idle_time.map(|max| max.min(payback.max(inner.config.heartbeat)));
        let is_unchanged = last == state.idle.map(|(last, _)| last);
        let is_alone = last.is_some() && status.voters.len() == 1;
        let acknowledged = if is_alone { Some(now) } else { status.quorum_acknowledged };
        if state.is_asleep {
            if !stall.is_zero() {
                self.update_timer(|timer, now| timer.discount(now, stall));
            }
            state.contact = state.contact.map(|at| (at + stall).min(now)).max(acknowledged);
            let is_recent = |at: Instant| now < at + lease + rung_sched::allowance();
            if !is_unchanged || status.term != state.term || !state.contact.is_some_and(is_recent) {
                inner.sleep.end(&mut state);
            }
        } else if !is_unchanged {
            state.idle = last.map(|last| (last, now));
        } else if now >= state.idle?.1 + idle_time? && now < acknowledged? + lease * 3 / 4 {
            *state = State {
                is_asleep: true,
                term: status.term,
                contact: acknowledged,
                lease,
                idle: state.idle,
                round_trip: state.round_trip,
                ..State::default()
            };
        }
        last.filter(|_| state.is_asleep)
    }

    /// Handles a shared heartbeat on a follower or learner. Returns whether the replica follows
    /// `leader` in the term of `last`, and knows that entry to be committed.
    pub(crate) fn follow_asleep(&self, now: Instant, leader: NodeId, last: Position) -> bool {
        let inner = &*self.0;
        let mut state = inner.sleep.state();
        let status = inner.status.borrow();
        let follows = matches!(status.role, GroupRole::Follower | GroupRole::Learner)
            && (status.term, status.leader) == (last.term, Some(leader))
            // The status may lag behind a vote that has already been granted.
            && inner.log.newest_vote_term() <= last.term
            && status.committed >= Some(last);
        if !follows {
            return false;
        }
        if !state.is_asleep || state.term != last.term {
            if inner.returning.is_true() {
                return false;
            }
            let (min, lease) = inner.config.election;
            let timeout = Runtime::thread_rng().random_range(min..lease);
            *state = State { is_asleep: true, term: last.term, lease, timeout, ..State::default() };
        }
        state.contact = Some(now);
        self.hear(last.term);
        true
    }

    /// Records on the leader of `term` that `node` confirmed a shared heartbeat. The status is
    /// updated without a notification, so that its watchers stay idle.
    pub(crate) fn confirm_asleep(&self, node: NodeId, term: u64, sent_at: Instant) {
        let mut state = self.0.sleep.state();
        let Some(sender) = self.0.status_sender.upgrade().filter(|_| state.term == term) else {
            return;
        };
        let newest = state.confirmed.entry(node).or_insert(sent_at);
        *newest = sent_at.max(*newest);
        sender.send_if_modified(|status| {
            if status.is_leader() && status.term == term && !status.changing {
                let voters = &status.voters;
                let times = || voters.iter().filter_map(|it| state.confirmed.get(it).copied());
                let own = usize::from(voters.contains(&self.0.node));
                let has_quorum =
                    |at: &Instant| own + times().filter(|it| it >= at).count() > voters.len() / 2;
                let at = times().filter(has_quorum).max();
                status.quorum_acknowledged = status.quorum_acknowledged.max(at);
            }
            false
        });
    }

    /// The response to a candidate while the lease from shared heartbeats lasts.
    pub(crate) fn vote_refusal(&self) -> Option<Answer> {
        let vote = self.0.raft.metrics().borrow_watched().vote;
        let last = self.0.status.borrow().committed;
        let state = self.0.sleep.state();
        (vote.leader_id.term == state.term && state.contact?.elapsed() < state.lease)
            .then(|| Answer::Vote { ballot: (&vote).into(), granted: false, last })
    }
}
