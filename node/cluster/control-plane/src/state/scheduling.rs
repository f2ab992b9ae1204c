//! The scheduler's settings and its recorded decisions.

use serde::{Deserialize, Serialize};

use super::State;

/// How long after `ctl rebalance` optional moves start without the usual delay.
const REQUEST_MS: u64 = 60_000;

/// The cluster-wide settings of the scheduler.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Scheduling {
    /// Set by `ctl rebalance off`.
    pub paused: bool,
    /// The time of the latest `ctl rebalance`.
    pub requested_ms: Option<u64>,
}

impl Scheduling {
    /// The format that introduced the scheduler.
    pub const FORMAT: u32 = 15;

    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether an operator has just requested a rebalance.
    pub fn is_requested(&self, now_ms: u64) -> bool {
        self.requested_ms.is_some_and(|at| now_ms.abs_diff(at) < REQUEST_MS)
    }
}

impl State {
    /// Whether moves that only improve the balance are allowed.
    pub fn may_rebalance(&self) -> bool {
        self.format >= Scheduling::FORMAT && !self.scheduling.paused
    }
}
