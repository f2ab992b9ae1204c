//! The wall clock, for what people read and for expiry.

use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

pub use rung_system::now_ms;

/// Both clocks at the start of the membership, whose times advance monotonically from there.
static MEMBERSHIP_START: OnceLock<(Instant, u64)> = OnceLock::new();

/// Microseconds since 1970; 0 on a clock before that.
pub fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

pub fn mark_membership_start() {
    MEMBERSHIP_START.get_or_init(|| (Instant::now(), now_ms()));
}

/// How far the wall clock has been set forward since the membership started. Whole seconds, so that
/// times which are adjusted by it do not jitter.
pub(crate) fn step_ms() -> i64 {
    let Some((began, began_ms)) = MEMBERSHIP_START.get() else { return 0 };
    let elapsed_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    now_ms().wrapping_sub(began_ms.saturating_add(elapsed_ms)).cast_signed() / 1000 * 1000
}
