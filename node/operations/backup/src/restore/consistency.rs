//! Chooses one point in time for all stores of an app, so that no row refers to a file or a job
//! that its restore lacks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rung_control_plane::state::StoreKind;
use rung_control_plane::state::words::utc;
use rung_proto::Failure;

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
    /// Describes the stores whose newest objects the target has lost.
    pub missing: Vec<String>,
}

/// Lists the restorable periods of a store. `watermarks` must have been loaded before.
pub(super) async fn coverage<'a, F>(
    store: &'a CatalogStore,
    watermarks: &Watermarks,
    list_ranges: impl Fn() -> F,
) -> Result<Coverage<'a>, Failure>
where
    F: Future<Output = Result<Vec<RangeInclusive<u64>>, Failure>>,
{
    let coverage = (store, list_ranges().await?);
    match loss(&coverage, watermarks, None) {
        // A listing is not atomic, and the uploader may have replaced its marker during it.
        Some(_) => Ok((store, list_ranges().await?)),
        None => Ok(coverage),
    }
}

/// Plans the restore of an app's stores to a time, by default their newest common point.
pub(super) fn choose(
    stores: &[Coverage<'_>],
    watermarks: &Watermarks,
    at_ms: Option<u64>,
) -> Choice {
    let continuous =
        Vec::from_iter(stores.iter().filter(|it| it.0.kind != StoreKind::Volume).cloned());
    let mut choice =
        if at_ms.is_none() { common_point(&continuous, watermarks) } else { Choice::default() };
    if (1..stores.len()).contains(&continuous.len()) {
        let warning = "warning: the volume's snapshot may be older than the other stores";
        choice.note = Some(choice.note.map_or(warning.to_owned(), |it| format!("{it}; {warning}")));
    }
    let missing = stores.iter().filter_map(|it| loss(it, watermarks, at_ms)).collect();
    Choice { missing, ..choice }
}

/// Describes the uploads that a restore needs and the target no longer has.
fn loss(
    (store, ranges): &Coverage<'_>,
    watermarks: &Watermarks,
    at_ms: Option<u64>,
) -> Option<String> {
    let (end, uploaded) = (*ranges.last()?.end(), watermarks.get(&store.folder)?.point_ms);
    (end < uploaded.min(at_ms.unwrap_or(u64::MAX))).then(|| {
        let name = store.kind.name_for(&store.owner);
        format!("the target has lost the backup of {name} from {} to {}", utc(end), utc(uploaded))
    })
}

/// The newest point that all stores have reached. Stores without any backup take no part.
fn common_point(stores: &[Coverage<'_>], watermarks: &Watermarks) -> Choice {
    let ends: Vec<(&CatalogStore, u64)> =
        stores.iter().filter_map(|(store, ranges)| Some((*store, *ranges.last()?.end()))).collect();
    let complete = |store: &CatalogStore, end: u64| {
        let watermark = watermarks.get(&store.folder).filter(|it| it.point_ms <= end);
        watermark.map_or(end, |it| end.max(it.complete_ms))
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
        return Choice { note: Some(note), ..Choice::default() };
    }
    let rollbacks = list(&|_, end| format!("{:.1} s", end.saturating_sub(point) as f64 / 1000.0));
    // Just past its end, a store reports a missing file instead of taking it for the end.
    // A loss that the watermark reveals is already reported, so that store restores what it has.
    let points = ends.iter().map(|(store, end)| {
        let has_loss = watermarks.get(&store.folder).is_some_and(|it| it.point_ms > *end);
        (store.folder.clone(), point + u64::from(*end == point && !has_loss))
    });
    let note = format!("consistent as of {} (rolled back: {rollbacks})", utc(point));
    Choice { points: points.collect(), note: Some(note), missing: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watermarks::Watermark;

    fn store(kind: StoreKind, folder: &str) -> CatalogStore {
        let (owner, folder) = ("shop".to_owned(), folder.to_owned());
        CatalogStore {
            owner,
            kind,
            folder,
            shards: 1,
            replica_count: None,
            has_bare_url: false,
            postgres: Default::default(),
        }
    }

    /// The points of a database and a bucket, and the note.
    fn chosen(
        database: RangeInclusive<u64>,
        bucket: RangeInclusive<u64>,
        bucket_watermark: u64,
    ) -> (Vec<u64>, String) {
        let watermark = Watermark { point_ms: *bucket.end(), complete_ms: bucket_watermark };
        let (a, b) = (store(StoreKind::Database, "a"), store(StoreKind::Files, "b"));
        let choice = choose(
            &[(&a, vec![database]), (&b, vec![bucket])],
            &[("b".to_owned(), watermark)].into(),
            None,
        );
        assert!(choice.missing.is_empty());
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
    fn a_store_that_lost_its_newest_objects_is_not_taken_for_idle() {
        let (a, b) = (store(StoreKind::Database, "a"), store(StoreKind::Files, "b"));
        let stores = [(&a, 0..=5000), (&b, 0..=9000)].map(|(it, range)| (it, vec![range]));
        let watermarks = [("a".to_owned(), Watermark { point_ms: 6000, complete_ms: 9000 })].into();
        assert!(choose(&stores, &watermarks, None).points.into_values().eq([5000; 2]));
        for (at_ms, losses) in [(None, 1), (Some(5001), 1), (Some(5000), 0)] {
            assert_eq!(choose(&stores[..1], &watermarks, at_ms).missing.len(), losses);
        }
    }

    #[test]
    fn a_stalled_or_new_store_yields_the_newest_points_and_a_warning() {
        for (points, note) in [chosen(0..=900_000, 0..=5000, 6000), chosen(0..=10, 20..=30, 0)] {
            assert!(points.is_empty() && note.starts_with("warning"), "{note}");
        }
    }
}
