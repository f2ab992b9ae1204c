//! Extends the election timeout under overload and after repeated elections.
//!
//! The protocol's own timeouts are fixed. This timer only decides when a follower may act on
//! them, so it affects liveness and never safety: no lease depends on it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rung_sched::{Backoff, DelayEstimate, MAX_ALLOWANCE};
use tokio::time::Instant;

/// How long a waiver lasts, in maximum election timeouts. A leader without a quorum renews it
/// every four.
const WAIVER: u32 = 6;

/// The pure policy. `now` is any monotonic time.
#[derive(Debug)]
pub(crate) struct ElectionTimer {
    election: (Duration, Duration),
    term: u64,
    /// The last contact with this term's leader or, on the leader, with a quorum.
    contact: Option<Duration>,
    /// How late the leader's messages have been, whichever side is overloaded.
    gaps: DelayEstimate,
    elections: Backoff,
    waived_until: Duration,
}

impl ElectionTimer {
    pub(crate) fn new(election: (Duration, Duration)) -> Self {
        Self {
            election,
            term: 0,
            contact: None,
            gaps: DelayEstimate::default(),
            elections: Backoff::default(),
            waived_until: Duration::ZERO,
        }
    }

    /// Records the current term. Only an election that a timeout caused counts for the backoff.
    pub(crate) fn see_term(&mut self, now: Duration, term: u64) {
        if term <= self.term {
            return;
        }
        let timed_out = self.contact.is_some_and(|at| now.saturating_sub(at) >= self.election.1);
        if timed_out && !self.is_waived(now) {
            self.elections.record(now);
        }
        // A waiver outlives terms that nobody wins.
        (self.term, self.contact, self.gaps) = (term, None, DelayEstimate::default());
    }

    /// Records a message from the leader of `term`.
    pub(crate) fn hear_leader(&mut self, now: Duration, term: u64) {
        self.see_term(now, term);
        if term == self.term && self.contact.is_none() {
            self.waived_until = Duration::ZERO;
        }
        if term == self.term
            && let Some(last) = self.contact.replace(now)
            && let Some(late) = now.saturating_sub(last).checked_sub(self.election.0)
        {
            self.gaps.observe(now, late);
        }
    }

    /// Records, on the leader, when a quorum last responded.
    pub(crate) fn hear_quorum(&mut self, at: Duration) {
        self.contact = Some(at);
    }

    /// Discounts time in which this process did not run: the leader's messages may be queued.
    pub(crate) fn discount(&mut self, now: Duration, stall: Duration) {
        self.contact = self.contact.map(|at| (at + stall).min(now));
    }

    /// Suspends the extension, because the leader's process has exited or the leader has asked
    /// to be replaced.
    pub(crate) fn waive(&mut self, now: Duration) {
        self.waived_until = now + self.election.1 * WAIVER;
    }

    pub(crate) fn is_waived(&self, now: Duration) -> bool {
        now < self.waived_until
    }

    /// How much longer a follower must not campaign. `allowance` is that of this process.
    pub(crate) fn remaining(&self, now: Duration, allowance: Duration) -> Duration {
        let Some(contact) = self.contact.filter(|_| !self.is_waived(now)) else {
            return Duration::ZERO;
        };
        // The earliest that the protocol campaigns: the leader's lease, then the timeout.
        let base = self.election.1 + self.election.0;
        let extra = allowance.max(self.gaps.allowance(now)) + self.elections.extra(now, base);
        (contact + base + extra.min(MAX_ALLOWANCE)).saturating_sub(now)
    }
}

/// An [`ElectionTimer`] and its clock, shared by the tasks of a group.
#[derive(Clone)]
pub(crate) struct SharedTimer {
    timer: Arc<Mutex<ElectionTimer>>,
    started: Instant,
}

impl SharedTimer {
    pub(crate) fn new(election: (Duration, Duration)) -> Self {
        Self { timer: Arc::new(Mutex::new(ElectionTimer::new(election))), started: Instant::now() }
    }

    /// Calls `action` with the timer and the current time.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut ElectionTimer, Duration) -> T) -> T {
        action(&mut self.timer.lock(), self.started.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALM: Duration = Duration::ZERO;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn following() -> ElectionTimer {
        let mut timer = ElectionTimer::new((ms(250), ms(350)));
        assert_eq!(timer.remaining(ms(0), ms(500)), Duration::ZERO, "there is no leader yet");
        timer.hear_leader(ms(0), 1);
        timer
    }

    #[test]
    fn without_overload_the_timeout_is_that_of_the_protocol() {
        let mut timer = following();
        (1..=10).for_each(|beat| timer.hear_leader(ms(beat * 150), 1));
        assert_eq!(timer.remaining(ms(1500), CALM), ms(600));
        timer.hear_leader(ms(2000), 0);
        assert_eq!(timer.remaining(ms(2100), CALM), Duration::ZERO, "a stale leader is ignored");
    }

    #[test]
    fn delay_on_either_side_extends_it_unless_the_leader_has_exited() {
        let mut timer = following();
        assert_eq!(timer.remaining(ms(0), ms(400)), ms(1000));
        timer.hear_leader(ms(500), 1);
        assert_eq!(timer.remaining(ms(500), CALM), ms(1320));
        timer.waive(ms(600));
        assert_eq!(timer.remaining(ms(600), MAX_ALLOWANCE), Duration::ZERO);
    }

    #[test]
    fn a_waiver_lasts_until_there_is_a_new_leader() {
        let mut timer = following();
        timer.waive(ms(100));
        timer.see_term(ms(200), 2);
        assert!(timer.is_waived(ms(200)));
        timer.hear_leader(ms(300), 3);
        assert!(!timer.is_waived(ms(300)));
    }

    #[test]
    fn a_stall_of_the_follower_is_not_the_leaders_silence() {
        let mut timer = following();
        timer.discount(ms(5250), ms(5000));
        assert_eq!(timer.remaining(ms(5250), CALM), ms(350));
    }

    #[test]
    fn only_elections_after_a_timeout_back_off() {
        let timeouts = |has_exited| {
            let mut timer = following();
            [2, 3, 4, 5].map(|term| {
                let now = ms(term * 1000);
                if has_exited {
                    timer.waive(now);
                }
                timer.hear_leader(now, term);
                timer.remaining(now, CALM).as_millis()
            })
        };
        assert_eq!(timeouts(false), [600, 1200, 2400, 4800]);
        assert_eq!(timeouts(true), [600; 4]);
    }
}
