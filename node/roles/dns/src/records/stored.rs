//! The form in which record data is stored in the control state.
//!
//! Every release parses stored text with hickory, so that text keeps its meaning in a cluster of
//! mixed versions. Data that hickory's syntax cannot express is stored in the generic form of
//! RFC 3597.

use hickory_proto::rr::rdata::SVCB;
use hickory_proto::rr::rdata::svcb::SvcParamValue;
use hickory_proto::rr::{RData, RecordType};
use hickory_proto::serialize::binary::BinEncodable;
use rung_api::DnsRecord;

use super::error::RecordError;
use super::{ALIAS, names, rdata, types};

/// The stored form of a record.
pub(super) fn record(name: String, ttl: u32, data: &RData) -> DnsRecord {
    let kind = data.record_type();
    let mut text = present(data);
    if !RData::try_from_str(kind, &text).is_ok_and(|parsed| is_same(&parsed, data)) {
        text = generic(data);
    }
    let kind = if kind == RecordType::ANAME { ALIAS.to_owned() } else { kind.to_string() };
    DnsRecord { name, kind, ttl, data: text }
}

/// The type and data of a stored record.
pub(crate) fn compile(record: &DnsRecord) -> Result<(RecordType, RData), RecordError> {
    let kind = types::classify(&record.kind)??;
    let data = match record.is_generic() {
        true => rdata::parse_line(kind, &record.data, None)?,
        false => RData::try_from_str(kind, &record.data).map_err(|error| RecordError::Data {
            kind: record.kind.clone(),
            cause: error.to_string(),
        })?,
    };
    Ok((kind, data))
}

/// The record for display: generic data is replaced by zone file syntax.
pub fn readable(record: &DnsRecord) -> DnsRecord {
    if record.is_generic() { standard(record) } else { record.clone() }
}

/// The record with its data in standard zone file syntax, whichever release stored it.
pub(super) fn standard(record: &DnsRecord) -> DnsRecord {
    let data = compile(record).map_or_else(|_| record.data.clone(), |(_, data)| present(&data));
    DnsRecord { data, ..record.clone() }
}

fn is_same(one: &RData, other: &RData) -> bool {
    one == other || one.to_bytes().is_ok_and(|wire| other.to_bytes().is_ok_and(|it| it == wire))
}

/// Zone file syntax that parses back to the same data.
fn present(data: &RData) -> String {
    let text = write(data);
    match rdata::parse_line(data.record_type(), &text, None) {
        Ok(parsed) if is_same(&parsed, data) => text,
        _ => generic(data),
    }
}

fn generic(data: &RData) -> String {
    let wire = data.to_bytes().unwrap_or_default();
    let hex: String = wire.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("\\# {} {hex}", wire.len())
}

fn write(data: &RData) -> String {
    match data {
        RData::ANAME(name) => names::full(name),
        RData::CNAME(name) => names::full(name),
        RData::NS(name) => names::full(name),
        RData::PTR(name) => names::full(name),
        RData::MX(mx) => format!("{} {}", mx.preference, names::full(&mx.exchange)),
        RData::SRV(srv) => {
            format!("{} {} {} {}", srv.priority, srv.weight, srv.port, names::full(&srv.target))
        }
        RData::TXT(text) => {
            text.txt_data.iter().map(|part| quoted(part)).collect::<Vec<_>>().join(" ")
        }
        RData::HINFO(host) if !is_word(&host.cpu) || !is_word(&host.os) => {
            format!("{} {}", quoted(&host.cpu), quoted(&host.os))
        }
        RData::CAA(caa) => format!("{} {} {}", caa.flags(), caa.tag, quoted(&caa.value)),
        RData::NAPTR(rule) => {
            let strings = [&rule.flags, &rule.services, &rule.regexp].map(|part| quoted(part));
            let replacement = names::full(&rule.replacement);
            format!("{} {} {} {replacement}", rule.order, rule.preference, strings.join(" "))
        }
        RData::SVCB(service) => write_service(service),
        RData::HTTPS(service) => write_service(service),
        _ => data.to_string(),
    }
}

fn write_service(service: &SVCB) -> String {
    let mut text = format!("{} {}", service.svc_priority, names::full(&service.target_name));
    for (key, value) in &service.svc_params {
        text.push_str(&match value {
            SvcParamValue::NoDefaultAlpn => format!(" {key}"),
            SvcParamValue::Unknown(bytes) => {
                format!(" key{}={}", u16::from(*key), quoted(&bytes.0))
            }
            // hickory ends lists with a comma, which other name servers reject.
            _ => format!(" {key}={}", value.to_string().trim_end_matches(',')),
        });
    }
    text
}

/// Whether a string needs no quotes.
fn is_word(text: &[u8]) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"\\;()@$".contains(byte);
    !text.is_empty() && text.iter().all(is_plain)
}

fn quoted(bytes: &[u8]) -> String {
    let escape = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\{byte:03}")).collect::<String>();
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => text.extend(['\\', character]),
                _ if character.is_control() => text += &escape(character.to_string().as_bytes()),
                _ => text.push(character),
            }
        }
        text += &escape(chunk.invalid());
    }
    text + "\""
}
