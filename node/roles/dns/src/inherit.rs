//! Keeps user-defined records visible when an app adds names or a zone.
//!
//! An app at `shop.example.org` gets its own zone, which would hide the records that
//! `example.org` has at and below that name. And each name that an app adds would stop matching
//! a wildcard such as `* MX` (RFC 4592). Both kinds of records are copied to where they are
//! looked up. Records that would take web traffic away from the app are not.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::DnsRecord;

use crate::host_name::{absolute, ancestors, is_within, matches, relative};
use crate::zones::Zone;

/// Records by their full name.
type Tree<'a> = BTreeMap<String, Vec<&'a DnsRecord>>;

/// Whether records of this type decide where a browser connects.
pub(crate) fn directs_traffic(kind: &str) -> bool {
    ["A", "AAAA", "ALIAS", "CNAME", "HTTPS"].contains(&kind)
}

/// Adds to `zone` the records that its apex and its names would hide. `stored` has the
/// user-defined records of every domain.
pub fn inherit_records(zone: &mut Zone, stored: &BTreeMap<String, Vec<DnsRecord>>) {
    let apex = zone.apex.clone();
    let own = stored.get(&apex).map(Vec::as_slice).unwrap_or_default();
    let parents = ancestors(&apex).skip(1).filter_map(|name| stored.get_key_value(name));
    let parents: Vec<_> =
        parents.take_while(|(parent, records)| !delegates(parent, records, &apex)).collect();
    if parents.is_empty() && !own.iter().any(|record| record.name.starts_with('*')) {
        return;
    }
    let own_names: BTreeSet<&String> = own.iter().map(|record| &record.name).collect();
    let generated = zone.records.iter().map(|it| &it.name).filter(|it| !own_names.contains(it));
    let app_names = zone.names.iter().chain(generated).map(String::as_str);
    let app_names = app_names.chain(zone.edge_name()).map(|name| absolute(name, &apex)).collect();
    let mut heir = Heir::new(zone, app_names);
    let mut all = tree(&apex, own);
    let mut inherited = BTreeSet::new();
    for (parent, records) in &parents {
        for (name, records) in tree(parent, records) {
            heir.copy(&name, &records);
            inherited.insert(name.clone());
            all.entry(name).or_insert(records);
        }
    }
    heir.keep_app_wildcards(&inherited, &own_names);
    heir.extend_wildcards(&all);
}

fn tree<'a>(apex: &str, records: &'a [DnsRecord]) -> Tree<'a> {
    let mut tree = Tree::new();
    for record in records {
        tree.entry(absolute(&record.name, apex)).or_default().push(record);
    }
    tree
}

/// Whether `parent` delegates `apex`. Its records below that name are then only glue.
pub(crate) fn delegates(parent: &str, records: &[DnsRecord], apex: &str) -> bool {
    records.iter().any(|it| it.kind == "NS" && is_within(apex, &absolute(&it.name, parent)))
}

/// A zone that receives records.
struct Heir<'a> {
    zone: &'a mut Zone,
    /// The full names that Rung generates addresses for.
    app_names: BTreeSet<String>,
    /// The types that each relative name already has.
    kinds: BTreeMap<String, Vec<String>>,
}

impl<'a> Heir<'a> {
    fn new(zone: &'a mut Zone, app_names: BTreeSet<String>) -> Self {
        let mut kinds: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for record in &zone.records {
            kinds.entry(record.name.clone()).or_default().push(record.kind.clone());
        }
        Self { zone, app_names, kinds }
    }

    /// An app's wildcard does not match a name that exists, even if only a name below it has
    /// records. Gives the app the `inherited` names and their ancestors that it would lose.
    fn keep_app_wildcards(&mut self, inherited: &BTreeSet<String>, own: &BTreeSet<&String>) {
        let existing: BTreeSet<&str> = inherited.iter().flat_map(|name| ancestors(name)).collect();
        for name in existing.into_iter().filter(|name| !self.app_names.contains(*name)) {
            let Some(short) = relative(name, &self.zone.apex).map(str::to_owned) else { continue };
            // Earlier releases stored invalid names, and one in `names` would stop zone updates.
            let is_host = !short.starts_with(['_', '*'])
                && !short.contains("._")
                && crate::name::from_text(name).is_ok();
            if is_host
                && !own.contains(&short)
                && !self.kinds.get(&short).into_iter().flatten().any(|kind| directs_traffic(kind))
                && self.app_names.iter().any(|pattern| matches(pattern, name))
            {
                self.zone.names.push(short);
            }
        }
    }

    /// Copies wildcard records to the names that exist only because of an app, and below them.
    fn extend_wildcards(&mut self, all: &Tree<'_>) {
        let existing: BTreeSet<&str> = all.keys().flat_map(|name| ancestors(name)).collect();
        let added: BTreeSet<String> = (self.app_names.iter())
            .flat_map(|name| ancestors(name))
            .filter(|name| is_within(name, &self.zone.apex) && !existing.contains(name))
            .filter(|name| !name.starts_with(['*', '_']))
            .map(str::to_owned)
            .collect();
        for name in added {
            let encloser = ancestors(&name).find(|ancestor| existing.contains(ancestor));
            if let Some(records) = encloser.and_then(|encloser| all.get(&format!("*.{encloser}"))) {
                self.copy(&name, records);
                self.copy(&format!("*.{name}"), records);
            }
        }
    }

    /// Adds those records that conflict neither with the app nor with the zone's own.
    fn copy(&mut self, name: &str, records: &[&DnsRecord]) {
        let Some(short) = relative(name, &self.zone.apex) else { return };
        let present = self.kinds.get(short).cloned().unwrap_or_default();
        let has = |kind: &str| present.iter().any(|other| other == kind);
        let is_directed =
            self.app_names.contains(name) || present.iter().any(|kind| directs_traffic(kind));
        for record in records {
            let conflicts = match record.kind.as_str() {
                kind if has(kind) || has("CNAME") => true,
                "CNAME" => is_directed || short == "@" || !present.is_empty(),
                "NS" => short == "@" || self.app_names.iter().any(|app| is_within(app, name)),
                kind => is_directed && directs_traffic(kind),
            };
            if !conflicts {
                self.kinds.entry(short.to_owned()).or_default().push(record.kind.clone());
                self.zone.records.push(DnsRecord { name: short.to_owned(), ..(*record).clone() });
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
