//! Records of an owner's own: zone files read and written, and records made ready to answer.

use std::str::FromStr;

use hickory_proto::rr::{DNSClass, Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable};
use hickory_proto::serialize::txt::Parser;
use rung_proto::api::DnsRecord;

use crate::name;

/// Longest zone file that is read.
const MAX_FILE: usize = 1 << 20;
/// Longest string in a record.
const MAX_STRING: usize = 255;
/// The name that people give to what hickory calls ANAME.
pub(crate) const ALIAS: &str = "ALIAS";
/// Seconds of a record that says none.
pub const USUAL_TTL: u32 = 3600;

/// A zone file that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ZoneFile {
    /// In lower case, without a final dot.
    pub apex: String,
    pub records: Vec<DnsRecord>,
    /// What does not count here, and why.
    pub left_out: Vec<String>,
}

/// Reads a zone file (RFC 1035, 5). `apex` is taken where the file says none.
///
/// # Errors
/// Says what cannot be read.
pub fn read_zone_file(text: &str, apex: Option<&str>) -> Result<ZoneFile, String> {
    if text.len() > MAX_FILE {
        return Err(format!("a zone file has at most {MAX_FILE} bytes"));
    }
    // It would name a file of the node that reads this.
    if text.to_ascii_uppercase().contains("$INCLUDE") {
        return Err("put what $INCLUDE names into the file itself".to_owned());
    }
    let origin = apex.map(full_name).transpose()?;
    let parsed = Parser::new(one_line_each(text), None, origin.clone()).parse();
    let (last_origin, sets) = parsed.map_err(|error| match error.to_string().as_str() {
        "$ORIGIN was not specified" => "it does not say whose zone it is".to_owned(),
        other => other.to_owned(),
    })?;
    let has_soa = |key: &&hickory_proto::rr::RrKey| key.record_type == RecordType::SOA;
    let soa = sets.keys().find(has_soa).map(|key| Name::from(&key.name));
    let apex = soa.or(origin).unwrap_or(last_origin).to_lowercase();
    let mut file = ZoneFile { apex: plain(&apex), records: Vec::new(), left_out: Vec::new() };
    for record in sets.values().flat_map(|set| set.records_without_rrsigs()) {
        let (owner, kind) = (record.name.to_lowercase(), record.record_type());
        let what = format!("{owner} {kind}");
        let Some(name) = relative(&owner, &apex) else {
            file.left_out.push(format!("{what}: not in {}", file.apex));
            continue;
        };
        if kind == RecordType::SOA || (kind == RecordType::NS && name == "@") {
            file.left_out.push(format!("{what}: Rung's own name servers are named instead"));
            continue;
        }
        if record.dns_class != DNSClass::IN {
            file.left_out.push(format!("{what}: not of the Internet class"));
            continue;
        }
        file.records.push(to_record(name, record.ttl, &record.data)?);
    }
    file.records.sort();
    Ok(file)
}

/// The same without comments, and with what is in parentheses on one line. The parser takes a
/// semicolon in a text within parentheses, as the keys of DKIM have it, for a comment.
fn one_line_each(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let (mut quoted, mut escaped, mut comment, mut depth) = (false, false, false, 0_u32);
    for c in text.chars() {
        if comment && c != '\n' {
            continue;
        }
        let literal = quoted || escaped;
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => quoted = !quoted,
            _ if quoted => {}
            ';' => comment = true,
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        let syntax = !literal && matches!(c, ';' | '(' | ')');
        match c {
            '\n' if depth > 0 => out.push(' '),
            _ if syntax => out.push(' '),
            _ => out.push(c),
        }
        comment &= c != '\n';
    }
    out
}

