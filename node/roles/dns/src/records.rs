//! User-defined records: reading and writing zone files, and the form in which records are stored.

mod diff;
mod error;
mod lexer;
mod names;
mod rdata;
mod reader;
mod review;
mod stored;
mod types;

use std::collections::BTreeMap;

use rung_api::DnsRecord;

pub use self::diff::diff;
pub use self::error::{Omission, RecordError, ZoneFileError};
pub(crate) use self::stored::compile;
pub use self::stored::readable;
use crate::host_name;

/// The stored type of a record that resolves to the load balancers. Zone files call it ANAME.
pub(crate) const ALIAS: &str = "ALIAS";
/// The TTL of a record that specifies none.
pub const USUAL_TTL: u32 = 3600;
/// Marks an exported alias that resolves to the load balancers although it names another host.
const BALANCER_MARK: &str = "rung:load-balancers";

/// A parsed zone file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ZoneFile {
    /// In lower case, without a final dot.
    pub apex: String,
    /// Sorted, without duplicates.
    pub records: Vec<DnsRecord>,
    /// Whether the file has an SOA record, as every complete zone does.
    pub has_soa: bool,
    /// A line for each record that is not imported, with the reason.
    pub left_out: Vec<String>,
    /// Records that are imported, but may not do what their author meant.
    pub warnings: Vec<String>,
}

/// What a cluster already serves.
#[derive(Clone, Copy, Debug)]
pub struct Existing<'a> {
    /// The stored records of each domain.
    pub domains: &'a BTreeMap<String, Vec<DnsRecord>>,
    /// The host names of apps and buckets, some with `*.`.
    pub hosts: &'a [String],
}

impl Existing<'_> {
    /// A cluster without records or apps.
    pub const NONE: Existing<'static> = Existing { domains: &BTreeMap::new(), hosts: &[] };

    /// Parses a zone file for import into this cluster. `domain` is required if the file has
    /// neither `$ORIGIN` nor an SOA record with a full name.
    ///
    /// # Errors
    /// At the first line that is invalid, or if the file is for another domain.
    pub fn read(self, text: &str, domain: Option<&str>) -> Result<ZoneFile, ZoneFileError> {
        review::finish(reader::read(text, domain)?, self)
    }
}

/// Parses a zone file (RFC 1035, section 5) for an empty cluster.
///
/// # Errors
/// As [`Existing::read`].
pub fn read_zone_file(text: &str, domain: Option<&str>) -> Result<ZoneFile, ZoneFileError> {
    Existing::NONE.read(text, domain)
}

/// Parses one record. Names without a final dot are relative to `apex`.
///
/// # Errors
/// If it is invalid, or is one that an import would leave out.
pub fn read_record(
    apex: &str,
    name: &str,
    kind: &str,
    ttl: u32,
    data: &str,
) -> Result<DnsRecord, RecordError> {
    let data = data.trim_end_matches(['\r', '\n']);
    if data.contains('\n') {
        return Err(RecordError::SeveralLines);
    }
    let origin = names::domain(apex)?;
    let owner = names::parse(name, Some(&origin))?;
    let kind = types::classify(kind)??;
    let name = reader::place(&owner, &origin, kind)?;
    // In a zone file, spaces would separate strings, which clients join without the spaces.
    let is_plain_text = kind == hickory_proto::rr::RecordType::TXT && !data.contains('"');
    let data = match is_plain_text {
        true => rdata::text(&[data.as_bytes().to_vec()])?,
        false => rdata::parse_line(kind, data, Some(&origin))?,
    };
    Ok(stored::record(name, ttl, &data))
}

/// A zone file with these records and name servers. Importing it gives the same records.
pub fn write_zone_file(
    apex: &str,
    servers: &[String],
    serial: u32,
    records: &[DnsRecord],
) -> String {
    let mut text = format!("$ORIGIN {apex}.\n");
    if let Some(first) = servers.first() {
        text.push_str(&format!(
            "@ 300 IN SOA {first}. hostmaster.{apex}. {serial} 3600 600 604800 5\n"
        ));
    }
    for server in servers {
        text.push_str(&format!("@ 300 IN NS {server}.\n"));
    }
    for record in records {
        let DnsRecord { name, kind, ttl, data } = stored::standard(record);
        let is_alias = kind == ALIAS;
        let kind = if is_alias { "ANAME" } else { &kind };
        text.push_str(&format!("{name} {ttl} IN {kind} {data}"));
        if is_alias && !target(record).is_some_and(|host| host_name::is_within(&host, apex)) {
            text.push_str(&format!(" ; {BALANCER_MARK}"));
        }
        text.push('\n');
    }
    text
}

/// The host that an ALIAS, CNAME, MX, NS or SRV record points to, without a final dot.
pub(crate) fn target(record: &DnsRecord) -> Option<String> {
    rdata::target(&compile(record).ok()?.1).map(names::plain)
}

#[cfg(test)]
mod tests;
