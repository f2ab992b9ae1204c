//! Recovery targets inside a migration, which commits on one shard after another.

use std::collections::BTreeSet;

use rung_pages::archive::Moment;
use rung_proto::{Code, Failure};
use rung_sql::sharding::JoinError;

/// Discarding more commits than these is the operator's decision.
const MAX_BACK_MS: u64 = 180_000;
/// Each step costs a replay. The shards normally commit milliseconds apart, and seconds apart
/// during a failover.
const STEPS_BACK_MS: [u64; 8] = [20, 100, 400, 1500, 5000, 15_000, 60_000, MAX_BACK_MS];

/// The times to try instead of `at_ms`, the latest first. They include the `ends` of the shards'
/// data, since a shard that lacks the migration often ends just before it.
pub fn earlier_times(at_ms: u64, ends: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let steps = STEPS_BACK_MS.into_iter().map(|back| at_ms.saturating_sub(back));
    let times = BTreeSet::from_iter(steps.chain(ends));
    times.range(at_ms.saturating_sub(MAX_BACK_MS)..at_ms).rev().copied().collect()
}

/// Describes what a restore has skipped by choosing the earlier time `at_ms`.
pub fn skipped(at_ms: u64) -> String {
    format!("the commits after {}: at the target time, {}", Moment(at_ms), JoinError::Migrated)
}

/// None of the times before `at_ms` could be restored either.
pub fn unrestorable(at_ms: u64) -> Failure {
    Failure::new(Code::NotFound, format!("the shards are inconsistent at {}", Moment(at_ms)))
        .because(JoinError::Migrated)
        .next("choose a time before or after that change with --at")
}
