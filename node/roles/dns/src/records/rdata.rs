//! Parses the data of a record.
//!
//! Names and strings are parsed here, because hickory's text parser misreads `\DDD`, rejects `@`
//! and some valid names, and ignores surplus fields.

use std::fmt::Display;
use std::str::FromStr;

use hickory_proto::rr::rdata::svcb::{SvcParamKey, SvcParamValue, Unknown};
use hickory_proto::rr::rdata::{ANAME, CNAME, HINFO, HTTPS, MX, NAPTR, NS, PTR, SRV, SVCB, TXT};
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecoder, BinEncodable, Restrict};

use super::error::RecordError;
use super::lexer::{self, Token, unescape};
use super::names;

/// The longest string in a record.
const MAX_STRING: usize = 255;

pub(super) fn parse_line(
    kind: RecordType,
    line: &str,
    origin: Option<&Name>,
) -> Result<RData, RecordError> {
    parse(kind, &lexer::tokens(line)?, origin)
}

pub(super) fn parse(
    kind: RecordType,
    tokens: &[Token<'_>],
    origin: Option<&Name>,
) -> Result<RData, RecordError> {
    let mut fields = Fields { kind, tokens: tokens.iter(), origin };
    let data = match tokens.first() {
        Some(Token { raw: "\\#", quoted: false }) => fields.generic()?,
        _ => fields.data()?,
    };
    if let Some(extra) = fields.tokens.next() {
        return Err(RecordError::Trailing(extra.raw.chars().take(80).collect()));
    }
    validate(&data)
}

/// A TXT record. Strings that are too long are split, as providers do when they serve them.
pub(super) fn text(strings: &[Vec<u8>]) -> Result<RData, RecordError> {
    let mut parts = Vec::new();
    for string in strings {
        if string.len() > usize::from(u16::MAX) {
            return Err(invalid_data(RecordType::TXT, "it has more than 65535 bytes"));
        }
        let mut rest = &string[..];
        while rest.len() > MAX_STRING {
            // Parts that are valid UTF-8 can be stored as text.
            let end =
                str::from_utf8(rest).map_or(MAX_STRING, |s| s.floor_char_boundary(MAX_STRING));
            let (part, tail) = rest.split_at(end);
            parts.push(part);
            rest = tail;
        }
        parts.push(rest);
    }
    let text =
        TXT::try_new(parts.into_iter()).map_err(|error| invalid_data(RecordType::TXT, error))?;
    Ok(RData::TXT(text))
}

/// The host that the record points to.
pub(super) fn target(data: &RData) -> Option<&Name> {
    match data {
        RData::ANAME(ANAME(name)) | RData::CNAME(CNAME(name)) | RData::NS(NS(name)) => Some(name),
        RData::MX(mx) => Some(&mx.exchange),
        RData::SRV(srv) => Some(&srv.target),
        _ => None,
    }
}

/// The data as a client would decode it. Fails if it cannot be sent.
fn validate(data: &RData) -> Result<RData, RecordError> {
    let kind = data.record_type();
    decode(kind, &data.to_bytes().map_err(|error| invalid_data(kind, error))?)
}

fn decode(kind: RecordType, wire: &[u8]) -> Result<RData, RecordError> {
    let length = u16::try_from(wire.len()).ok().filter(|length| *length > 0);
    let length = length.ok_or_else(|| invalid_data(kind, "it must have 1 to 65535 bytes"))?;
    RData::read(&mut BinDecoder::new(wire), kind, Restrict::new(length))
        .map_err(|error| invalid_data(kind, error))
}

fn invalid_data(kind: RecordType, cause: impl Display) -> RecordError {
    RecordError::Data { kind: kind.to_string(), cause: cause.to_string() }
}

struct Fields<'a> {
    kind: RecordType,
    tokens: std::slice::Iter<'a, Token<'a>>,
    origin: Option<&'a Name>,
}

impl<'a> Fields<'a> {
    fn data(&mut self) -> Result<RData, RecordError> {
        Ok(match self.kind {
            RecordType::A => RData::A(self.value("an IPv4 address")?),
            RecordType::AAAA => RData::AAAA(self.value("an IPv6 address")?),
            RecordType::ANAME => RData::ANAME(ANAME(self.name()?)),
            RecordType::CNAME => RData::CNAME(CNAME(self.name()?)),
            RecordType::NS => RData::NS(NS(self.name()?)),
            RecordType::PTR => RData::PTR(PTR(self.name()?)),
            RecordType::MX => RData::MX(MX::new(self.priority()?, self.name()?)),
            RecordType::SRV => RData::SRV(SRV::new(
                self.priority()?,
                self.value("a weight from 0 to 65535")?,
                self.value("a port number")?,
                self.name()?,
            )),
            RecordType::TXT => self.text()?,
            RecordType::HINFO => RData::HINFO(HINFO::from_bytes(self.string()?, self.string()?)),
            RecordType::NAPTR => RData::NAPTR(NAPTR::new(
                self.value("an order from 0 to 65535")?,
                self.priority()?,
                self.string()?,
                self.string()?,
                self.string()?,
                self.name()?,
            )),
            RecordType::CAA => self.caa()?,
            RecordType::SVCB => RData::SVCB(self.service()?),
            RecordType::HTTPS => RData::HTTPS(HTTPS(self.service()?)),
            RecordType::OPENPGPKEY => self.encoded(0)?,
            RecordType::SSHFP => self.encoded(2)?,
            RecordType::CERT | RecordType::SMIMEA | RecordType::TLSA => self.encoded(3)?,
            _ => self.encoded(usize::MAX)?,
        })
    }

