//! What the scans of collections have in common, and random choices.

use std::collections::HashMap;

use rung_cache::{Collection, Cursor};

use crate::commands::Call;
use crate::protocol::{Refusal, Reply, matches};

/// A scan of the elements of a collection.
pub struct Scan<'a> {
    pub cursor: Cursor,
    pub count: usize,
    pattern: Option<&'a [u8]>,
}

/// Reads a command such as `HSCAN key cursor MATCH pattern COUNT count`. Without the
/// collection, nothing is read behind the cursor, and the reply is written.
pub fn element_scan<'a, C: Collection>(call: &mut Call<'a>) -> Result<Option<Scan<'a>>, Refusal> {
    let cursor = std::str::from_utf8(call.arg(2)).ok().and_then(|it| it.parse().ok());
    let cursor = Cursor(cursor.ok_or(Refusal::text("ERR invalid cursor"))?);
    let mut scan = Scan { cursor, count: 10, pattern: None };
    if call.store.read::<C>(call.key(1))?.is_none() {
        scan.head(call.reply, Cursor(0), 0);
        return Ok(None);
    }
    let mut options = call.options(3);
    while !options.is_done() {
        if options.take("match") {
            scan.pattern = Some(options.value()?);
        } else if options.take("count") {
            let count = usize::try_from(options.integer()?).ok();
            scan.count = count.filter(|count| *count > 0).ok_or(Refusal::Syntax)?;
        } else {
            return Err(Refusal::Syntax);
        }
    }
    Ok(Some(scan))
}

impl Scan<'_> {
    pub fn wants(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| matches(pattern, name))
    }

    /// So many elements follow.
    pub fn head(&self, reply: &mut Reply, next: Cursor, elements: usize) {
        reply.array(2);
        reply.bulk(next.0.to_string().as_bytes());
        reply.array(elements);
    }
}

/// The most elements that are returned more than once.
const MOST_PICKED: usize = 10_000_000;

/// Numbers of random elements out of so many: each once at most, or, when the count is
/// negative, exactly so many.
pub fn picked(length: usize, count: i64, mut random: u64) -> Result<Vec<usize>, Refusal> {
    let mut next = |below: usize| {
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) as usize % below
    };
    if length == 0 {
        return Ok(Vec::new());
    }
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 {
        if wanted > MOST_PICKED {
            return Err(Refusal::OutOfRange);
        }
        return Ok((0..wanted).map(|_| next(length)).collect());
    }
    if wanted >= length {
        return Ok((0..length).collect());
    }
    // A partial Fisher-Yates shuffle that stores only the displaced numbers.
    let mut displaced = HashMap::with_hasher(foldhash::fast::FixedState::default());
    let pick = |at: usize| {
        let (chosen, first) = (at + next(length - at), displaced.get(&at).copied().unwrap_or(at));
        displaced.insert(chosen, first).unwrap_or(chosen)
    };
    Ok((0..wanted).map(pick).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_selection_of_distinct_elements_occurs() {
        let selections = (0..2_000).filter_map(|seed| picked(5, 3, seed).ok());
        let selections: std::collections::BTreeSet<_> = selections.collect();
        assert!(selections.iter().all(|it| it[0] != it[1] && it[1] != it[2] && it[0] != it[2]));
        assert_eq!(selections.len(), 5 * 4 * 3);
    }
}
