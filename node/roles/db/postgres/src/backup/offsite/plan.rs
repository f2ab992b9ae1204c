//! Decisions from a listing: what can be restored, from which objects, and where an upload resumes.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use super::OffsiteError;
use super::layout::{Base, Chain, ChainId, Chunk, Point};

/// The part of a chunk that a restore uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    pub chunk: Chunk,
    pub range: Range<u64>,
}

/// The objects that restore one point in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestorePlan {
    pub chain: ChainId,
    pub base: Base,
    /// The stored size of the base backup.
    pub base_bytes: u64,
    /// The WAL from the start of the base backup to `end`, in order.
    pub pieces: Vec<Piece>,
    pub end: Point,
    /// The object whose name states `end`. A listing is not authenticated, so it must be read.
    pub end_object: String,
    /// The time at which replay stops, unless that is the time of `end`.
    pub stop_ms: Option<u64>,
}

impl Chain {
    /// The restore points, in no particular order.
    pub fn points(&self) -> impl Iterator<Item = Point> {
        let chunks = self.chunks.keys().map(|chunk| chunk.end).filter(|end| end.ms > 0);
        chunks.chain(self.bases.iter().map(|base| base.end))
    }

    fn object_of(&self, point: Point) -> Option<String> {
        let base = self.bases.iter().find(|base| base.end == point);
        let chunk = self.chunks.keys().find(|chunk| chunk.end == point);
        base.map(|base| self.id.manifest(*base)).or(chunk.map(|chunk| self.id.chunk(*chunk)))
    }

    /// The uploaded WAL in the history of a timeline, ordered by start.
    ///
    /// An old primary may have uploaded the beginning of a record that its successor discarded,
    /// so a timeline's chunks count only up to the first chunk of a later timeline.
    fn history_of(&self, timeline: u32) -> Vec<Piece> {
        let chunks = || self.chunks.keys().filter(|chunk| chunk.end.timeline <= timeline);
        let mut limits = BTreeMap::new();
        for chunk in chunks() {
            let first = limits.entry(chunk.end.timeline).or_insert(chunk.start);
            *first = chunk.start.min(*first);
        }
        let mut later = u64::MAX;
        for limit in limits.values_mut().rev() {
            later = std::mem::replace(limit, later).min(later);
        }
        let piece = |chunk: &Chunk| {
            let range = chunk.start..chunk.end.position.min(*limits.get(&chunk.end.timeline)?);
            (!range.is_empty()).then_some(Piece { chunk: *chunk, range })
        };
        let mut pieces: Vec<Piece> = chunks().filter_map(piece).collect();
        pieces.sort_by_key(|piece| (piece.range.start, u64::MAX - piece.range.end));
        pieces
    }

    /// The WAL that takes a base backup to a point, after checking that nothing else is missing.
    pub fn path(&self, base: Base, end: Point) -> Result<Vec<Piece>, OffsiteError> {
        if !self.archives.contains_key(&base.id) {
            return Err(OffsiteError::Missing(self.id.archive(base.id)));
        }
        if end.timeline > 1 && !self.histories.contains(&end.timeline) {
            return Err(OffsiteError::Missing(self.id.history(end.timeline)));
        }
        let (mut path, mut position) = (Vec::new(), base.start);
        for Piece { chunk, range } in self.history_of(end.timeline) {
            let until = range.end.min(end.position);
            if range.start <= position && position < until {
                path.push(Piece { chunk, range: position..until });
                position = until;
            }
        }
        if position < end.position {
            let what = format!("the WAL at {position:016X} in {}/wal", self.id);
            return Err(OffsiteError::Missing(what));
        }
        Ok(path)
    }

