//! The record of a clock correction; see [`crate::decisions::clock`].

/// The kind of the event that records a correction.
pub const EVENT: &str = "clock-corrected";
/// Smaller errors pass with time, and may be differences between the nodes' clocks.
pub const TOLERANCE_MS: u64 = 3_600_000;
