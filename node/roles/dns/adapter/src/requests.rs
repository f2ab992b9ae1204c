//! What `ctl dns` asks: which domains there are, and what a zone file or a record says.

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_api::endpoints::DnsApi;
use rung_api::{DnsRead, DnsRecord, DnsServerName, DnsText, DnsZone};
use rung_control_plane::State;
use rung_control_plane::decisions::certificates::hosts;
use rung_dns::{Existing, diff, read_record, readable, write_zone_file};
use rung_host::Host;
use rung_host::handle::role::{endpoint, respond};
use rung_proto::{Code, Failure, Role};

use crate::{checks, lookup, provider, zones};

/// # Errors
/// When it cannot be read, or is no request.
pub async fn answer(host: &Host, request: RoleRequest) -> Result<Bytes, Failure> {
    let state = host.control.state();
    match endpoint(Role::Dns, &request)? {
        DnsApi::ListZones(it) => respond(&it, &list(&state)),
        DnsApi::GetNearNetworks(it) => respond(&it, &state.near),
        DnsApi::GetGeoRouting(it) => respond(&it, &state.geo),
        DnsApi::ListSecondaries(it) => {
            let records = state.transfers.secondaries.values();
            respond(&it, &records.map(|record| record.secondary.clone()).collect())
        }
        DnsApi::ResolveHost(it) => respond(&it, &lookup::ask(host, &it.host).await?),
        DnsApi::GetZoneFile(it) => respond(&it, &file(&state, &it.domain)?),
        DnsApi::CheckZone(it) => respond(&it, &checks::of_domain(host, &it.domain)?),
        DnsApi::ListProviderRecords(it) => respond(&it, &provider::records(host, &it.domain)?),
        DnsApi::CheckPublished(it) => {
            respond(&it, &provider::findings(host, &it.domain, None).await?)
        }
        DnsApi::CheckPublishedAt(it) => {
            respond(&it, &provider::findings(host, &it.domain, Some(&it.resolver)).await?)
        }
        DnsApi::CheckDsRecord(it) => {
            respond(&it, &checks::ds_record(host, &it.domain, None).await?)
        }
        DnsApi::CheckDsRecordAt(it) => {
            respond(&it, &checks::ds_record(host, &it.domain, Some(&it.resolver)).await?)
        }
        DnsApi::ReadDnsText(it) => respond(&it, &read(&state, request.body(&it)?)?),
    }
}

fn list(state: &State) -> Vec<DnsZone> {
    let zone = |(domain, app): (String, Option<String>)| {
        let servers = zones::name_servers(&domain, state).into_iter().map(|server| DnsServerName {
            name: server.name,
            addresses: server.addresses.iter().map(ToString::to_string).collect(),
        });
        let (servers, records) =
            (servers.collect(), stored(state, &domain).iter().map(readable).collect());
        DnsZone { domain, app, records, servers }
    };
    zones::domains(state).into_iter().map(zone).collect()
}

/// The zone file of a domain.
fn file(state: &State, domain: &str) -> Result<String, Failure> {
    let (domain, _) = place(state, domain)?;
    let servers = zones::name_servers(&domain, state);
    let servers: Vec<String> = servers.into_iter().map(|server| server.name).collect();
    let records = state.domains.get(&domain).map(Vec::as_slice).unwrap_or_default();
    Ok(write_zone_file(&domain, &servers, zones::serial(state), records))
}

fn stored<'a>(state: &'a State, domain: &str) -> &'a [DnsRecord] {
    state.domains.get(domain).map(Vec::as_slice).unwrap_or_default()
}

fn read(state: &State, text: DnsText) -> Result<DnsRead, Failure> {
    let single = |(domain, name), records| DnsRead {
        domain,
        name,
        records,
        left_out: Vec::new(),
        warnings: Vec::new(),
        diff: None,
    };
    match text {
        DnsText::File { text, domain } => read_file(state, &text, domain.as_deref()),
        DnsText::Record { name, kind, ttl, data } => {
            let (domain, name) = place(state, &name)?;
            let records = data.iter().map(|data| read_record(&domain, &name, &kind, ttl, data));
            let records = records.collect::<Result<Vec<_>, _>>().map_err(|error| {
                Failure::new(Code::Usage, "the record cannot be set").because(error)
            })?;
            Ok(single((domain, name), records))
        }
        DnsText::Name { name, kind } => {
            // The zone of an app also serves records that an enclosing domain stores.
            let holder = places(state, &name)?.into_iter().find(|(domain, name)| {
                let has_kind = |record: &DnsRecord| kind.iter().all(|kind| *kind == record.kind);
                stored(state, domain).iter().any(|record| record.name == *name && has_kind(record))
            });
            Ok(single(holder.map_or_else(|| place(state, &name), Ok)?, Vec::new()))
        }
    }
}

fn read_file(state: &State, text: &str, domain: Option<&str>) -> Result<DnsRead, Failure> {
    let existing = Existing { domains: &state.domains, hosts: &hosts(state) };
    let file = existing.read(text, domain).map_err(|error| {
        Failure::new(Code::Usage, "the zone file cannot be imported")
            .because(error)
            .next("nothing was changed; correct this and import the file again")
    })?;
    Ok(DnsRead {
        diff: Some(diff(stored(state, &file.apex), &file)),
        domain: file.apex,
        name: "@".to_owned(),
        records: file.records,
        left_out: file.left_out,
        warnings: file.warnings,
    })
}

/// The innermost domain that a name is in, and the name relative to it.
pub fn place(state: &State, name: &str) -> Result<(String, String), Failure> {
    Ok(places(state, name)?.swap_remove(0))
}

/// The same for every domain that the name is in, innermost first. Never empty.
pub fn places(state: &State, name: &str) -> Result<Vec<(String, String)>, Failure> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let known = zones::domains(state);
    let within = known.keys().filter_map(|domain| {
        let above = name.strip_suffix(domain.as_str())?;
        let relative = match above.strip_suffix('.') {
            Some(relative) => relative,
            None if above.is_empty() => "@",
            None => return None,
        };
        Some((domain.clone(), relative.to_owned()))
    });
    let mut within: Vec<(String, String)> = within.collect();
    within.sort_by_key(|(domain, _)| std::cmp::Reverse(domain.len()));
    if !within.is_empty() {
        return Ok(within);
    }
    let names: Vec<&str> = known.keys().map(String::as_str).collect();
    let why = match names[..] {
        [] => "the cluster has no domains yet".to_owned(),
        _ => format!("the domains are {}", names.join(", ")),
    };
    Err(Failure::new(Code::NotFound, format!("{name} is not in any domain of this cluster"))
        .because(why)
        .next("import its zone file with `ctl dns import`, or deploy an app that has the domain"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_belongs_to_the_innermost_domain() {
        let mut state = State::default();
        for domain in ["photos.test", "eu.photos.test"] {
            state.domains.insert(domain.to_owned(), Vec::new());
        }
        let place = |name: &str| place(&state, name).ok();
        let at = |domain: &str, name: &str| Some((domain.to_owned(), name.to_owned()));
        assert_eq!(place("Photos.test."), at("photos.test", "@"));
        assert_eq!(place("a.b.photos.test"), at("photos.test", "a.b"));
        assert_eq!(place("*.eu.photos.test"), at("eu.photos.test", "*"));
        assert_eq!(place("otherphotos.test"), None);
        assert_eq!(place("test"), None);
    }
}