    fn word(&mut self, what: &'static str) -> Result<&'a str, RecordError> {
        self.tokens.next().map(|token| token.raw).ok_or(RecordError::Missing(what))
    }

    fn value<T: FromStr>(&mut self, what: &'static str) -> Result<T, RecordError> {
        let word = self.word(what)?;
        word.parse().map_err(|_| RecordError::invalid(word, what))
    }

    fn priority(&mut self) -> Result<u16, RecordError> {
        self.value("a priority from 0 to 65535")
    }

    fn name(&mut self) -> Result<Name, RecordError> {
        let word = self.word("a host name")?;
        // Otherwise a URL or an address with a port would become a name that never resolves.
        if word.contains([':', '"', ' ']) {
            return Err(RecordError::invalid(word, "a host name"));
        }
        names::parse(word, self.origin)
    }

    fn string(&mut self) -> Result<Box<[u8]>, RecordError> {
        let token = self.tokens.next().ok_or(RecordError::Missing("a string"))?;
        if !token.quoted && token.raw.starts_with(['“', '”', '„']) {
            return Err(RecordError::TypographicQuote);
        }
        Ok(unescape(token.raw)?.into())
    }

    fn text(&mut self) -> Result<RData, RecordError> {
        let mut strings = vec![self.string()?.into_vec()];
        while !self.tokens.as_slice().is_empty() {
            strings.push(self.string()?.into_vec());
        }
        text(&strings)
    }

    fn caa(&mut self) -> Result<RData, RecordError> {
        let flags: u8 = self.value("a flags value from 0 to 255")?;
        let tag = self.word("a tag such as issue")?;
        let length = u8::try_from(tag.len()).map_err(|_| RecordError::invalid(tag, "a CAA tag"))?;
        decode(self.kind, &[&[flags, length][..], tag.as_bytes(), &self.string()?[..]].concat())
    }

    fn service(&mut self) -> Result<SVCB, RecordError> {
        let (priority, target) = (self.priority()?, self.name()?);
        let parameters = self.tokens.by_ref().map(|token| service_parameter(token.raw));
        let mut parameters = parameters.collect::<Result<Vec<_>, _>>()?;
        parameters.sort_by_key(|(key, _)| u16::from(*key));
        Ok(SVCB::new(priority, target, parameters))
    }

    /// Data with `fixed` fields, and then hex or base64 that may contain spaces.
    fn encoded(&mut self, fixed: usize) -> Result<RData, RecordError> {
        let mut line = String::new();
        for (position, token) in self.tokens.by_ref().enumerate() {
            if token.raw.contains([';', '(', ')', '"', '\\']) {
                return Err(RecordError::invalid(token.raw, "a number, hex or base64"));
            }
            if position <= fixed {
                line.push(' ');
            }
            line.push_str(token.raw);
        }
        RData::try_from_str(self.kind, &line).map_err(|error| invalid_data(self.kind, error))
    }

    /// `\# LENGTH HEX` (RFC 3597).
    fn generic(&mut self) -> Result<RData, RecordError> {
        self.tokens.next();
        let length: u16 = self.value("a length in bytes")?;
        let hex: String = self.tokens.by_ref().map(|token| token.raw).collect();
        let digits: Option<Vec<u32>> = hex.chars().map(|digit| digit.to_digit(16)).collect();
        let digits = digits.filter(|digits| digits.len() == 2 * usize::from(length));
        let digits = digits.ok_or_else(|| RecordError::invalid(&hex, "hex of the given length"))?;
        let wire: Vec<u8> = digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect();
        decode(self.kind, &wire)
    }
}

/// One `key=value` of an SVCB or HTTPS record (RFC 9460).
fn service_parameter(word: &str) -> Result<(SvcParamKey, SvcParamValue), RecordError> {
    let invalid = || RecordError::invalid(word, "a service parameter such as alpn=h2");
    let (key, value) = word.split_once('=').unwrap_or((word, ""));
    let value = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
    let number = match key {
        "dohpath" => Some(7),
        "ohttp" => Some(8),
        _ => key.strip_prefix("key").and_then(|number| number.parse::<u16>().ok()),
    };
    if let Some(number) = number {
        return Ok((number.into(), SvcParamValue::Unknown(Unknown(unescape(value)?))));
    }
    if value.contains([' ', '\t', ';', '(', ')', '"']) {
        return Err(invalid());
    }
    let line = if value.is_empty() { format!("1 . {key}") } else { format!("1 . {key}={value}") };
    match RData::try_from_str(RecordType::SVCB, &line) {
        Ok(RData::SVCB(mut service)) if service.svc_params.len() == 1 => {
            let (key, mut value) = service.svc_params.remove(0);
            if let SvcParamValue::Mandatory(keys) = &mut value {
                keys.0.sort_by_key(|key| u16::from(*key));
            }
            Ok((key, value))
        }
        _ => Err(invalid()),
    }
}
