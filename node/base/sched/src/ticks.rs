//! A common grid for periodic timers, so that they wake their thread together.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

const MAX_STEP: Duration = Duration::from_secs(1);

/// Set by [`crate::monitor`]. Without it, as in simulations, timers are exact.
pub(crate) static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// The last point of the grid that is at most `period` from now.
pub fn tick_within(period: Duration) -> Instant {
    align(period, Duration::ZERO)
}

/// The point of the grid that is closest to `period` from now.
pub fn tick_after(period: Duration) -> Instant {
    align(period, period.min(MAX_STEP) / 2)
}

fn align(period: Duration, slack: Duration) -> Instant {
    let exact = Instant::now() + period;
    let Some(origin) = ORIGIN.get() else { return exact };
    let excess = (exact + slack - *origin).as_nanos().checked_rem(period.min(MAX_STEP).as_nanos());
    exact + slack - Duration::from_nanos(excess.unwrap_or(0) as u64)
}
