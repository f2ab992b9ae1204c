//! A common grid for periodic timers, so that they wake their thread together.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

const MAX_STEP: Duration = Duration::from_secs(1);
/// Longer than a slot of Tokio's timer wheel.
const WHEEL_SLOT: Duration = Duration::from_millis(70);

/// Set by [`crate::monitor`]. Without it, as in simulations, timers are exact.
pub(crate) static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Sleeps until [`tick_within`].
pub async fn tick(period: Duration) {
    let due = tick_within(period);
    // Tokio interrupts its event loop for each new earliest timer. This timeout, which is dropped
    // before it wakes the thread, precedes those of most requests.
    let _ = tokio::time::timeout_at(due + WHEEL_SLOT, crate::sleep_until(due)).await;
}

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
