//! Whose turn it is after an election that nobody won.
//!
//! Voters ask for votes after times drawn at random. Where these differ by less than a
//! request for a vote travels, two voters that are left of three take each other's votes.
//! So after a term that nobody won they take turns: one may ask at once, the next after what
//! that one needs at most. The order is another one in each term, in case the first is dead
//! or lacks entries.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::{AsyncRuntime as _, Raft};
use rand::RngExt as _;
use rung_proto::NodeId;
use rung_sched::{sleep_until, tick_within};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::GroupConfig;
use crate::election_timer::SharedTimer;
use crate::raft_types::Types;
use crate::replica::Replica;
use crate::returning::Returning;
use crate::runtime::Runtime;
use crate::sleep::Sleep;
use crate::status::{GroupRole, GroupStatus};

/// How long the task sleeps when only a change of the status can concern it.
const IDLE: Duration = Duration::from_secs(3600);

/// How long a voter lets others ask first. `longest` is the longest election timeout: the
/// first asks within that, and its request, after a round of pre-votes, comes to the next
/// within another one.
fn waits(
    voters: &BTreeSet<NodeId>,
    lost: Option<NodeId>,
    me: NodeId,
    term: u64,
    longest: Duration,
) -> Duration {
    let candidates: Vec<NodeId> =
        voters.iter().copied().filter(|voter| Some(*voter) != lost).collect();
    let Some(place) = candidates.iter().position(|voter| *voter == me) else {
        return Duration::ZERO;
    };
    let count = candidates.len() as u64;
    let rank = (place as u64 + term) % count;
    match u32::try_from(rank) {
        Ok(0) | Err(_) => Duration::ZERO,
        Ok(rank) => longest * (rank + 1),
    }
}

/// Switches openraft's election timer on or off. Every switch wakes openraft, even without a change.
fn enable_elections(raft: &Raft<Types, Replica>, is_enabled: bool) {
    if raft.runtime_config().is_elect_enabled() == is_enabled {
        return;
    }
    raft.runtime_config().elect(is_enabled);
    if is_enabled {
        // The timer fires once per deadline, which may have been while elections were briefly
        // disabled. If the queue is full, its messages move the deadline.
        let _ = tokio::task::unconstrained(raft.trigger().tick()).now_or_never();
    }
}

/// Decides when this voter may campaign: in its turn, and not before its election timer allows.
pub(crate) struct Turns {
    me: NodeId,
    config: GroupConfig,
    returning: Returning,
    timer: Option<SharedTimer>,
    term: u64,
    last_leader: Option<NodeId>,
    /// The last term in which this node was elected.
    led_term: Option<u64>,
    turn: Option<Instant>,
    /// When elections are enabled, once nothing else forbids them.
    resume_at: Option<Instant>,
}

impl Turns {
    pub(crate) fn new(
        me: NodeId,
        config: &GroupConfig,
        returning: Returning,
        timer: Option<SharedTimer>,
    ) -> Self {
        Self {
            me,
            config: config.clone(),
            returning,
            timer,
            term: 0,
            last_leader: None,
            led_term: None,
            turn: None,
            resume_at: None,
        }
    }

    /// Enables and disables elections until the group stops. No other task may enable them.
    pub(crate) async fn run(
        mut self,
        raft: Raft<Types, Replica>,
        mut status: watch::Receiver<GroupStatus>,
        sleep: Sleep,
    ) {
        self.term = status.borrow().term;
        let mut returning = self.returning.subscribe();
        let mut due = Instant::now();
        let mut wake = pin!(sleep_until(due));
        loop {
            let now = Instant::now();
            let (hold, is_leader) = {
                let status = status.borrow_and_update();
                if matches!(status.role, GroupRole::Stopped(_)) {
                    return;
                }
                self.update_turn(now, &status);
                (self.hold(&status, now.saturating_duration_since(due)), status.is_leader())
            };
            if sleep.is_asleep() {
                enable_elections(&raft, false);
                self.resume_at = None;
                sleep.until_awake().await;
                due = Instant::now();
                continue;
            }
            // openraft's own election timeout expires during a sleep.
            let deadline = sleep.election_deadline().filter(|(term, _)| *term == self.term);
            let hold = deadline.map_or(hold, |(_, at)| hold.max(at.saturating_duration_since(now)));
            // A replica that has yet to return stays out of elections altogether. A leader would
            // campaign when its leadership transfer is slow; its followers decide that instead.
            let is_excluded = *returning.borrow_and_update() || is_leader || self.turn.is_some();
            let hold = self.add_jitter(now, hold, is_excluded);
            enable_elections(&raft, !is_excluded && hold.is_zero());
            // Heartbeats and waivers change the timer without waking this task.
            let poll =
                tick_within(if self.timer.is_some() { self.config.election.0 } else { IDLE });
            let next = if hold.is_zero() { poll } else { poll.min(now + hold) };
            let next = self.turn.map_or(next, |turn| turn.min(next));
            if due <= now || next < due {
                due = next;
                wake.set(sleep_until(due));
            }
            tokio::select! {
                biased;
                changed = status.changed() => if changed.is_err() { return },
                _ = returning.changed() => {}
                () = &mut wake => {}
            }
        }
    }

