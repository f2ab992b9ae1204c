//! The wall clock and durable file operations.

pub mod durable;

use std::time::UNIX_EPOCH;

/// Milliseconds since 1970. The clock can jump, so use `Instant` for timeouts and leases.
pub fn now_ms() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
