//! Service for secondary name servers: signed queries, zone transfers (RFC 5936) and NOTIFY.

mod contents;
mod notify;
mod tsig;

use std::sync::OnceLock;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinEncodable;

pub use self::notify::{Notification, NotifyError};
use self::tsig::Key;
pub(crate) use self::tsig::SignedQuery;
pub use self::tsig::TransferKey;
use crate::cookie::CookieSecret;
use crate::question::{HEADER, TC};
use crate::respond::{self, Asker, Outcome, Subject, Transport, rcode};
use crate::snapshot::Snapshot;
use crate::zones::{Zone, Zones, ZonesError};

/// The uncompressed records in one message. Compression pointers reach only 16 KiB.
const MESSAGE_BYTES: usize = 16_000;
/// A transfer is built in memory, and a larger one fails. The limits on records keep zones far
/// below this size.
const MAX_TRANSFER_BYTES: usize = 8 << 20;

/// What secondary name servers may transfer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Transfers {
    pub keys: Vec<TransferKey>,
    /// The zones as secondaries get them. Unlike the served zones, their records must be the same
    /// on every name server that has the same serial.
    pub zones: Vec<Zone>,
}

/// [`Transfers`] in a snapshot.
#[derive(Debug)]
pub(crate) struct Source {
    keys: Vec<Key>,
    zones: Vec<Zone>,
    /// Compiled by the first transfer, because most snapshots see none.
    compiled: OnceLock<Result<Box<Snapshot>, ZonesError>>,
}

impl Source {
    pub(crate) fn new(transfers: Transfers) -> Result<Self, ZonesError> {
        let keys = transfers.keys.into_iter().map(Key::new).collect::<Result<_, _>>()?;
        Ok(Self { keys, zones: transfers.zones, compiled: OnceLock::new() })
    }

    fn compiled(&self) -> Option<&Snapshot> {
        let compiled = self.compiled.get_or_init(|| {
            let zones = Zones { zones: self.zones.clone(), ..Zones::default() };
            Snapshot::new(zones, CookieSecret::random(), Duration::ZERO).map(Box::new)
        });
        compiled.as_deref().ok()
    }
}

/// Writes the response to a signed query as one message. Secondaries sign their SOA queries, and
/// reject unsigned responses to them.
pub(crate) fn respond_signed(
    snapshot: &Snapshot,
    query: &SignedQuery,
    asker: &Asker,
    out: &mut Vec<u8>,
) -> Option<Outcome> {
    let Ok(request) = Message::from_vec(&query.message) else {
        return Some(respond::bare_error(&query.message, rcode::FORMAT_ERROR, out));
    };
    let mut signer = query.verify(&snapshot.transfers.keys, asker.now.into());
    let mut outcome = match signer.verified_key() {
        None => write(&request, Err(ResponseCode::NotAuth), out)?,
        // The SOA record alone makes the client retry over TCP (RFC 1995 section 2).
        Some(key) if kind(&request) == Some(RecordType::IXFR) => {
            let soa = records(&snapshot.transfers, key, &request, true);
            write(&request, soa.as_deref().map_err(|code| *code), out)?
        }
        Some(_) => respond::respond_into(snapshot, &query.message, asker, out)?,
    };
    let limit = match asker.transport {
        Transport::Tcp => u16::MAX,
        Transport::Udp => request.max_payload().min(crate::edns::UDP_PAYLOAD),
    };
    // If the rate limiter truncates the response, it removes every record.
    outcome.opt_length = 0;
    if out.len() + signer.overhead() > usize::from(limit) {
        respond::truncate(out, &mut outcome);
    }
    // With very long names, even a truncated response has no space for the signature.
    if out.len() + signer.overhead() <= usize::from(limit) {
        signer.sign(out);
    }
    Some(outcome)
}

