//! The restorable points of a store, whose shards are uploaded independently.

use std::ops::RangeInclusive;

use super::index::{Chain, ShardIndex, StoreIndex, Unrestorable};

/// How often the marker of an idle store with one shard is renewed. The shards of other stores
/// renew theirs in every round.
pub const IDLE_MARKER_MS: u64 = 300_000;
/// A shard whose backup ends this long before another one's is stalled.
const MAX_LAG_MS: u64 = 90_000;
/// How far to step back when rows were moving between shards as their backups ended.
const FALLBACKS_MS: [u64; 3] = [0, 60_000, 600_000];

/// The files that restore a store.
#[derive(Debug)]
pub struct Plan<'a> {
    pub point_ms: u64,
    /// By shard number. The shard whose backup ends last comes last.
    pub shards: Vec<(u32, Chain<'a>)>,
}

fn end_of(shard: &ShardIndex) -> Option<u64> {
    shard.ranges().last().map(|range| *range.end())
}

impl StoreIndex {
    /// The earliest and the latest time at which the backup of an existing shard ends.
    fn ends(&self) -> Option<(u64, u64)> {
        let existing = self.shards.values().filter(|shard| !shard.is_removed);
        let ends: Vec<u64> = existing.filter_map(end_of).collect();
        Some((*ends.iter().min()?, *ends.iter().max()?))
    }

    fn newest(&self) -> Option<u64> {
        self.ends().map(|(first, last)| if last - first > MAX_LAG_MS { first } else { last })
    }

    /// The files for a time, or for the newest point if that is earlier.
    pub fn plan(&self, at_ms: Option<u64>) -> Result<Plan<'_>, Unrestorable> {
        let wanted = at_ms.unwrap_or(u64::MAX);
        let point_ms = self.newest().map_or(wanted, |newest| newest.min(wanted));
        self.shards.get(&0).ok_or(Unrestorable::TooEarly)?;
        let mut shards = Vec::new();
        for (&number, shard) in &self.shards {
            // A missing file must not pass for the end of the backup.
            if !shard.is_removed && shard.plan(wanted) == Err(Unrestorable::Missing) {
                return Err(Unrestorable::Missing);
            }
            // Whether a skipped shard had rows at that time shows when the others are joined.
            match shard.plan(point_ms) {
                Ok(chain) if shard.is_removed && chain.end_ms < point_ms => {}
                Ok(chain) => shards.push((number, chain)),
                Err(_) if shard.is_removed => {}
                Err(Unrestorable::TooEarly) if number > 0 => {}
                Err(error) => return Err(error),
            }
        }
        shards.sort_by_key(|(_, chain)| chain.end_ms.min(point_ms));
        Ok(Plan { point_ms, shards })
    }

    /// Earlier points to try when the shards do not fit together at `point_ms`. There are none
    /// if every shard's backup reaches that time.
    pub fn fallbacks(&self, point_ms: u64) -> Vec<u64> {
        let Some((first, last)) = self.ends() else { return Vec::new() };
        let times = FALLBACKS_MS.iter().map(|back| first.saturating_sub(*back));
        times.filter(|time| *time < point_ms && (point_ms > first || point_ms == last)).collect()
    }

    /// The restorable periods, the oldest first. They end with the shard that lags the most.
    pub fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let Some((newest, _)) = self.ends() else { return Vec::new() };
        let first = self.shards.get(&0).map(ShardIndex::ranges).unwrap_or_default();
        let Some(oldest) = first.first() else { return Vec::new() };
        let mut gaps = Vec::new();
        for shard in self.shards.values() {
            let ranges = shard.ranges();
            gaps.extend(ranges.windows(2).map(|pair| (*pair[0].end(), *pair[1].start())));
        }
        gaps.sort_unstable();
        let (mut ranges, mut start) = (Vec::new(), *oldest.start());
        for (from, to) in gaps {
            ranges.push(start..=from.min(newest));
            start = start.max(to);
        }
        ranges.push(start..=newest);
        ranges.retain(|range| !range.is_empty());
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::super::index::REMOVED;
    use super::super::index::tests::{base, entries, index, marker};
    use super::*;

    fn store<const N: usize>(shards: [ShardIndex; N]) -> StoreIndex {
        StoreIndex { shards: (0..).zip(shards).collect() }
    }

    fn planned(store: &StoreIndex, at_ms: Option<u64>) -> (u64, Vec<u32>) {
        let plan = store.plan(at_ms).unwrap();
        (plan.point_ms, plan.shards.iter().map(|(number, _)| *number).collect())
    }

    #[test]
    fn a_shard_takes_part_between_its_split_and_its_merge() {
        let store = store([
            index([base(1, 1, 100), marker(1, 1, 900)]),
            index([base(1, 1, 300), marker(1, 1, 500), REMOVED.to_owned()]),
        ]);
        assert_eq!(planned(&store, Some(200)), (200, vec![0]));
        assert_eq!(planned(&store, Some(400)), (400, vec![0, 1]));
        assert_eq!(planned(&store, None), (900, vec![0]));
        assert_eq!(store.ranges(), std::slice::from_ref(&(100..=900)));
    }

    #[test]
    fn a_late_round_does_not_hold_back_the_newest_point_but_a_stalled_shard_does() {
        let ending = |ms| index([base(1, 1, 100), marker(1, 1, ms)]);
        let late = store([ending(91_000), ending(1000)]);
        assert_eq!(planned(&late, None), (91_000, vec![1, 0]));
        assert_eq!(late.fallbacks(91_000)[0], 1000);
        assert!(late.fallbacks(500).is_empty());
        assert_eq!(planned(&store([ending(91_001), ending(1000)]), None).0, 1000);
    }

    #[test]
    fn a_gap_or_a_missing_file_of_one_shard_affects_the_store() {
        let first = || index([base(1, 1, 100), marker(1, 1, 900)]);
        let gap = store([first(), index([base(1, 1, 100), marker(1, 1, 300), base(1, 9, 600)])]);
        assert_eq!(gap.ranges(), [100..=300, 600..=600]);
        assert_eq!(gap.plan(Some(400)).unwrap_err(), Unrestorable::Gap);
        let files = [base(1, 1, 100), entries(1, (1, 4), (110, 200)), marker(1, 8, 9_000_000)];
        assert_eq!(store([first(), index(files)]).plan(None).unwrap_err(), Unrestorable::Missing);
    }
}
