//! Domains and their records.

use rung_api::{DnsRecord, DnsZone};

use super::table::{Cell, Table, Tone};
use super::text::{counted, words};

/// A row for each domain.
pub fn domains(zones: &[DnsZone]) -> Table {
    let mut table = Table::new(&["DOMAIN", "APP", "RECORDS", "NAME SERVERS"]);
    for zone in zones {
        let app = match &zone.app {
            Some(app) => app.as_str().into(),
            None => Cell::toned("-", Tone::Soft),
        };
        table.row(vec![
            zone.domain.as_str().into(),
            app,
            zone.records.len().to_string().into(),
            words(zone.servers.iter().map(|server| server.name.clone())).into(),
        ]);
    }
    table
}

/// A row for each record.
pub fn records(zones: &[DnsZone]) -> Table {
    let mut table = Table::new(&["NAME", "TYPE", "TTL", "DATA"]);
    for DnsRecord { name, kind, ttl, data } in zones.iter().flat_map(|zone| &zone.records) {
        table.row(vec![
            name.as_str().into(),
            kind.as_str().into(),
            ttl.to_string().into(),
            data.as_str().into(),
        ]);
    }
    table
}

/// What the registrar needs, and what a look at the records shows.
pub fn check(zone: &DnsZone) -> String {
    let mut text = format!("Name servers of {} for its registrar:\n", zone.domain);
    for server in &zone.servers {
        text.push_str(&format!("  {}  {}\n", server.name, server.addresses.join(" ")));
    }
    text.push_str("They must listen on port 53: start these nodes with --dns 53.\n");
    for finding in findings(zone) {
        text.push_str(&format!("! {finding}\n"));
    }
    text
}

fn findings(zone: &DnsZone) -> Vec<String> {
    let domain = &zone.domain;
    let has = |name: &str, kinds: &[&str]| {
        zone.records.iter().any(|one| one.name == name && kinds.contains(&one.kind.as_str()))
    };
    let mut findings = Vec::new();
    if zone.servers.len() < 2 {
        findings.push(format!(
            "{domain} has {}; registrars require two: run `ctl scale dns 2`",
            counted(zone.servers.len(), "name server")
        ));
    }
    if !has("@", &["MX"]) {
        findings.push(format!(
            "{domain} has no MX record: mail to it will not arrive. If it receives mail today, \
             first export its zone from the current provider and run `ctl dns import`"
        ));
    }
    let addresses = ["A", "AAAA", "CNAME"];
    for (name, full) in [("@", domain.clone()), ("www", format!("www.{domain}"))] {
        if let (Some(app), true) = (&zone.app, has(name, &addresses)) {
            findings.push(format!(
                "{full} has its own address records, so it does not resolve to {app}; remove them \
                 with `ctl dns rm {full} TYPE`"
            ));
        }
    }
    if zone.app.is_none() && !has("@", &["A", "AAAA", "ALIAS"]) {
        findings.push(format!(
            "{domain} has no address record at its apex, and no app uses that domain"
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use rung_api::DnsServerName;

    use super::*;

    fn zone(app: Option<&str>, records: &[(&str, &str)]) -> DnsZone {
        let record = |(name, kind): &(&str, &str)| DnsRecord {
            name: (*name).to_owned(),
            kind: (*kind).to_owned(),
            ttl: 60,
            data: String::new(),
        };
        let server = |name: &str| DnsServerName {
            name: name.to_owned(),
            addresses: vec!["192.0.2.1".to_owned()],
        };
        DnsZone {
            domain: "photos.test".to_owned(),
            app: app.map(str::to_owned),
            records: records.iter().map(record).collect(),
            servers: vec![server("ns1.photos.test"), server("ns2.photos.test")],
        }
    }

    #[test]
    fn mail_that_would_vanish_and_apps_that_are_hidden_are_noticed() {
        assert_eq!(findings(&zone(Some("photos"), &[("@", "MX")])), [""; 0]);
        let bare = check(&zone(Some("photos"), &[]));
        assert!(bare.contains("  ns1.photos.test  192.0.2.1\n"), "{bare}");
        assert!(bare.contains("no MX record: mail to it will not arrive"), "{bare}");
        let hidden = findings(&zone(Some("photos"), &[("@", "MX"), ("@", "A"), ("www", "CNAME")]));
        assert_eq!(hidden.len(), 2, "{hidden:?}");
        assert!(hidden[1].contains("does not resolve to photos"), "{hidden:?}");
        assert_eq!(findings(&zone(None, &[("@", "MX")])).len(), 1);
    }
}
