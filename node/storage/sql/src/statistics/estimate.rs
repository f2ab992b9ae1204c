//! Estimates the distribution of an index's keys from a sample of its leaves.

use super::btree::{Leaves, Record, spaced};

/// Smaller indexes get no histogram.
pub(super) const LARGE_ROWS: u64 = 1_000;
/// With these two bounds, lookups by unknown keys always look cheaper than a scan, also the 25 that
/// SQLite assumes for a subquery. Otherwise a search for a rare status would scan its table.
const MIN_ROWS: u64 = 256;
const MIN_DISTINCT_KEYS: u64 = 64;
const HISTOGRAM_BUCKETS: usize = 32;

/// The statistics of a table's or an index's B-tree.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Estimate {
    /// As in `sqlite_stat1`: the rows, and then the rows per value of each prefix of the key.
    pub counts: Vec<u64>,
    pub histogram: Vec<Bound>,
}

/// A row of `sqlite_stat4`.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Bound {
    /// For each prefix of the record: the equal rows, the smaller rows, and the smaller values.
    pub counts: [String; 3],
    pub record: Vec<u8>,
}

struct Entry<'a> {
    record: Record<'a>,
    /// The estimated position in the whole index.
    position: u64,
    /// The number of leading fields that equal those of the previous sampled entry.
    shared: usize,
    starts_leaf: bool,
}

pub(super) fn estimate(leaves: &Leaves, key_columns: usize) -> Estimate {
    let (mut entries, mut rows) = (Vec::<Entry<'_>>::new(), 0u64);
    for page in &leaves.pages {
        for (offset, record) in (0..).zip(page.records().take_while(|_| page.is_index_leaf())) {
            let previous = entries.last().into_iter().flat_map(|it| &it.record.fields);
            let shared = previous.zip(&record.fields).take_while(|(a, b)| a == b).count();
            let position = rows.saturating_add(offset);
            entries.push(Entry { record, position, shared, starts_leaf: offset == 0 });
        }
        rows = rows.saturating_add((page.cells().count() as f64 * leaves.weight) as u64);
    }
    let mut counts = vec![rows.max(MIN_ROWS)];
    let mut max = counts[0] / MIN_DISTINCT_KEYS;
    for prefix in 1..=key_columns {
        max = rows_per_value(&entries, prefix, prefix == key_columns, leaves.weight).clamp(1, max);
        counts.push(max);
    }
    let buckets = if rows < LARGE_ROWS { 0 } else { HISTOGRAM_BUCKETS.min(entries.len()) };
    let bounds = spaced(buckets, entries.len()).map(|at| bound(&entries, at, &counts));
    Estimate { histogram: bounds.filter(|it| !it.record.is_empty()).collect(), counts }
}

/// A lookup never matches NULL, so NULLs in the last column do not count. Those in earlier columns
/// do, because SQLite derives a column's selectivity from the ratio of adjacent prefixes.
fn rows_per_value(entries: &[Entry<'_>], prefix: usize, is_last: bool, weight: f64) -> u64 {
    let (mut rows, mut seen, mut within_leaves) = (0.0, 0.0, 0.0);
    for entry in entries {
        if !(is_last && matches!(entry.record.fields.get(prefix - 1), Some((0, _)))) {
            rows += weight;
            seen += f64::from(entry.shared < prefix);
            within_leaves += f64::from(entry.shared < prefix && !entry.starts_leaf);
        }
    }
    // The value changes as often within the other leaves, but a single change may be chance.
    let unseen = f64::max(within_leaves - 1.0, 0.0) * (weight - 1.0);
    (rows / f64::max(seen + unseen, 1.0)).round() as u64
}

fn bound(entries: &[Entry<'_>], at: usize, averages: &[u64]) -> Bound {
    let record = &entries[at].record;
    let mut counts = [Vec::new(), Vec::new(), Vec::new()];
    for prefix in 1..=record.fields.len() {
        let first = entries[..=at].iter().rfind(|it| it.shared < prefix);
        let last = entries[at + 1..].iter().take_while(|it| it.shared >= prefix).last();
        let [first, last] = [first, last].map(|it| it.unwrap_or(&entries[at]).position);
        counts[0].push(last - first + 1);
        counts[1].push(first);
        counts[2].push(first / averages.get(prefix).unwrap_or(&1));
    }
    Bound { counts: counts.map(|it| joined(&it)), record: record.bytes.to_vec() }
}

pub(super) fn joined(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}
