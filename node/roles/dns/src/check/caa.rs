//! Whether CAA records allow the cluster's certificate authority (RFC 8659).

use std::collections::BTreeMap;

use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::CAA;
use rung_api::Finding;

use super::{ZoneCheck, warning};
use crate::host_name::{ancestors, is_within};
use crate::records::compile;

/// The CA of `ctl cert auto`, unless another one is specified.
const DEFAULT_CA: &str = "letsencrypt.org";
/// CAs whose identifiers in CAA records differ from the domain of their ACME directory.
const IDENTIFIERS: [(&str, &[&str]); 3] = [
    ("zerossl.com", &["sectigo.com", "comodoca.com", "comodo.com", "usertrust.com"]),
    ("sectigo.com", &["sectigo.com", "comodoca.com", "comodo.com", "usertrust.com"]),
    ("buypass.no", &["buypass.com", "buypass.no"]),
];
/// A CA must refuse if a critical record has a tag that it does not know.
const KNOWN_TAGS: [&str; 7] =
    ["issue", "issuewild", "iodef", "issuemail", "issuevmc", "contactemail", "contactphone"];

/// A finding for each CAA record set that forbids certificates for some of `hosts`.
pub(super) fn findings(
    check: &ZoneCheck<'_>,
    hosts: impl Iterator<Item = String>,
    directory: Option<&str>,
) -> Vec<Finding> {
    let ca = directory.map_or_else(|| DEFAULT_CA.to_owned(), host_of);
    let mut refused: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for host in hosts {
        let base = host.strip_prefix("*.").unwrap_or(&host);
        let mut sets = ancestors(base).map(|name| (name, records(check, name)));
        if let Some((owner, set)) = sets.find(|(_, set)| !set.is_empty())
            && !allows(&set, &ca, base != host)
        {
            refused.entry(owner.to_owned()).or_default().push(host.clone());
        }
    }
    let role = if directory.is_some() { "the configured CA" } else { "the CA of `ctl cert auto`" };
    let finding = |(owner, hosts): (String, Vec<String>)| {
        warning(
            format!(
                "the CAA records of {owner} do not allow {role}, {ca}, to issue certificates for {}",
                hosts.join(", ")
            ),
            format!(
                "add the CA's identifier with `ctl dns set {owner} CAA '0 issue \"IDENTIFIER\"'`, \
                 listing the other CAA records too; for wildcards, also check issuewild"
            ),
        )
    };
    refused.into_iter().map(finding).collect()
}

fn records(check: &ZoneCheck<'_>, name: &str) -> Vec<CAA> {
    let records = check.served(name).into_iter().filter(|record| record.kind == "CAA");
    let data = records.filter_map(|record| match compile(record) {
        Ok((_, RData::CAA(caa))) => Some(caa),
        _ => None,
    });
    data.collect()
}

fn allows(set: &[CAA], ca: &str, is_wildcard: bool) -> bool {
    let is_known = |caa: &CAA| KNOWN_TAGS.iter().any(|tag| caa.tag.eq_ignore_ascii_case(tag));
    if set.iter().any(|caa| caa.issuer_critical && !is_known(caa)) {
        return false;
    }
    let tagged = |tag: &'static str| set.iter().filter(move |it| it.tag.eq_ignore_ascii_case(tag));
    let tag = if is_wildcard && tagged("issuewild").count() > 0 { "issuewild" } else { "issue" };
    tagged(tag).count() == 0 || tagged(tag).any(|caa| identifies(&issuer(caa), ca))
}

/// The domain in an `issue` value, without its parameters. Empty if no CA is allowed.
fn issuer(caa: &CAA) -> String {
    let value = String::from_utf8_lossy(&caa.value);
    value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

fn identifies(issuer: &str, ca: &str) -> bool {
    match IDENTIFIERS.iter().find(|(domain, _)| is_within(ca, domain)) {
        Some((_, identifiers)) => identifiers.contains(&issuer),
        None => issuer == ca || (issuer.contains('.') && is_within(ca, issuer)),
    }
}

fn host_of(url: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split(['/', ':']).next().unwrap_or(rest).to_ascii_lowercase()
}
