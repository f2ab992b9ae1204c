//! `ctl dns check`.

use std::net::SocketAddr;

use rung_api::endpoints::{
    CheckDsRecord, CheckDsRecordAt, CheckPublished, CheckPublishedAt, CheckZone,
    ListProviderRecords, ListZones,
};
use rung_api::{DnsRecord, DnsZone, Finding, Severity};
use rung_proto::Failure;
use serde::Serialize;

use super::find;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::render::dns;
use crate::render::text::clean;

#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    zone: DnsZone,
    provider_records: Vec<DnsRecord>,
    findings: Vec<Finding>,
}

/// Findings do not affect the exit code.
pub async fn run(
    screen: &Screen,
    client: &Client,
    domain: &str,
    resolver: Option<SocketAddr>,
    offline: bool,
) -> Result<Exit, Trouble> {
    let zones = client.fetch(ListZones).await?;
    let zone = find(zones.clone(), domain)?;
    let findings = findings(client, &zone.domain, resolver, offline).await?;
    let provider_records = client.fetch(ListProviderRecords::new(&zone.domain)).await?;
    screen.show(
        &Report { zone, provider_records, findings },
        |report| vec![report.zone.domain.clone()],
        |report| {
            let lines: String = report.findings.iter().map(line).collect();
            dns::check(&with_inherited_mail(&report.zone, &zones))
                + &provider_lines(&report.provider_records)
                + &lines
        },
    );
    Ok(Exit::Done)
}

async fn findings(
    client: &Client,
    domain: &str,
    resolver: Option<SocketAddr>,
    offline: bool,
) -> Result<Vec<Finding>, Failure> {
    let mut findings = client.fetch(CheckZone::new(domain)).await?;
    if !offline {
        findings.push(match resolver {
            Some(resolver) => client.fetch(CheckDsRecordAt::new(domain, resolver)).await?,
            None => client.fetch(CheckDsRecord::new(domain)).await?,
        });
        findings.extend(match resolver {
            Some(resolver) => client.fetch(CheckPublishedAt::new(domain, resolver)).await?,
            None => client.fetch(CheckPublished::new(domain)).await?,
        });
    }
    Ok(findings)
}

fn provider_lines(records: &[DnsRecord]) -> String {
    if records.is_empty() {
        return String::new();
    }
    let mut text =
        "If the domain stays at its DNS provider, create these records there:\n".to_owned();
    for DnsRecord { name, kind, ttl, data } in records {
        text.push_str(&format!("  {}\n", clean(&format!("{name}. {ttl} {kind} {data}"))));
    }
    text
}

fn line(finding: &Finding) -> String {
    let (message, next) = (clean(&finding.message), clean(&finding.next));
    match finding.severity {
        Severity::Ok => format!("{message}.\n"),
        Severity::Warning | Severity::Problem => format!("! {message}\n  next: {next}\n"),
    }
}

/// The zone with the MX records that an enclosing domain has for its apex.
fn with_inherited_mail(zone: &DnsZone, zones: &[DnsZone]) -> DnsZone {
    let mut zone = zone.clone();
    for parent in zones {
        let Some(name) = zone.domain.strip_suffix(&format!(".{}", parent.domain)) else { continue };
        let mail = parent.records.iter().filter(|it| it.kind == "MX" && it.name == name);
        let mail = mail.map(|record| DnsRecord { name: "@".to_owned(), ..record.clone() });
        zone.records.extend(mail);
    }
    zone
}