/// Appends a transfer to the output of a TCP connection, each message after its length. Returns
/// `None` for any query but an authenticated AXFR or IXFR.
pub(crate) fn stream(
    snapshot: &Snapshot,
    query: &[u8],
    asker: &Asker,
    out: &mut Vec<u8>,
) -> Option<Outcome> {
    let query = SignedQuery::read(query)?;
    let request = Message::from_vec(&query.message).ok()?;
    kind(&request).filter(|kind| matches!(kind, RecordType::AXFR | RecordType::IXFR))?;
    let mut signer = query.verify(&snapshot.transfers.keys, asker.now.into());
    let key = signer.verified_key()?;
    let max_message = usize::from(u16::MAX) - signer.overhead();
    let (messages, outcome) = records(&snapshot.transfers, key, &request, false)
        .and_then(|records| encode(&request, &records, max_message).ok_or(ResponseCode::ServFail))
        .map(Some)
        .unwrap_or_else(|code| {
            let mut message = Vec::new();
            write(&request, Err(code), &mut message).map(|outcome| (vec![message], outcome))
        })?;
    tracing::debug!(
        role = "dns", client = %asker.address, key = key.config.name,
        zone = %request.queries[0].name, rcode = outcome.rcode, "zone transfer"
    );
    for mut message in messages {
        signer.sign(&mut message);
        out.extend((message.len() as u16).to_be_bytes());
        out.extend(message);
    }
    Some(outcome)
}

fn kind(request: &Message) -> Option<RecordType> {
    match &request.queries[..] {
        [query] if query.query_class == DNSClass::IN => Some(query.query_type),
        _ => None,
    }
}

/// The records of a transfer, between two copies of the SOA record. An IXFR client that is up to
/// date gets only one, and any other gets the whole zone (RFC 1995 section 4).
fn records(
    source: &Source,
    key: &Key,
    request: &Message,
    only_soa: bool,
) -> Result<Vec<Record>, ResponseCode> {
    let apex = request.queries[0].name.to_lowercase().to_bytes().unwrap_or_default();
    let snapshot = source.compiled().ok_or(ResponseCode::ServFail)?;
    let zone = snapshot.zones.iter().find(|zone| zone.apex == apex);
    let zone = zone.ok_or(ResponseCode::NotAuth)?;
    if !key.config.allows(&zone.zone.apex) {
        return Err(ResponseCode::Refused);
    }
    let is_current = |record: &Record| match &record.data {
        RData::SOA(theirs) => theirs.serial.wrapping_sub(zone.zone.serial).cast_signed() >= 0,
        _ => false,
    };
    let is_ixfr = kind(request) == Some(RecordType::IXFR);
    let soa = contents::soa(zone);
    if only_soa || (is_ixfr && request.authorities.iter().any(is_current)) {
        return Ok(vec![soa]);
    }
    Ok([vec![soa.clone()], contents::records(snapshot, zone), vec![soa]].concat())
}

/// Splits records into messages. Returns `None` if a record or the whole is too large.
fn encode(
    request: &Message,
    mut records: &[Record],
    max_message: usize,
) -> Option<(Vec<Vec<u8>>, Outcome)> {
    let (mut messages, mut total) = (Vec::new(), 0);
    loop {
        let mut size = 0;
        let fitting = records.iter().take_while(|record| {
            size += record.to_bytes().map_or(MESSAGE_BYTES, |bytes| bytes.len());
            size <= MESSAGE_BYTES
        });
        let (batch, rest) = records.split_at_checked(fitting.count().max(1))?;
        let mut message = Vec::new();
        let outcome = write(request, Ok(batch), &mut message)?;
        total += message.len();
        if message[2] & TC != 0 || message.len() > max_message || total > MAX_TRANSFER_BYTES {
            tracing::warn!(role = "dns", zone = %request.queries[0].name,
                "the zone is too large to transfer");
            return None;
        }
        messages.push(message);
        if rest.is_empty() {
            return Some((messages, outcome));
        }
        records = rest;
    }
}

/// Encodes one unsigned response.
fn write(
    request: &Message,
    answers: Result<&[Record], ResponseCode>,
    out: &mut Vec<u8>,
) -> Option<Outcome> {
    let mut message = Message::response(request.metadata.id, OpCode::Query);
    message.metadata.recursion_desired = request.metadata.recursion_desired;
    message.metadata.authoritative = answers.is_ok();
    message.metadata.response_code = answers.err().unwrap_or(ResponseCode::NoError);
    message.add_queries(request.queries.first().cloned());
    message.add_answers(answers.unwrap_or_default().iter().cloned());
    if request.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(crate::edns::UDP_PAYLOAD);
        message.set_edns(edns);
    }
    *out = message.to_vec().ok()?;
    let name = crate::name::measure(&out[HEADER..]).filter(|_| !message.queries.is_empty());
    Some(Outcome {
        rcode: message.metadata.response_code.into(),
        subject: Subject::Error,
        cookie_valid: false,
        truncated: false,
        prepared: false,
        question_end: HEADER + name.map_or(0, |(length, _)| length + 4),
        opt_length: 0,
    })
}

#[cfg(test)]
mod tests;