/// Reads one record as people write it: relative names are completed by `apex`.
///
/// # Errors
/// Says what is wrong with it.
pub fn read_record(
    apex: &str,
    name: &str,
    kind: &str,
    ttl: u32,
    data: &str,
) -> Result<DnsRecord, String> {
    let kind = if kind.eq_ignore_ascii_case(ALIAS) { "ANAME" } else { kind };
    // Blanks separate strings in a zone file, and readers put these together without any.
    let is_plain_text = kind.eq_ignore_ascii_case("TXT") && !data.contains('"');
    let data = if is_plain_text { quoted(data.as_bytes()) } else { data.to_owned() };
    let line = format!("{name} {ttl} IN {} {data}\n", kind.to_ascii_uppercase());
    if line.trim_end().contains('\n') {
        return Err("a record is one line".to_owned());
    }
    let mut file = read_zone_file(&line, Some(apex))?;
    match (file.records.pop(), file.left_out.pop()) {
        (Some(record), _) => Ok(record),
        (None, Some(why)) => Err(why),
        (None, None) => Err("it holds no record".to_owned()),
    }
}

fn to_record(name: String, ttl: u32, data: &RData) -> Result<DnsRecord, String> {
    let kind = data.record_type();
    let text = write_data(data);
    // What does not come back as it was would be served as something else.
    let comes_back = |text: &str| RData::try_from_str(kind, text).is_ok_and(|read| read == *data);
    if !comes_back(&text) || !comes_back(&one_line_each(&text)) {
        return Err(format!("records of the type {kind} cannot be kept"));
    }
    if data.to_bytes().is_err() {
        return Err(format!(
            "a part of the {kind} record of {name} is too long; 255 bytes are most"
        ));
    }
    let kind = if kind == RecordType::ANAME { ALIAS.to_owned() } else { kind.to_string() };
    Ok(DnsRecord { name, kind, ttl, data: text })
}

/// What follows the type in a zone file.
fn write_data(data: &RData) -> String {
    let parts: Vec<String> = match data {
        RData::TXT(text) => text.txt_data.iter().map(|part| quoted(part)).collect(),
        RData::HINFO(host) if !is_word(&host.cpu) || !is_word(&host.os) => {
            vec![quoted(&host.cpu), quoted(&host.os)]
        }
        _ => return data.to_string(),
    };
    parts.join(" ")
}

/// Whether a string needs no quotes in a zone file.
fn is_word(text: &[u8]) -> bool {
    !text.is_empty() && !text.iter().any(|byte| b" \t\"\\;()".contains(byte))
}

/// As strings of a zone file, none longer than it may be.
fn quoted(text: &[u8]) -> String {
    if text.is_empty() {
        return "\"\"".to_owned();
    }
    let mut out = String::new();
    for part in text.chunks(MAX_STRING) {
        out.push_str(if out.is_empty() { "\"" } else { " \"" });
        for byte in part {
            match byte {
                b'"' | b'\\' => out.extend(['\\', char::from(*byte)]),
                b' '..=b'~' => out.push(char::from(*byte)),
                _ => out.push_str(&format!("\\{byte:03}")),
            }
        }
        out.push('"');
    }
    out
}

/// A zone file with these records, and the servers that answer for them.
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
    for DnsRecord { name, kind, ttl, data } in records {
        let kind = if kind == ALIAS { "ANAME" } else { kind };
        text.push_str(&format!("{name} {ttl} IN {kind} {data}\n"));
    }
    text
}

/// Type and data of a record, ready to be answered.
pub(crate) fn compile(record: &DnsRecord) -> Result<(RecordType, RData), String> {
    let kind = RecordType::from_str(&record.kind).map_err(|error| error.to_string())?;
    let data = RData::try_from_str(kind, &record.data).map_err(|error| error.to_string())?;
    Ok((kind, data))
}

fn full_name(text: &str) -> Result<Name, String> {
    let wire = name::from_text(text).map_err(|error| error.to_string())?;
    Name::from_bytes(&wire).map_err(|error| error.to_string())
}

fn plain(name: &Name) -> String {
    name.to_string().trim_end_matches('.').to_owned()
}

/// A name as it stands below its zone.
fn relative(name: &Name, apex: &Name) -> Option<String> {
    if name == apex {
        return Some("@".to_owned());
    }
    if !apex.zone_of(name) {
        return None;
    }
    let (name, apex) = (plain(name), plain(apex));
    name.strip_suffix(&apex).map(|name| name.trim_end_matches('.').to_owned())
}

#[cfg(test)]
mod tests;
