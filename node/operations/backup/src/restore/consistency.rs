//! Chooses one point in time for all stores of an app, so that no row refers to a file or a job
//! that its restore lacks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rung_control_plane::restore::utc;

use crate::CatalogStore;
use crate::watermarks::Watermarks;

/// The most that a store is rolled back to match the others.
const MAX_ROLLBACK_MS: u64 = 180_000;

/// A store with its restorable periods, the oldest first.
pub(super) type Coverage<'a> = (&'a CatalogStore, Vec<RangeInclusive<u64>>);

#[derive(Clone, Default)]
pub(super) struct Choice {
    /// By folder. A store without an entry is restored to its newest point.
    pub points: BTreeMap<String, u64>,
    pub note: Option<String>,
}

/// The newest point that all stores have reached. Stores without any backup take no part.
pub(super) fn choose(stores: &[Coverage<'_>], watermarks: &Watermarks) -> Choice {
    let ends: Vec<(&CatalogStore, u64)> =
        stores.iter().filter_map(|(store, ranges)| Some((*store, *ranges.last()?.end()))).collect();
    let complete = |store: &CatalogStore, end: u64| {
        watermarks.get(&store.folder).map_or(end, |ms| end.max(*ms))
    };
    let is_distributed = ends.len() > 1 || ends.iter().any(|(store, _)| store.shards > 1);
    let point = ends.iter().map(|(store, end)| complete(store, *end)).min();
    let Some(point) = point.filter(|_| is_distributed) else { return Choice::default() };
    let list = |describe: &dyn Fn(&CatalogStore, u64) -> String| {
        let items = ends.iter().map(|(store, end)| {
            format!("{} {}", store.kind.name_for(&store.owner), describe(store, *end))
        });
        items.collect::<Vec<_>>().join(", ")
    };
    let covers =
        |(_, ranges): &Coverage<'_>| match ranges.last().map(|it| it.end().saturating_sub(point)) {
            None | Some(0) => true,
            Some(back) => back <= MAX_ROLLBACK_MS && ranges.iter().any(|it| it.contains(&point)),
        };
    if !stores.iter().all(covers) {
        let note = format!(
            "warning: the stores have no recent point in common and may not match, since each has its newest: {}",
            list(&|store, end| utc(complete(store, end)))
        );
        return Choice { points: BTreeMap::new(), note: Some(note) };
    }
    let rollbacks = list(&|_, end| format!("{:.1} s", end.saturating_sub(point) as f64 / 1000.0));
    // Just past its end, a store reports a missing file instead of taking it for the end.
    let points =
        ends.iter().map(|(store, end)| (store.folder.clone(), point + u64::from(*end == point)));
    let note = format!("consistent as of {} (rolled back: {rollbacks})", utc(point));
    Choice { points: points.collect(), note: Some(note) }
}

#[cfg(test)]
mod tests {
    use rung_control_plane::state::StoreKind;

    use super::*;

    /// The points of a database and a bucket, and the note.
    fn chosen(
        database: RangeInclusive<u64>,
        bucket: RangeInclusive<u64>,
        bucket_watermark: u64,
    ) -> (Vec<u64>, String) {
        let store = |kind, folder: &str| CatalogStore {
            owner: "shop".to_owned(),
            kind,
            folder: folder.to_owned(),
            shards: 1,
            postgres: Default::default(),
        };
        let (a, b) = (store(StoreKind::Database, "a"), store(StoreKind::Files, "b"));
        let choice = choose(
            &[(&a, vec![database]), (&b, vec![bucket])],
            &[("b".to_owned(), bucket_watermark)].into(),
        );
        (choice.points.into_values().collect(), choice.note.unwrap())
    }

    #[test]
    fn stores_are_rolled_back_to_the_one_that_lags() {
        let (points, note) = chosen(0..=20_000, 0..=5000, 0);
        assert_eq!(points, [5000, 5001]);
        assert!(note.contains("shop 15.0 s"), "{note}");
    }

    #[test]
    fn an_idle_store_holds_the_others_back_only_to_its_watermark() {
        assert_eq!(chosen(0..=900_000, 0..=5000, 890_000).0, [890_000; 2]);
    }

    #[test]
    fn a_stalled_or_new_store_yields_the_newest_points_and_a_warning() {
        for (points, note) in [chosen(0..=900_000, 0..=5000, 6000), chosen(0..=10, 20..=30, 0)] {
            assert!(points.is_empty() && note.starts_with("warning"), "{note}");
        }
    }
}
