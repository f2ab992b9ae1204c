//! Listings. A page costs one index seek per common prefix, whatever the size of the bucket.

use rung_bucket::{ListQuery, Listing, MAX_PAGE};
use rusqlite::Connection;

use super::objects::{SELECT_RANGE, object};
use super::{key, prefix_end};

/// A page ends early at this size, so that it fits into a call of the mesh.
const MAX_PAGE_BYTES: usize = 2 << 20;

pub(super) fn page(db: &Connection, query: &ListQuery) -> rusqlite::Result<Listing> {
    let mut statement = db.prepare_cached(SELECT_RANGE)?;
    let (max, end) = (query.max.min(MAX_PAGE), prefix_end(&query.prefix));
    let mut from = [query.after.as_bytes(), &[0]].concat().max(query.prefix.as_bytes().to_vec());
    let (mut listing, mut bytes) = (Listing::default(), 0);
    'seek: loop {
        let mut rows = statement.query([&from, &end])?;
        while let Some(row) = rows.next()? {
            let key = key(row, 0)?;
            let common = common_prefix(&key, query);
            if common.is_none_or(|common| common > query.after.as_str()) {
                if listing.objects.len() + listing.prefixes.len() == max || bytes > MAX_PAGE_BYTES {
                    let last = listing.objects.last().map(|object| &object.key);
                    listing.next = last.max(listing.prefixes.last()).cloned();
                    return Ok(listing);
                }
                bytes += key.len() + row.get_ref(5)?.as_blob()?.len();
                match common {
                    Some(common) => listing.prefixes.push(common.to_owned()),
                    None => listing.objects.push(object(row)?),
                }
            }
            if let Some(common) = common {
                from = prefix_end(common);
                continue 'seek;
            }
        }
        return Ok(listing);
    }
}

fn common_prefix<'a>(key: &'a str, query: &ListQuery) -> Option<&'a str> {
    if query.delimiter.is_empty() {
        return None;
    }
    let at = key.get(query.prefix.len()..)?.find(&query.delimiter)?;
    key.get(..query.prefix.len() + at + query.delimiter.len())
}
