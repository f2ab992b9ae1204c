//! The rules by which a new instance that will not become healthy fails without waiting for its
//! start deadline. Most apply only with [`Policy::fail_fast`](super::Policy::fail_fast).

use super::{Action, Lifecycle, Millis, Phase, Then, millis};

/// One crash may be bad luck, such as a database that was not ready yet.
const MAX_CRASHES: u32 = 2;

impl Lifecycle {
    pub(crate) fn was_healthy(&self) -> bool {
        self.was_healthy
    }

    pub(crate) fn fails_fast(&self) -> bool {
        self.policy.fail_fast && !self.was_healthy
    }

    /// The number of consecutive crashes at which the instance fails.
    pub(super) fn max_crashes(&self) -> u32 {
        let max = self.policy.crashes_until_failed;
        if self.fails_fast() { max.min(MAX_CRASHES) } else { max }
    }

    pub(super) fn on_forbidden_listener(&mut self, problem: String, now: Millis) -> Vec<Action> {
        self.fail_if(self.fails_fast(), problem, now)
    }

    /// Some apps open a debug or metrics port first, so the right one gets time to appear.
    pub(super) fn on_wrong_address(&mut self, problem: String, now: Millis) -> Vec<Action> {
        let since = self.wrong_address_since.unwrap_or(now);
        let is_late = now.saturating_sub(since) >= millis(self.policy.wrong_address_timeout);
        let actions = self.fail_if(is_late && self.fails_fast(), problem, now);
        self.wrong_address_since = Some(since);
        actions
    }

    /// Unlike 503, status 500 does not mean that the app is still starting.
    pub(super) fn on_internal_error(&mut self, mut problem: String, now: Millis) -> Vec<Action> {
        let since = self.internal_error_since.unwrap_or(now);
        let timeout = self.policy.internal_error_timeout.filter(|_| !self.was_healthy);
        let expired = timeout.filter(|timeout| now.saturating_sub(since) >= millis(*timeout));
        if let Some(seconds) = expired.map(|timeout| timeout.as_secs()) {
            problem = format!("{problem} for {seconds} s; set start_timeout to wait longer");
        }
        let actions = self.fail_if(expired.is_some(), problem, now);
        self.internal_error_since = Some(since);
        actions
    }

    /// Fails a new instance if `is_fatal`. In all other cases this is one failed health check.
    fn fail_if(&mut self, is_fatal: bool, problem: String, now: Millis) -> Vec<Action> {
        if !(is_fatal && matches!(self.phase, Phase::Checking { .. })) {
            return self.on_checked(Err(problem), now);
        }
        self.problem = Some(problem);
        self.is_last_start = true;
        self.terminate(Then::Restart, now)
    }
}
