//! Positions in the WAL.

use serde::{Deserialize, Serialize};

/// How far a copy is: the timeline of its last record, and bytes of the log.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Place {
    pub timeline: u32,
    pub position: u64,
}

/// Where a segment is in the log, in bytes, on whatever timeline.
pub(crate) fn place(segment: &str) -> Option<u64> {
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    let (timeline, rest) = segment.split_at_checked(8)?;
    number(timeline)?;
    let (log, part) = rest.get(..16)?.split_at_checked(8)?;
    Some(number(log)? << 32 | number(part)? << 24)
}
