//! Samples a B-tree's leaf pages. See "Database File Format" in SQLite's documentation.

use rusqlite::Connection;

use crate::catalog_store::store_error;
use crate::{SqlError, SqlState};

const MAX_PAGES_PER_LEVEL: usize = 64;
/// SQLite's own limit.
const MAX_DEPTH: usize = 20;
const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;

/// Evenly spaced leaves of a B-tree, in key order.
pub(super) struct Leaves {
    pub pages: Vec<Page>,
    /// The number of leaves that each one represents.
    pub weight: f64,
}

pub(super) struct Page(Vec<u8>);

/// An index entry.
#[derive(Default)]
pub(super) struct Record<'a> {
    pub bytes: &'a [u8],
    /// Serial types and contents. NULL has the type 0.
    pub fields: Vec<(usize, &'a [u8])>,
}

pub(super) fn sample(connection: &Connection, root: u32) -> Result<Leaves, SqlError> {
    let query = "SELECT data FROM sqlite_dbpage WHERE pgno = ?1";
    let mut read = connection.prepare_cached(query).map_err(store_error)?;
    let (mut level, mut weight) = (vec![root], 1.0);
    for _ in 0..MAX_DEPTH {
        let count = level.len().min(MAX_PAGES_PER_LEVEL);
        weight *= level.len() as f64 / count as f64;
        let pages = spaced(count, level.len())
            .map(|at| read.query_row([level[at]], |row| row.get(0).map(Page)));
        let pages: Vec<Page> = pages.collect::<Result<_, _>>().map_err(store_error)?;
        level = pages.iter().flat_map(Page::children).collect();
        if level.is_empty() {
            return Ok(Leaves { pages, weight });
        }
    }
    Err(SqlError::new(SqlState::DATA_CORRUPTED, format!("the B-tree at page {root} has a cycle")))
}

/// The midpoints of `count` equal parts of `0..length`.
pub(super) fn spaced(count: usize, length: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |part| (2 * part + 1) * length / (2 * count))
}

impl Page {
    pub fn is_index_leaf(&self) -> bool {
        self.0.first() == Some(&INDEX_LEAF)
    }

    fn is_interior(&self) -> bool {
        matches!(self.0.first(), Some(&(INDEX_INTERIOR | TABLE_INTERIOR)))
    }

    /// The rest of the page from each cell on.
    pub fn cells(&self) -> impl Iterator<Item = &[u8]> {
        let short = |at| Some(usize::from(u16::from_be_bytes(*self.0.get(at..)?.first_chunk()?)));
        let header = if self.is_interior() { 12 } else { 8 };
        (0..short(3).unwrap_or(0)).map_while(move |cell| self.0.get(short(header + 2 * cell)?..))
    }

    fn children(&self) -> impl Iterator<Item = u32> {
        let pointers = self.cells().chain(self.0.get(8..)).take_while(|_| self.is_interior());
        pointers.filter_map(|bytes| bytes.first_chunk().copied().map(u32::from_be_bytes))
    }

    /// The entries of an index leaf. One that may continue on an overflow page has no fields.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.cells().map(|cell| record(cell, self.0.len() / 5).unwrap_or_default())
    }
}

fn record(mut cell: &[u8], max_bytes: usize) -> Option<Record<'_>> {
    let length = varint(&mut cell).filter(|length| *length <= max_bytes)?;
    let bytes = cell.get(..length)?;
    let (mut header, mut body) = bytes.split_at_checked(varint(&mut cell)?)?;
    varint(&mut header)?;
    let mut fields = Vec::new();
    while let Some(serial_type) = varint(&mut header) {
        let length = match serial_type {
            0..=4 => serial_type,
            5 => 6,
            6 | 7 => 8,
            _ => serial_type.saturating_sub(12) / 2,
        };
        fields.push((serial_type, body.split_off(..length)?));
    }
    Some(Record { bytes, fields })
}

/// Consumes an integer of up to three bytes, which suffices for any size within a page.
fn varint(bytes: &mut &[u8]) -> Option<usize> {
    let last = bytes.iter().take(3).position(|byte| *byte < 0x80)?;
    Some(bytes.split_off(..=last)?.iter().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_corrupt_page_yields_only_what_fits_into_it(
            bytes in prop::collection::vec(prop_oneof![Just(0), 0..16u8, any::<u8>()], 0..600),
        ) {
            let page = Page(bytes);
            prop_assert!(page.children().count() <= page.0.len() / 2);
            for record in page.records() {
                let contents: usize = record.fields.iter().map(|field| field.1.len()).sum();
                prop_assert!(contents <= record.bytes.len());
            }
        }
    }
}
