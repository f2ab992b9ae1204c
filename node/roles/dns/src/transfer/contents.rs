//! The records of a zone, as a secondary must have them to give the same responses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::rr::rdata::{NS, SOA};
use hickory_proto::rr::{Name, RData, Record};
use hickory_proto::serialize::binary::BinDecodable;

use crate::choice::{self, Family};
use crate::own::{self, OwnName};
use crate::prepared::{SOA_EXPIRE, SOA_REFRESH, SOA_RETRY};
use crate::snapshot::{Found, Holds, NAME_SERVER_TTL, ServedZone, Snapshot};
use crate::zones::Zone;
use crate::{name, question};

const DS: u16 = 43;

/// Names in a snapshot have been validated.
fn decode(wire: &[u8]) -> Name {
    Name::from_bytes(wire).unwrap_or_else(|_| Name::root())
}

pub(super) fn soa(served: &ServedZone) -> Record {
    let data = SOA::new(
        decode(&served.name_servers[0]),
        decode(&served.contact),
        served.zone.serial,
        SOA_REFRESH.cast_signed(),
        SOA_RETRY.cast_signed(),
        SOA_EXPIRE.cast_signed(),
        served.zone.ttl,
    );
    Record::from_rdata(decode(&served.apex), served.zone.ttl, RData::SOA(data))
}

/// Every record but the SOA record, in an order that depends only on the zones.
pub(super) fn records(snapshot: &Snapshot, served: &ServedZone) -> Vec<Record> {
    let mut names: BTreeSet<Vec<u8>> = own::names(&served.zone).into_keys().collect();
    names.extend(served.zone.names.iter().filter_map(|name| served.zone.absolute(name).ok()));
    names.extend(served.zone.edge_name().and_then(|name| served.zone.absolute(name).ok()));
    for other in &snapshot.zones {
        names.insert(other.apex.clone());
        names.extend(other.name_servers.iter().cloned());
    }
    let mut records = Vec::new();
    for name in names.iter().filter(|name| name::is_within(name, &served.apex)) {
        let owner = decode(name);
        let record = |(ttl, data)| Record::from_rdata(owner.clone(), ttl, data);
        records.extend(data_at(snapshot, served, name).into_iter().map(record));
    }
    records
}

/// The TTL and data of each record of a name.
fn data_at(snapshot: &Snapshot, served: &ServedZone, name: &[u8]) -> Vec<(u32, RData)> {
    match snapshot.find(name) {
        Found::Delegated(zone, cut) if zone.index == served.index => {
            own_data(snapshot.own(name), |kind| {
                [question::A, question::AAAA].contains(&kind)
                    || (name == cut && [question::NS, DS].contains(&kind))
            })
        }
        Found::Present(zone, holds, own) => {
            let is_ours = zone.index == served.index;
            let at_apex = name == zone.apex;
            let mut data = Vec::new();
            // A zone of ours inside this one needs a delegation, and glue.
            if at_apex && (is_ours || parent(snapshot, zone) == Some(served.index)) {
                let server = |name: &Vec<u8>| (NAME_SERVER_TTL, RData::NS(NS(decode(name))));
                data.extend(zone.name_servers.iter().map(server));
            }
            if let Holds::NameServer(index) = holds {
                let addresses = snapshot.servers[index].addresses.iter();
                data.extend(addresses.map(|address| (NAME_SERVER_TTL, RData::from(*address))));
            } else if is_ours {
                let is_generated = |kind| at_apex && [question::NS, question::SOA].contains(&kind);
                data.extend(own_data(own, |kind| !is_generated(kind)));
                if holds != Holds::Nothing && !own.is_some_and(OwnName::has_addresses) {
                    let addresses = balancers(zone.routing(holds)).into_iter();
                    data.extend(addresses.map(|address| (zone.zone.ttl, RData::from(address))));
                }
            }
            data
        }
        _ => Vec::new(),
    }
}

fn own_data(own: Option<&OwnName>, is_wanted: impl Fn(u16) -> bool) -> Vec<(u32, RData)> {
    let sets = own.into_iter().flat_map(|own| &own.sets).filter(|(kind, _)| is_wanted(**kind));
    sets.flat_map(|(_, set)| set.data.iter().map(|data| (set.ttl, data.clone()))).collect()
}

/// The innermost other zone that contains this one.
fn parent(snapshot: &Snapshot, zone: &ServedZone) -> Option<usize> {
    let above = name::parent(&zone.apex)?;
    let outer = snapshot.zones.iter().filter(|other| name::is_within(above, &other.apex));
    outer.max_by_key(|other| other.apex.len()).map(|other| other.index)
}

/// Every address that a client could get. A secondary can neither locate clients nor apply
/// weights, but a data center with the weight 0 still gets no traffic.
fn balancers(zone: &Zone) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for family in [Family::V4, Family::V6] {
        let shares = choice::shares(zone, family);
        let has_traffic = |dc: &str| shares.is_empty() || shares.iter().any(|it| it.0 == dc);
        let targets =
            zone.targets.iter().filter(|it| family.has(&it.address) && has_traffic(&it.dc));
        addresses.extend(targets.map(|target| target.address));
    }
    addresses
}
