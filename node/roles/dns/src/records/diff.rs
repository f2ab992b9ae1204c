//! Compares a domain's stored records with those of a zone file.

use std::collections::BTreeMap;

use rung_api::{DnsDiff, DnsRecord};

use super::{ZoneFile, readable};

/// What importing `file` changes in a domain that has the records `stored`.
pub fn diff(stored: &[DnsRecord], file: &ZoneFile) -> DnsDiff {
    // The old and the new records of each name and type, by their data.
    let mut sets: BTreeMap<(&str, &str), [BTreeMap<&str, &DnsRecord>; 2]> = BTreeMap::new();
    for (side, records) in [stored, &file.records].into_iter().enumerate() {
        for record in records {
            sets.entry((&record.name, &record.kind)).or_default()[side]
                .insert(&record.data, record);
        }
    }
    let mut diff = DnsDiff::default();
    for [old, mut new] in sets.into_values() {
        let mut unmatched = Vec::new();
        for (data, old) in old {
            match new.remove(data) {
                Some(new) if new == old => diff.unchanged += 1,
                Some(new) => diff.changed.push((readable(old), readable(new))),
                None => unmatched.push(readable(old)),
            }
        }
        let mut new = new.into_values().map(readable);
        for old in unmatched {
            match new.next() {
                Some(new) => diff.changed.push((old, new)),
                None => diff.removed.push(old),
            }
        }
        diff.added.extend(new);
    }
    let removes_all = !stored.is_empty() && diff.unchanged == 0 && diff.changed.is_empty();
    let is_fragment = !file.has_soa && file.records.len() * 2 <= stored.len();
    diff.wipes = removes_all && (file.records.is_empty() || is_fragment);
    diff
}
