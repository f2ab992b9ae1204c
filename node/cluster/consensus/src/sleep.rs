//! The sleep of a group that has a working leader.
//!
//! A sleeping group runs no timer, and [`crate::shared_heartbeat`] replaces its heartbeats.
//! openraft does not see those, so this module applies its rules for them: a replica that has
//! recent contact grants no vote and does not campaign. Proposals and reads need no timer, so
//! they do not wake the group.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::WaitError;
use openraft::{AsyncRuntime as _, Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use rand::RngExt as _;
use rung_proto::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::contacts::Stamp;
use crate::group::Group;
use crate::message::Answer;
use crate::raft_types::Types;
use crate::runtime::Runtime;
use crate::status::{GroupRole, GroupStatus, Position};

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
    /// Present on a working leader.
    progress: Option<Progress>,
    /// When the last sleep ended.
    woke_at: Option<Instant>,
    /// The term in which this leader began a leadership transfer.
    transfer_term: Option<u64>,
}

/// How a leader's log advances, sampled once per shared heartbeat.
#[derive(Clone, Copy)]
struct Progress {
    since: Instant,
    applied: Position,
    /// When an entry was last applied, or none was pending.
    advanced_at: Instant,
    /// The entry that shared heartbeats name. It changes only when the log has rested for a
    /// period, so healthy followers know it to be committed.
    listed: Position,
}

impl Progress {
    fn sample(previous: Option<Self>, applied: Position, is_pending: bool, now: Instant) -> Self {
        match previous.filter(|it| it.applied.term == applied.term) {
            None => Self { since: now, applied, advanced_at: now, listed: applied },
            Some(it) if it.applied != applied => Self { applied, advanced_at: now, ..it },
            Some(it) if is_pending => it,
            Some(it) => Self { advanced_at: now, listed: applied, ..it },
        }
    }
}

impl Sleep {
    pub(crate) fn is_asleep(&self) -> bool {
        self.0.0.lock().is_asleep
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
        if std::mem::take(&mut state.is_asleep) {
            state.woke_at = Some(Instant::now());
            self.0.1.notify_waiters();
        }
    }

    /// Wakes the replica and lets it grant votes at once.
    pub(crate) fn revoke_lease(&self) {
        let mut state = self.0.0.lock();
        state.lease = Duration::ZERO;
        self.end(&mut state);
    }

    /// Keeps a leader awake for the rest of its term. openraft refuses proposals and sends no
    /// heartbeats once a transfer has begun, so a failed transfer ends only with an election.
    pub(crate) fn begin_transfer(&self, term: u64) {
        self.0.0.lock().transfer_term = Some(term);
        self.revoke_lease();
    }

    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.0.0.lock().transfer_term == Some(term)
    }

    /// The term of the last sleep, and the earliest time at which to campaign in it.
    pub(crate) fn election_deadline(&self) -> Option<(u64, Instant)> {
        let state = self.0.0.lock();
        Some((state.term, state.contact? + state.lease + state.timeout))
    }
}

/// The leader's last applied entry, if it is of its term and the membership is not changing.
fn settled(status: &GroupStatus, me: NodeId) -> Option<Position> {
    let leads = status.is_leader() && !status.changing && status.voters.contains(&me);
    status.applied.filter(|it| leads && it.term == status.term)
}

fn needs_quorum(metrics: &RaftMetrics<Types>) -> bool {
    let mut voters = metrics.membership_config.membership().get_joint_config().iter().flatten();
    metrics.state == ServerState::Leader && voters.any(|voter| *voter != metrics.id)
}

impl Group {
    /// Whether this replica sleeps. See [`crate::GroupConfig::sleep_after`].
    pub fn is_asleep(&self) -> bool {
        self.0.sleep.is_asleep()
    }

    /// Makes a sleeping leader ready for a proposal.
    ///
    /// openraft refuses proposals unless a quorum has recently responded to its own messages. So it
    /// is asked for heartbeats, which are acknowledged locally for the replicas that have confirmed
    /// a recent shared heartbeat. Nothing else relies on these acknowledgements.
    ///
    /// Proposals do this automatically, but concurrent ones may then overtake each other. Await
    /// this before each proposal to have them queued in the order of their first poll.
    pub async fn prepare_proposal(&self) {
        self.renew_raft_lease(self.0.config.election_max() / 2).await;
    }

