//! When a new base backup is due, and which objects have expired.

use super::layout::{Base, Chain, ChainId};

const MAX_BASE_AGE_MS: u64 = 7 * 24 * 3_600_000;
/// A small database does not get a new base backup for less WAL than this.
const MIN_WAL_BYTES: u64 = 64 << 20;

/// The newest base backup of a chain, and the WAL since then. Sizes are compressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BaseAge {
    pub ms: u64,
    pub bytes: u64,
    pub wal_bytes: u64,
}

impl BaseAge {
    pub fn of(chain: &Chain) -> Option<Self> {
        let base = chain.bases.last()?;
        let later = chain.chunks.iter().filter(|(chunk, _)| chunk.start >= base.end.position);
        let (bytes, wal_bytes) = (*chain.archives.get(&base.id)?, later.map(|it| it.1).sum());
        Some(Self { ms: base.end.ms, bytes, wal_bytes })
    }

    pub fn is_due(self, now_ms: u64) -> bool {
        self.wal_bytes > self.bytes.max(MIN_WAL_BYTES)
            || now_ms.saturating_sub(self.ms) >= MAX_BASE_AGE_MS
    }
}

/// The names of expired objects. Manifests are deleted first, so that an interrupted deletion
/// leaves no base backup that lacks its WAL.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Expired {
    pub manifests: Vec<String>,
    pub others: Vec<String>,
}

/// What neither the newest point nor any point since `from_ms` needs. `current` is the caller's
/// chain, which must be intact. Later chains belong to a later primary.
pub fn expired(chains: &[Chain], current: ChainId, from_ms: u64) -> Expired {
    let mut expired = Expired::default();
    for chain in chains.iter().filter(|chain| chain.id <= current) {
        let id = chain.id;
        let is_needed = id == current || chain.points().any(|point| point.ms >= from_ms);
        let oldest = chain.bases.iter().rfind(|base| base.end.ms <= from_ms);
        let oldest = oldest.or(chain.bases.first()).filter(|_| is_needed);
        let (kept, old): (Vec<Base>, Vec<Base>) =
            chain.bases.iter().partition(|base| oldest.is_some_and(|oldest| *base >= oldest));
        expired.manifests.extend(old.into_iter().map(|base| id.manifest(base)));
        // An archive that is newer than every manifest may be about to get one.
        let is_pending = |archive: u64| id == current && kept.iter().all(|it| it.id < archive);
        let is_kept = |archive: u64| is_pending(archive) || kept.iter().any(|it| it.id == archive);
        let archives = chain.archives.keys().filter(|archive| !is_kept(**archive));
        expired.others.extend(archives.map(|archive| id.archive(*archive)));
        let start = kept.iter().map(|base| base.start).min();
        let chunks = chain.chunks.keys().filter(|it| start.is_none_or(|at| it.end.position <= at));
        expired.others.extend(chunks.map(|chunk| id.chunk(*chunk)));
        let histories = chain.histories.iter().filter(|_| kept.is_empty());
        expired.others.extend(histories.map(|timeline| id.history(*timeline)));
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::super::plan::{self, tests::chain};
    use super::*;

    fn without(chains: &[Chain], expired: &Expired) -> Vec<Chain> {
        let stays =
            |name: String| !expired.manifests.contains(&name) && !expired.others.contains(&name);
        let mut chains = chains.to_vec();
        for Chain { id, bases, archives, chunks, histories } in &mut chains {
            bases.retain(|base| stays(id.manifest(*base)));
            archives.retain(|archive, _| stays(id.archive(*archive)));
            chunks.retain(|chunk, _| stays(id.chunk(*chunk)));
            histories.retain(|timeline| stays(id.history(*timeline)));
        }
        chains
    }

    #[test]
    fn every_point_of_the_period_and_the_newest_one_stay_restorable() {
        let old = chain(1, &[(0, 10, 10)], &[(1, 0, 10, 0), (2, 10, 20, 20)]);
        let abandoned = chain(2, &[], &[(1, 25, 28, 0)]);
        let wal: Vec<_> = (3..9).map(|n| (1, n * 10, n * 10 + 10, n * 10 + 10)).collect();
        let mut current = chain(3, &[(30, 40, 40), (50, 60, 60), (70, 80, 80)], &wal);
        current.archives.extend([(45, 1), (95, 1)]);
        let successor = chain(4, &[], &[(2, 90, 95, 0)]);
        let chains = [old, abandoned, current.clone(), successor.clone()];
        for from_ms in 0..120 {
            let left = without(&chains, &expired(&chains, current.id, from_ms));
            for at_ms in (from_ms..120).map(Some).chain([None]) {
                let plans = [&chains[..], &left].map(|chains| plan::restore(chains, at_ms).ok());
                assert_eq!(plans[0], plans[1], "{at_ms:?} since {from_ms}");
            }
            assert!(left[1].chunks.is_empty() && left[3] == successor);
            assert_eq!(left[0].chunks.is_empty() && left[0].histories.is_empty(), from_ms > 20);
        }
        let left = without(&chains, &expired(&chains, current.id, 1000));
        assert_eq!(left[2].archives.keys().copied().collect::<Vec<_>>(), [80, 95]);
        assert_eq!(plan::ranges(&left), std::slice::from_ref(&(80..=90)));
        assert_eq!(left[2].chunks.len(), 2);
    }

    #[test]
    fn a_base_is_due_weekly_and_when_the_wal_outweighs_it() {
        let age = |bytes, wal_bytes| BaseAge { ms: 5, bytes, wal_bytes };
        assert!(!age(1 << 20, 60 << 20).is_due(6) && age(1 << 20, 65 << 20).is_due(6));
        assert!(!age(1 << 30, 1 << 30).is_due(6) && age(1 << 30, 2 << 30).is_due(6));
        assert!(!age(1, 0).is_due(MAX_BASE_AGE_MS) && age(1, 0).is_due(MAX_BASE_AGE_MS + 5));
    }
}