    /// One period for each run of WAL without a gap that has a base backup.
    fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        for Piece { range, .. } in self.history_of(u32::MAX) {
            match runs.last_mut() {
                Some(run) if range.start <= run.end => run.end = run.end.max(range.end),
                _ => runs.push(range),
            }
        }
        let period = |run: &Range<u64>| {
            let is_inside = |position| (run.start..=run.end).contains(&position);
            let mut bases = self.bases.iter().filter(|base| self.archives.contains_key(&base.id));
            let first = bases.find(|base| is_inside(base.start) && is_inside(base.end.position))?;
            let times = self.points().filter(|point| is_inside(point.position)).map(|it| it.ms);
            Some(first.end.ms..=times.max()?)
        };
        runs.iter().filter_map(period).collect()
    }

    /// The position from which a primary continues this chain, if the chain is intact and part of
    /// the primary's history. `forks` lists where that history left each earlier timeline.
    pub fn resume_at(&self, primary: Point, forks: &[(u32, u64)]) -> Option<u64> {
        let (base, head) = (*self.bases.last()?, self.chunks.last_key_value()?.0.end);
        self.path(base, head).ok()?;
        let position = match head.timeline == primary.timeline {
            true => head.position,
            false => forks.iter().find(|fork| fork.0 == head.timeline)?.1.min(head.position),
        };
        (base.start < position && position <= primary.position).then_some(position)
    }

    /// The uploaded WAL that ends at a position.
    pub fn piece_before(&self, position: u64) -> Option<Piece> {
        let mut pieces = self.history_of(u32::MAX).into_iter();
        let last = pieces.rfind(|it| it.range.start < position && position <= it.range.end)?;
        Some(Piece { range: last.range.start..position, ..last })
    }
}

/// The restorable periods, the oldest first.
pub fn ranges(chains: &[Chain]) -> Vec<RangeInclusive<u64>> {
    chains.iter().flat_map(Chain::ranges).collect()
}

/// Plans the restore of a time. Without one, or after the newest point, it restores that point.
pub fn restore(chains: &[Chain], at_ms: Option<u64>) -> Result<RestorePlan, OffsiteError> {
    let not_covered = || OffsiteError::NotCovered(ranges(chains));
    let newest = chains.iter().flat_map(Chain::points).map(|point| point.ms).max();
    let newest = newest.ok_or_else(not_covered)?;
    let at_ms = at_ms.map_or(newest, |at_ms| at_ms.min(newest));
    let (chain, end) = chains
        .iter()
        .rev()
        .filter(|chain| chain.points().any(|point| point.ms <= at_ms))
        .find_map(|chain| Some((chain, chain.points().filter(|point| point.ms >= at_ms).min()?)))
        .ok_or_else(not_covered)?;
    let precedes = |base: Point| base <= end && base.position <= end.position && base.ms <= at_ms;
    let base = chain.bases.iter().rfind(|base| precedes(base.end));
    let base = *base.ok_or_else(|| match chain.bases.is_empty() {
        // A chain has restore points only after its first manifest was written.
        true => OffsiteError::Missing(format!("the manifest in {}/base", chain.id)),
        false => not_covered(),
    })?;
    Ok(RestorePlan {
        chain: chain.id,
        base,
        base_bytes: chain.archives.get(&base.id).copied().unwrap_or_default(),
        pieces: chain.path(base, end)?,
        end,
        end_object: chain.object_of(end).ok_or_else(not_covered)?,
        stop_ms: (at_ms < end.ms).then_some(at_ms),
    })
}