    pub(crate) async fn renew_raft_lease(&self, max_age: Duration) {
        let (inner, began) = (&*self.0, Instant::now());
        let is_ready = |metrics: &RaftMetrics<Types>| {
            let age = metrics.last_quorum_acked.map(|at| at.into_inner().elapsed());
            !needs_quorum(metrics) || age.is_some_and(|age| age <= max_age.max(began.elapsed()))
        };
        while !is_ready(&inner.metrics.borrow_watched()) {
            let slept_until = {
                let state = inner.sleep.0.0.lock();
                if state.is_asleep { Some(began) } else { state.woke_at }
            };
            let timeout = inner.config.election_max() * 2 + rung_sched::allowance();
            // The proposal then reports that there is no quorum.
            if slept_until.is_none_or(|at| at.min(began).elapsed() >= timeout) {
                return;
            }
            inner.peers.contacts.skip_heartbeats();
            self.send_heartbeats();
            let wait = inner.raft.wait(Some(inner.config.heartbeat));
            if let Err(WaitError::ShuttingDown) = Box::pin(wait.metrics(is_ready, "a quorum")).await
            {
                return;
            }
        }
    }

    /// Whether the leader must refuse proposals, which local acknowledgements hide from openraft.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        let metrics = self.0.metrics.borrow_watched();
        let timeout = self.0.config.election_max() + rung_sched::allowance();
        needs_quorum(&metrics)
            && self.0.peers.contacts.quorum_time(&metrics).is_some_and(|at| at.elapsed() > timeout)
    }

    /// On an overloaded machine, waits for the renewal of a lease that has lapsed or is about to,
    /// so that the next proposal is delayed instead of refused. Call it after
    /// [`Self::prepare_proposal`].
    pub async fn wait_for_lease(&self) {
        let (lease, allowance) = (self.0.config.election_max(), rung_sched::allowance());
        if allowance.is_zero() {
            return;
        }
        let silence = |metrics: &RaftMetrics<Types>| {
            let silence = metrics.last_quorum_acked?.into_inner().elapsed();
            (needs_quorum(metrics) && silence > lease * 7 / 8).then_some(silence)
        };
        let Some(so_far) = silence(&self.0.raft.metrics().borrow_watched()) else { return };
        let wait = self.0.raft.wait(Some((lease + allowance).saturating_sub(so_far)));
        // After a timeout, the proposal reports that there is no quorum.
        let _ = Box::pin(wait.metrics(|it| silence(it).is_none(), "a lease")).await;
    }

    /// Puts a leader to sleep that has worked for `sleep_after`, and wakes a replica whose state
    /// has changed or that has lost contact. `stall` is how long this process did not run.
    /// Returns the entry that a sleeping leader names in shared heartbeats.
    pub(crate) fn update_sleep(
        &self,
        now: Instant,
        stall: Duration,
        sleep_after: Option<Duration>,
    ) -> Option<Position> {
        let inner = &*self.0;
        let mut state = inner.sleep.0.0.lock();
        let status = inner.status.borrow();
        let last = settled(&status, inner.node).filter(|it| Some(it.term) != state.transfer_term);
        let lease = inner.config.election_max();
        let is_pending = last.map(|it| it.index) != status.last;
        let progress = last.map(|it| Progress::sample(state.progress, it, is_pending, now));
        let had_led = std::mem::replace(&mut state.progress, progress).is_some();
        // Followers with stalled disks still confirm shared heartbeats, but not those of Raft.
        let working = progress.filter(|it| now < it.advanced_at + lease);
        let is_unchanged = had_led == working.is_some();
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
        } else if now >= working?.since + sleep_after? && now < acknowledged? + lease * 3 / 4 {
            *state = State {
                is_asleep: true,
                term: status.term,
                contact: acknowledged,
                lease,
                progress,
                ..State::default()
            };
        }
        working.filter(|_| state.is_asleep).map(|it| it.listed)
    }

    /// Handles a shared heartbeat on a follower or learner. Returns whether the replica follows
    /// `leader` in the term of `last`, and knows that entry to be committed.
    pub(crate) fn follow_asleep(&self, now: Instant, leader: NodeId, last: Position) -> bool {
        let inner = &*self.0;
        let mut state = inner.sleep.0.0.lock();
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
    pub(crate) fn confirm_asleep(&self, node: NodeId, term: u64, sent: Stamp) {
        let contacts = &self.0.peers.contacts;
        contacts.record(node, term, sent, true, None);
        let at = contacts.quorum_time(&self.0.metrics.borrow_watched());
        let Some(sender) = self.0.status_sender.upgrade() else { return };
        sender.send_if_modified(|status| {
            if status.is_leader() && status.term == term && !status.changing {
                status.quorum_acknowledged = status.quorum_acknowledged.max(at);
            }
            false
        });
    }

    /// The response to a candidate while the lease from shared heartbeats lasts.
    pub(crate) fn vote_refusal(&self) -> Option<Answer> {
        let vote = self.0.raft.metrics().borrow_watched().vote;
        let last = self.0.status.borrow().committed;
        let state = self.0.sleep.0.0.lock();
        (vote.leader_id.term == state.term && state.contact?.elapsed() < state.lease)
            .then(|| Answer::Vote { ballot: (&vote).into(), granted: false, last })
    }
}
