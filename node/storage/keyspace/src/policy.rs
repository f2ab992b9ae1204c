//! Which entries go when memory is short.
//!
//! Memory is made by emptying the segment with the oldest entries. The policy says of each of
//! them whether it stays, which means that it is appended to the newest segment.

use crate::item::Header;

/// See the [module](self).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Policy {
    /// S3-FIFO: what nobody asks for soon after it came goes first, and does not push out what
    /// is asked for often.
    #[default]
    Default,
    /// The least recently used.
    Lru,
    /// The least frequently used.
    Lfu,
    /// The oldest.
    Fifo,
    /// None. Writes are refused while the store [is full](crate::Store::is_full).
    NoEviction,
    /// The least recently used of those that expire. Without any, as [`Policy::NoEviction`].
    VolatileLru,
}

/// How often something counts as used at most, by [`Policy::Default`].
const MOST_USES: u8 = 3;
/// With how many uses something begins, by [`Policy::Lfu`]: not at the bottom, so that it is
/// not the first to go.
const FIRST_USES: u8 = 5;
/// The higher, the more uses it takes to count as one more.
const USES_FACTOR: u64 = 10;

impl Policy {
    /// Whether entries without an expiry are never evicted.
    #[inline]
    pub fn retains_persistent_keys(self) -> bool {
        matches!(self, Self::NoEviction | Self::VolatileLru)
    }

    /// The uses of a new entry.
    pub fn first_uses(self) -> u8 {
        if self == Self::Lfu { FIRST_USES } else { 0 }
    }

    /// The uses of an entry that is used once more.
    pub fn used(self, uses: u8, random: impl FnOnce() -> u64) -> u8 {
        match self {
            Self::Lfu if uses < u8::MAX => {
                // Once in so many times, as Redis counts.
                let rarely = u64::from(uses.saturating_sub(FIRST_USES)) * USES_FACTOR + 1;
                if random().is_multiple_of(rarely) { uses + 1 } else { uses }
            }
            Self::Default => MOST_USES.min(uses + 1),
            _ => uses,
        }
    }

    /// What decides about an entry beside others: the lowest go first.
    pub fn worth(self, header: &Header, now: u32) -> u64 {
        match self {
            // What was used last counts most, also when the clock has wrapped around.
            Self::Lru | Self::VolatileLru => u64::from(u32::MAX - now.wrapping_sub(header.used)),
            Self::Lfu => header.uses.into(),
            Self::Default | Self::Fifo | Self::NoEviction => 0,
        }
    }

    /// By what words settings name it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Default => "s3-fifo",
            Self::Lru => "lru",
            Self::Lfu => "lfu",
            Self::Fifo => "fifo",
            Self::NoEviction => "noeviction",
            Self::VolatileLru => "volatile-lru",
        }
    }
}