    /// Extends a `hold` that has ended by a random time. openraft's own random timeout may have
    /// expired by then, so followers that last heard the leader together would split the vote.
    fn add_jitter(&mut self, now: Instant, hold: Duration, is_excluded: bool) -> Duration {
        if is_excluded || !hold.is_zero() {
            self.resume_at = None;
            return hold;
        }
        let jitter =
            || Runtime::thread_rng().random_range(Duration::ZERO..=self.config.election.0 / 7);
        self.resume_at.get_or_insert_with(|| now + jitter()).saturating_duration_since(now)
    }

    fn update_turn(&mut self, now: Instant, status: &GroupStatus) {
        if status.leader.is_some() {
            if status.is_leader() && self.led_term.replace(status.term) != Some(status.term) {
                tracing::info!(group = self.config.name, term = status.term, "elected leader");
            }
            (self.last_leader, self.turn) = (status.leader, None);
        } else if status.term > self.term && !self.returning.is_true() {
            let longest = self.config.election_max();
            let wait = waits(&status.voters, self.last_leader, self.me, status.term, longest);
            // A voter may delay its vote this long, until its promise has expired.
            let wait = if status.role == GroupRole::Candidate { wait.max(longest) } else { wait };
            // Under overload the votes of this term may still be on their way.
            let is_waived = |timer: &SharedTimer| timer.with(|timer, now| timer.is_waived(now));
            let is_urgent = self.timer.as_ref().is_some_and(is_waived);
            let allowance = if is_urgent { Duration::ZERO } else { rung_sched::allowance() };
            self.turn = Some(now + wait + allowance);
        }
        self.turn = self.turn.filter(|turn| *turn > now);
        self.term = status.term;
    }

    /// How long the election timer forbids a campaign. `late` is how late this task woke.
    fn hold(&self, status: &GroupStatus, late: Duration) -> Duration {
        let Some(timer) = &self.timer else {
            return Duration::ZERO;
        };
        timer.with(|timer, now| {
            timer.see_term(now, status.term);
            if status.is_leader() {
                if let Some(acknowledged) = status.quorum_acknowledged {
                    timer.hear_quorum(now.saturating_sub(acknowledged.elapsed()));
                }
                return Duration::ZERO;
            }
            if late > self.config.heartbeat {
                timer.discount(now, late);
            }
            timer.remaining(now, rung_sched::allowance())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_voter_asks_at_once_and_the_others_after_each_other() {
        let voters: BTreeSet<NodeId> = (1..=5).map(NodeId).collect();
        let longest = Duration::from_millis(100);
        for term in 7..12 {
            let mut all: Vec<u128> = (1..=5)
                .filter(|me| *me != 2)
                .map(|me| waits(&voters, Some(NodeId(2)), NodeId(me), term, longest).as_millis())
                .collect();
            assert_eq!(all.iter().position(|wait| *wait == 0), Some((8 - term as usize % 4) % 4));
            all.sort_unstable();
            assert_eq!(all, [0, 200, 300, 400], "term {term}");
        }
        // Who does not vote has nothing to wait for.
        assert!(waits(&voters, None, NodeId(9), 7, longest).is_zero());
    }
}
