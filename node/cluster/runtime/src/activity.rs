//! Tracks the client work that a planned change of a primary would interrupt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Work that ended this recently is likely to recur before the scheduler has acted on a report.
const RECENT: Duration = Duration::from_secs(10);

/// The work in progress on one store. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Activity(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// When each guard's grace period ends, and a unique number.
    guards: BTreeSet<(Instant, u64)>,
    last_number: u64,
    last_busy: Option<Instant>,
}

/// One piece of work, such as a transaction or a subscription. Dropping it ends the work.
#[derive(Debug)]
pub struct ActivityGuard {
    activity: Activity,
    key: (Instant, u64),
    grace: Duration,
}

impl Activity {
    /// Begins work for which a handover would wait up to `grace`.
    #[must_use]
    pub fn begin(&self, grace: Duration) -> ActivityGuard {
        let (overdue_at, mut state) = (Instant::now() + grace, self.0.lock());
        state.last_number += 1;
        let key = (overdue_at, state.last_number);
        state.guards.insert(key);
        ActivityGuard { activity: self.clone(), key, grace }
    }

    /// Begins, continues or ends the work of `guard`. `None` ends it.
    pub fn update(&self, guard: &mut Option<ActivityGuard>, grace: Option<Duration>) {
        if guard.as_ref().map(|guard| guard.grace) != grace {
            *guard = grace.map(|grace| self.begin(grace));
        }
    }

    /// Whether current or recent work has outlasted its grace period.
    pub fn is_busy(&self) -> bool {
        self.is_busy_at(Instant::now())
    }

    fn is_busy_at(&self, now: Instant) -> bool {
        let state = self.0.lock();
        state.guards.first().is_some_and(|(overdue_at, _)| *overdue_at <= now)
            || state.last_busy.is_some_and(|at| now < at + RECENT)
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let (now, mut state) = (Instant::now(), self.activity.0.lock());
        state.guards.remove(&self.key);
        if self.key.0 <= now {
            state.last_busy = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn work_counts_only_after_its_grace_period() {
        let activity = Activity::default();
        let guard = activity.begin(HOUR);
        assert!(!activity.is_busy());
        assert!(activity.is_busy_at(Instant::now() + HOUR));
        drop(guard);
        assert!(!activity.is_busy() && !activity.is_busy_at(Instant::now() + HOUR));
    }

    #[test]
    fn overdue_work_counts_for_a_while_after_it_has_ended() {
        let (activity, mut guard, began) = (Activity::default(), None, Instant::now());
        for grace in [Some(HOUR), Some(Duration::ZERO), None] {
            activity.update(&mut guard, grace);
        }
        assert!(activity.is_busy_at(began + RECENT / 2));
        assert!(!activity.is_busy_at(Instant::now() + RECENT));
    }
}
