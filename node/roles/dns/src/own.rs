//! What the owners of zones say of their names, made ready to answer.

use std::collections::BTreeMap;

use hickory_proto::rr::RData;

use crate::name;
use crate::question::{A, AAAA};
use crate::records::{ALIAS, compile};
use crate::zones::Zone;

const CNAME: u16 = 5;
const NS: u16 = 2;

/// The owner's records of one name.
#[derive(Debug, Default)]
pub(crate) struct OwnName {
    pub(crate) sets: BTreeMap<u16, OwnSet>,
    /// The load balancers answer there.
    pub(crate) alias: bool,
}

/// Those of one type.
#[derive(Debug, Default)]
pub(crate) struct OwnSet {
    pub(crate) ttl: u32,
    pub(crate) data: Vec<RData>,
}

impl OwnName {
    /// What answers a question for a type: its own records, or the other name of this one.
    pub(crate) fn answer(&self, kind: u16) -> Option<&OwnSet> {
        self.sets.get(&kind).or_else(|| self.sets.get(&CNAME))
    }

    /// The load balancers are not asked for addresses.
    pub(crate) fn has_addresses(&self) -> bool {
        [A, AAAA, CNAME].iter().any(|kind| self.sets.contains_key(kind))
    }

    /// The servers of a zone that begins here and is not ours.
    pub(crate) fn delegation(&self) -> Option<&OwnSet> {
        self.sets.get(&NS)
    }
}

/// The owner's records of a zone by their names in wire format.
pub(crate) fn names(zone: &Zone) -> BTreeMap<Vec<u8>, OwnName> {
    let mut names: BTreeMap<Vec<u8>, OwnName> = BTreeMap::new();
    for record in &zone.records {
        let Ok(name) = zone.absolute(&record.name) else { continue };
        if record.kind == ALIAS {
            names.entry(name).or_default().alias = true;
            continue;
        }
        match compile(record) {
            Ok((kind, data)) => {
                let own = names.entry(name).or_default();
                let set = own.sets.entry(kind.into()).or_default();
                // All records of a set have one time (RFC 2181, 5.2).
                set.ttl = if set.data.is_empty() { record.ttl } else { set.ttl.min(record.ttl) };
                set.data.push(data);
            }
            Err(why) => {
                tracing::error!(zone = zone.apex, ?record, %why, "a record cannot be served");
            }
        }
    }
    names
}

/// The server that a record names.
pub(crate) fn target(data: &RData) -> Option<Vec<u8>> {
    match data {
        RData::NS(server) => name::from_text(&server.0.to_string()).ok(),
        _ => None,
    }
}
