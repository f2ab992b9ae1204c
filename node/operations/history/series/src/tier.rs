//! The resolutions at which history is stored.

use serde::{Deserialize, Serialize};

/// The time between two samples.
pub const SAMPLE_MS: u64 = 10_000;
pub(crate) const MINUTE_MS: u64 = 60_000;
pub(crate) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

/// A resolution with its retention. Each tier is downsampled from the previous one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tier {
    Hour,
    Day,
    Month,
}

impl Tier {
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Month];

    /// The length of a frame.
    pub const fn step_ms(self) -> u64 {
        match self {
            Self::Hour => SAMPLE_MS,
            Self::Day => MINUTE_MS,
            Self::Month => 30 * MINUTE_MS,
        }
    }

    pub const fn retention_ms(self) -> u64 {
        match self {
            Self::Hour => HOUR_MS,
            Self::Day => DAY_MS,
            Self::Month => 31 * DAY_MS,
        }
    }

    /// The length of a file: at most 64 frames, and a multiple of the next tier's step.
    pub(crate) const fn segment_ms(self) -> u64 {
        match self {
            Self::Hour => 10 * MINUTE_MS,
            Self::Day => HOUR_MS,
            Self::Month => DAY_MS,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Month => "month",
        }
    }

    pub(crate) const fn coarser(self) -> Option<Self> {
        match self {
            Self::Hour => Some(Self::Day),
            Self::Day => Some(Self::Month),
            Self::Month => None,
        }
    }

    pub(crate) const fn finer(self) -> Option<Self> {
        match self {
            Self::Hour => None,
            Self::Day => Some(Self::Hour),
            Self::Month => Some(Self::Day),
        }
    }
}

/// Rounds down to a multiple of `step`.
pub(crate) const fn floor(time: u64, step: u64) -> u64 {
    time - time % step
}

/// Rounds up to a multiple of `step`.
pub(crate) const fn ceil(time: u64, step: u64) -> u64 {
    floor(time.saturating_add(step - 1), step)
}
