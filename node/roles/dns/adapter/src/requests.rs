//! What `ctl dns` asks: which domains there are, and what a zone file or a record says.

use bytes::Bytes;
use rung_admin::{RoleRequest, Verb};
use rung_control_plane::State;
use rung_dns::{read_record, read_zone_file, write_zone_file};
use rung_host::role::{json, unknown_request};
use rung_proto::api::{DnsRead, DnsServerName, DnsText, DnsZone};
use rung_proto::{Code, Failure, Role};

use crate::zones;

/// # Errors
/// When it cannot be read, or is no request.
pub fn answer(state: &State, request: &RoleRequest) -> Result<Bytes, Failure> {
    let (verb, path) = request.parts();
    match (verb, &path[..]) {
        (Verb::Get, []) => json(&list(state)),
        (Verb::Get, ["near"]) => json(&state.near),
        (Verb::Get, ["files", domain]) => json(&file(state, domain)?),
        (Verb::Post, ["read"]) => json(&read(state, request.json()?)?),
        _ => Err(unknown_request(Role::Dns, request)),
    }
}

fn list(state: &State) -> Vec<DnsZone> {
    let zone = |(domain, app): (String, Option<String>)| {
        let servers = zones::name_servers(&domain, state).into_iter().map(|server| DnsServerName {
            name: server.name,
            addresses: server.addresses.iter().map(ToString::to_string).collect(),
        });
        let (servers, records) = (servers.collect(), state.domains.get(&domain).cloned());
        DnsZone { domain, app, records: records.unwrap_or_default(), servers }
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

fn read(state: &State, text: DnsText) -> Result<DnsRead, Failure> {
    let unreadable =
        |why: String| Failure::new(Code::Usage, "it cannot be read as DNS records").because(why);
    match text {
        DnsText::File { text, domain } => {
            let file = read_zone_file(&text, domain.as_deref()).map_err(unreadable)?;
            let (domain, records, left_out) = (file.apex, file.records, file.left_out);
            Ok(DnsRead {
                domain,
                name: "@".to_owned(),
                records,
                left_out,
                warnings: Vec::new(),
                diff: None,
            })
        }
        DnsText::Record { name, kind, ttl, data } => {
            let (domain, name) = place(state, &name)?;
            let read = |data: &String| read_record(&domain, &name, &kind, ttl, data);
            let records: Result<Vec<_>, _> = data.iter().map(read).collect();
            let records = records.map_err(unreadable)?;
            Ok(DnsRead {
                domain,
                name,
                records,
                left_out: Vec::new(),
                warnings: Vec::new(),
                diff: None,
            })
        }
        DnsText::Name { name, .. } => {
            let (domain, name) = place(state, &name)?;
            Ok(DnsRead {
                domain,
                name,
                records: Vec::new(),
                left_out: Vec::new(),
                warnings: Vec::new(),
                diff: None,
            })
        }
    }
}

/// The domain that a name lies in, and what it is called there.
fn place(state: &State, name: &str) -> Result<(String, String), Failure> {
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
    // Of several the innermost one answers.
    within.max_by_key(|(domain, _)| domain.len()).ok_or_else(|| {
        let names: Vec<&str> = known.keys().map(String::as_str).collect();
        let why = match names[..] {
            [] => "there is none yet".to_owned(),
            _ => format!("the domains are {}", names.join(", ")),
        };
        Failure::new(Code::NotFound, format!("{name} is in no domain of this cluster"))
            .because(why)
            .next(
                "import its zone file with `ctl dns import`, or deploy an app that has the domain",
            )
    })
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
