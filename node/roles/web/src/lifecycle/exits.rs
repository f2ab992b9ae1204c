//! Distinguishes a crash loop from single crashes, and from a worker that recycles itself.

use super::{Action, Lifecycle, Millis, Phase, RETRY_KILL, Then, millis};

const CRASHES_IN_A_LOOP: u32 = 3;
/// An instance that stays healthy for this long starts a new count.
const STABLE_AFTER: Millis = 120_000;
const RECOVERY_MARGIN: Millis = 10_000;

#[derive(Clone, Debug, Default)]
pub(super) struct CrashLoop {
    crashes: u32,
    /// The longest healthy period between two of the crashes.
    max_uptime: Millis,
    /// The last crash, while the instance is in a loop.
    pub cause: Option<String>,
}

impl CrashLoop {
    pub fn record_crash(&mut self, cause: Option<String>) {
        self.crashes = self.crashes.saturating_add(1);
        self.cause = cause.filter(|_| self.crashes >= CRASHES_IN_A_LOOP);
    }

    /// Records how long a process was healthy before it crashed.
    pub fn record_uptime(&mut self, uptime: Millis) {
        if self.crashes > 0 {
            self.max_uptime = self.max_uptime.max(uptime);
        }
    }

    /// Ends the loop once a process has clearly outlived those that crashed.
    pub fn record_health(&mut self, uptime: Millis) {
        if uptime >= STABLE_AFTER {
            *self = Self::default();
        } else if uptime >= 2 * self.max_uptime + RECOVERY_MARGIN {
            self.cause = None;
        }
    }
}

impl Lifecycle {
    pub fn is_crash_looping(&self) -> bool {
        self.crash_loop.cause.is_some()
    }

    /// Whether the process exited on purpose, and is about to be replaced.
    pub fn is_recycling(&self) -> bool {
        matches!(self.phase, Phase::Terminating { then: Then::Recycle, .. })
    }

    /// A command that has never outlasted its warm-up is not a worker, and fails its deploy.
    pub(super) fn on_clean_exit(&mut self, how: String, now: Millis) -> Vec<Action> {
        let may_recycle = self.policy.work_timeout.is_some() && self.was_healthy;
        self.problem = match self.phase {
            Phase::Serving { .. } if may_recycle => None,
            Phase::Checking { .. } if may_recycle => Some(how),
            _ => return self.on_exited(how, now),
        };
        self.stays_healthy = self.problem.is_none();
        (self.crash_loop, self.level) = (CrashLoop::default(), 0);
        self.phase = Phase::Terminating { then: Then::Recycle, kill_at: now + RETRY_KILL };
        vec![Action::Kill]
    }

    pub(super) fn recycle(&mut self, now: Millis) {
        let policy = &self.policy;
        let delay = if self.stays_healthy { policy.quick_restart } else { policy.backoff_first };
        self.phase = Phase::Waiting { until: now + millis(delay) };
    }
}
