//! Decides which records of a parsed file are imported, and reports the others by line.

use std::collections::{BTreeMap, BTreeSet};

use hickory_proto::rr::rdata::ANAME;
use hickory_proto::rr::{Name, RData};
use rung_api::DnsRecord;

use super::error::{Omission, RecordError, ZoneFileError};
use super::reader::{self, Parsed, ParsedFile};
use super::{ALIAS, BALANCER_MARK, Existing, ZoneFile, names, rdata, stored};
use crate::host_name;

/// Cloudflare exports its "automatic" TTL as 1, and serves it as this.
const CLOUDFLARE_AUTOMATIC_TTL: u32 = 300;

/// A record's name, type and data in standard syntax.
type Identity = (String, String, String);

struct Review<'a> {
    apex: &'a Name,
    domain: String,
    hosts: &'a [String],
    is_from_cloudflare: bool,
    /// The stored data of the domain's current records.
    stored: BTreeMap<Identity, &'a str>,
}

pub(super) fn finish(
    file: ParsedFile<'_>,
    existing: Existing<'_>,
) -> Result<ZoneFile, ZoneFileError> {
    let domain = names::plain(&file.apex);
    check_domain(&file, &domain)?;
    let current = existing.domains.get(&domain).into_iter().flatten();
    let review = Review {
        apex: &file.apex,
        stored: current.map(|record| (identity(record), record.data.as_str())).collect(),
        domain,
        hosts: existing.hosts,
        is_from_cloudflare: file.is_from_cloudflare,
    };
    let (mut accepted, mut left_out, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for parsed in &file.records {
        match review.accept(parsed) {
            Ok(record) if seen.insert(identity(&record)) => accepted.push((parsed, record)),
            Ok(_duplicate) => {}
            Err(omission) => left_out.push(report(parsed, &omission.to_string())),
        }
    }
    check_cnames(&accepted)?;
    let warnings = review.warnings(&accepted);
    let mut records: Vec<DnsRecord> = accepted.into_iter().map(|(_, record)| record).collect();
    records.sort();
    Ok(ZoneFile { apex: review.domain, records, has_soa: file.has_soa, left_out, warnings })
}

fn identity(record: &DnsRecord) -> Identity {
    let DnsRecord { name, kind, data, .. } = stored::standard(record);
    (name, kind, data)
}

fn report(parsed: &Parsed<'_>, message: &str) -> String {
    let (owner, kind) = (names::full(&parsed.owner), parsed.kind.to_ascii_uppercase());
    format!("line {}: {owner} {kind}: {message}", parsed.entry.line)
}

/// Refuses a file whose records all belong to other domains.
fn check_domain(file: &ParsedFile<'_>, domain: &str) -> Result<(), ZoneFileError> {
    match file.records.first() {
        Some(first) if !file.records.iter().any(|record| file.apex.zone_of(&record.owner)) => {
            let (found, expected) = (names::plain(&first.owner), domain.to_owned());
            Err(RecordError::OtherDomain { found, expected }.at(first.entry.line))
        }
        _ => Ok(()),
    }
}

fn check_cnames(accepted: &[(&Parsed<'_>, DnsRecord)]) -> Result<(), ZoneFileError> {
    let mut first_of_name = BTreeMap::new();
    for (parsed, record) in accepted {
        let is_cname = record.kind == "CNAME";
        let line = parsed.entry.line;
        let (other, other_is_cname) =
            *first_of_name.entry(&record.name).or_insert((line, is_cname));
        if other != line && (is_cname || other_is_cname) {
            let name = names::plain(&parsed.owner);
            return Err(RecordError::CnameConflict { name, other }.at(line));
        }
    }
    Ok(())
}

impl Review<'_> {
    fn accept(&self, parsed: &Parsed<'_>) -> Result<DnsRecord, Omission> {
        let data = parsed.data.as_ref().map_err(Clone::clone)?;
        let name = reader::place(&parsed.owner, self.apex, data.record_type())?;
        let is_automatic = self.is_from_cloudflare && parsed.ttl == 1;
        let ttl = if is_automatic { CLOUDFLARE_AUTOMATIC_TTL } else { parsed.ttl };
        let mut record = match data {
            // Providers that allow a CNAME at the apex resolve it like an alias.
            RData::CNAME(target) if name == "@" => {
                stored::record(name, ttl, &RData::ANAME(ANAME(target.0.clone())))
            }
            _ => stored::record(name, ttl, data),
        };
        // An earlier release may have spelled the same data differently. That is not a change.
        if let Some(data) = self.stored.get(&identity(&record)) {
            (*data).clone_into(&mut record.data);
        } else if record.kind == ALIAS && !parsed.entry.comment.contains(BALANCER_MARK) {
            let target = rdata::target(data).map(names::plain).unwrap_or_default();
            if !host_name::is_within(&target, &self.domain) && !self.is_app(&target) {
                return Err(Omission::OutsideAlias(target));
            }
        }
        Ok(record)
    }

    fn is_app(&self, host: &str) -> bool {
        self.hosts.iter().any(|pattern| host_name::matches(pattern, host))
    }

    fn warnings(&self, accepted: &[(&Parsed<'_>, DnsRecord)]) -> Vec<String> {
        let has_address = |record: &DnsRecord| ["A", "AAAA", "CNAME"].contains(&&*record.kind);
        let with_address = accepted.iter().filter(|(_, record)| has_address(record));
        let with_address: BTreeSet<&str> = with_address.map(|(_, it)| it.name.as_str()).collect();
        let mut warnings = Vec::new();
        for (parsed, record) in accepted {
            let found = [
                self.doubled_domain(record),
                self.target_warning(parsed, record, &with_address),
                unquoted_text(parsed, record),
                provider_setting(parsed.entry.comment),
            ];
            warnings.extend(found.iter().flatten().map(|message| report(parsed, message)));
        }
        warnings
    }

    fn doubled_domain(&self, record: &DnsRecord) -> Option<String> {
        host_name::is_within(&record.name, &self.domain)
            .then(|| "the name contains the domain twice; it may lack its final dot".to_owned())
    }

    fn target_warning(
        &self,
        parsed: &Parsed<'_>,
        record: &DnsRecord,
        with_address: &BTreeSet<&str>,
    ) -> Option<String> {
        let target = names::plain(rdata::target(parsed.data.as_ref().ok()?)?);
        let relative = host_name::relative(&target, &self.domain)?;
        if with_address.contains(relative) {
            return (record.kind == ALIAS).then(|| {
                format!("an alias resolves to the load balancers, not to the address of {target}")
            });
        }
        let written = parsed.entry.tokens.last()?.raw;
        let is_suspect = written.contains('.') && !written.ends_with('.') && !written.contains('_');
        (is_suspect && !self.is_app(&target))
            .then(|| format!("{written} has no final dot, so it means {target}"))
    }
}

fn unquoted_text(parsed: &Parsed<'_>, record: &DnsRecord) -> Option<String> {
    let strings = &parsed.entry.tokens[parsed.data_start..];
    let is_unquoted = strings.iter().all(|token| !token.quoted && token.raw != "\\#");
    let is_altered = strings.len() > 1 || parsed.entry.cut_by_comment;
    (record.kind == "TXT" && is_unquoted && is_altered).then(|| {
        "without quotes, spaces are dropped and ; starts a comment; quote the value".to_owned()
    })
}

/// Settings that providers export as comments.
fn provider_setting(comment: &str) -> Option<String> {
    if comment.contains("cf-proxied:true") {
        Some("was proxied by Cloudflare; clients will now connect to it directly".to_owned())
    } else if comment.contains("AWS routing=") {
        Some("its Route 53 routing policy is not imported; all values are served".to_owned())
    } else {
        None
    }
}