/// Plans the restore of a position that an authenticated object has named.
pub fn restore_position(
    chains: &[Chain],
    id: ChainId,
    end: Point,
) -> Result<RestorePlan, OffsiteError> {
    let missing = || OffsiteError::Missing(format!("the manifest in {id}/base"));
    let chain = chains.iter().find(|chain| chain.id == id).ok_or_else(missing)?;
    let precedes = |base: Point| base.timeline <= end.timeline && base.position <= end.position;
    let base = *chain.bases.iter().rfind(|base| precedes(base.end)).ok_or_else(missing)?;
    let base_bytes = chain.archives.get(&base.id).copied().unwrap_or_default();
    let (pieces, end_object) = (chain.path(base, end)?, id.manifest(base));
    Ok(RestorePlan { chain: id, base, base_bytes, pieces, end, end_object, stop_ms: None })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Takes bases as `(start, end, ms)` and chunks as `(timeline, start, end, ms)`.
    pub fn chain(ms: u64, bases: &[(u64, u64, u64)], chunks: &[(u32, u64, u64, u64)]) -> Chain {
        let base = |&(start, position, ms)| Base { end: point(1, position, ms), start, id: ms };
        let chunk = |&(line, start, end, ms)| (Chunk { end: point(line, end, ms), start }, 1);
        Chain {
            id: ChainId { ms, generation: 1 },
            bases: bases.iter().map(base).collect(),
            archives: bases.iter().map(|base| (base.2, 1)).collect(),
            chunks: chunks.iter().map(chunk).collect(),
            histories: chunks.iter().map(|chunk| chunk.0).filter(|line| *line > 1).collect(),
        }
    }

    fn point(timeline: u32, position: u64, ms: u64) -> Point {
        Point { timeline, position, ms }
    }

    /// Timeline 3 forked at 35, inside a record that timeline 1 had uploaded in part.
    fn with_failover() -> Chain {
        let old = [(1, 0, 10, 0), (1, 10, 20, 200), (1, 20, 30, 300), (1, 30, 40, 400)];
        let new = [(3, 35, 50, 500), (3, 50, 50, 600)];
        chain(1, &[(0, 10, 100), (20, 30, 300)], &[&old[..], &new].concat())
    }

    fn wal(plan: &RestorePlan) -> Vec<(u32, u64, u64)> {
        plan.pieces.iter().map(|it| (it.chunk.end.timeline, it.range.start, it.range.end)).collect()
    }

    #[test]
    fn a_restore_takes_the_newest_base_and_only_the_wal_that_it_needs() {
        let chains = [with_failover()];
        assert_eq!(ranges(&chains), std::slice::from_ref(&(100..=600)));
        let early = restore(&chains, Some(150)).unwrap();
        assert_eq!((wal(&early), early.stop_ms), (vec![(1, 0, 10), (1, 10, 20)], Some(150)));
        let exact = restore(&chains, Some(400)).unwrap();
        assert_eq!((wal(&exact), exact.stop_ms), (vec![(1, 20, 30), (1, 30, 40)], None));
        for at_ms in [None, Some(9999)] {
            let newest = restore(&chains, at_ms).unwrap();
            assert_eq!(wal(&newest), [(1, 20, 30), (1, 30, 35), (3, 35, 50)]);
            assert_eq!((newest.end.ms, newest.stop_ms), (600, None));
            assert!(newest.end_object.ends_with("32-600.zst"), "{}", newest.end_object);
        }
    }

    #[test]
    fn a_late_upload_of_a_deposed_primary_changes_no_later_point() {
        let mut chain = with_failover();
        chain.chunks.insert(Chunk { end: point(2, 45, 450), start: 35 }, 1);
        chain.chunks.insert(Chunk { end: point(1, 42, 410), start: 40 }, 1);
        let plan = restore(&[chain], None).unwrap();
        assert_eq!(wal(&plan), [(1, 20, 30), (1, 30, 35), (3, 35, 50)]);
    }

    #[test]
    fn a_time_in_a_gap_or_before_the_first_base_lists_the_ranges() {
        let unfinished = chain(900, &[], &[(1, 200, 210, 0)]);
        let chains = [with_failover(), chain(700, &[(90, 99, 800)], &[(1, 90, 99, 0)]), unfinished];
        for at_ms in [99, 601, 799] {
            let Err(OffsiteError::NotCovered(ranges)) = restore(&chains, Some(at_ms)) else {
                panic!("{at_ms} is restored");
            };
            assert_eq!(ranges, [100..=600, 800..=800]);
        }
        assert_eq!(restore(&chains, None).unwrap().end.ms, 800);
        assert!(matches!(restore(&[], None), Err(OffsiteError::NotCovered(_))));
    }

    #[test]
    fn a_missing_object_is_an_error_and_ends_the_chain() {
        let damages: [fn(&mut Chain); 4] = [
            |chain| chain.chunks.retain(|chunk, _| chunk.start != 30),
            |chain| _ = chain.archives.remove(&300),
            |chain| chain.histories.clear(),
            |chain| chain.bases.clear(),
        ];
        for damage in damages {
            let mut chain = with_failover();
            damage(&mut chain);
            assert_eq!(chain.resume_at(point(3, 70, 0), &[(1, 35)]), None);
            assert!(matches!(restore(&[chain], None), Err(OffsiteError::Missing(_))));
        }
        let mut chain = with_failover();
        chain.chunks.retain(|chunk, _| chunk.start != 10);
        assert_eq!(ranges(&[chain]), [100..=100, 300..=600]);
    }

    #[test]
    fn a_primary_resumes_at_the_end_of_the_chain_or_at_its_fork() {
        let chain = with_failover();
        assert_eq!(chain.resume_at(point(3, 70, 0), &[(1, 35)]), Some(50));
        assert_eq!(chain.resume_at(point(5, 70, 0), &[(1, 35), (3, 60), (4, 65)]), Some(50));
        assert_eq!(chain.resume_at(point(5, 70, 0), &[(1, 35), (3, 48)]), Some(48));
        assert_eq!(chain.resume_at(point(5, 70, 0), &[(1, 35), (2, 60)]), None);
        assert_eq!(chain.resume_at(point(3, 49, 0), &[(1, 35)]), None);
    }
}
