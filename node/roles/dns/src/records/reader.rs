//! Interprets the entries of a zone file: directives, names, default TTLs and the zone's apex.

use hickory_proto::rr::{Name, RData, RecordType};

use super::error::{Omission, RecordError, ZoneFileError};
use super::lexer::{self, Entry, Token};
use super::types::{self, Class};
use super::{USUAL_TTL, names, rdata};
use crate::{host_name, name};

pub(super) const MAX_FILE_BYTES: usize = 1 << 20;

/// A record of the file, before it is known whether it is imported.
pub(super) struct Parsed<'a> {
    pub(super) entry: Entry<'a>,
    pub(super) owner: Name,
    pub(super) ttl: u32,
    /// The type as the file has it.
    pub(super) kind: &'a str,
    /// The position of the first data token in `entry`.
    pub(super) data_start: usize,
    pub(super) data: Result<RData, Omission>,
}

pub(super) struct ParsedFile<'a> {
    pub(super) apex: Name,
    pub(super) has_soa: bool,
    pub(super) is_from_cloudflare: bool,
    pub(super) records: Vec<Parsed<'a>>,
}

#[derive(Default)]
struct Reader {
    /// From `--domain` or the first SOA record.
    apex: Option<Name>,
    has_soa: bool,
    origin: Option<Name>,
    /// The values of `$ORIGIN` so far, except the root.
    origins: Vec<(usize, Name)>,
    owner: Option<Name>,
    default_ttl: Option<u32>,
    last_ttl: Option<u32>,
}

/// The fields between a record's name and its data.
struct Header<'a> {
    ttl: Option<u32>,
    class: Class,
    kind: &'a str,
    data_start: usize,
}

pub(super) fn read<'a>(
    text: &'a str,
    domain: Option<&str>,
) -> Result<ParsedFile<'a>, ZoneFileError> {
    if text.len() > MAX_FILE_BYTES {
        return Err(ZoneFileError::TooLarge(MAX_FILE_BYTES));
    }
    let apex = domain.map(names::domain).transpose().map_err(ZoneFileError::Domain)?;
    let entries = lexer::entries(text)?;
    let is_from_cloudflare = entries.iter().any(is_from_cloudflare);
    let origin = apex.clone().or_else(|| implied_origin(&entries));
    let mut reader = Reader { apex, origin, ..Reader::default() };
    let mut records = Vec::new();
    for entry in entries {
        let line = entry.line;
        let result = match entry.tokens.first() {
            None => Ok(()),
            Some(first) if is_directive(first) => reader.directive(&entry),
            Some(_) => reader.record(entry).map(|record| records.push(record)),
        };
        result.map_err(|error| error.at(line))?;
    }
    Ok(ParsedFile { has_soa: reader.has_soa, apex: reader.apex()?, is_from_cloudflare, records })
}

/// The name under which a record is stored.
pub(super) fn place(owner: &Name, apex: &Name, kind: RecordType) -> Result<String, Omission> {
    let (owner, apex) = (names::plain(owner), names::plain(apex));
    let Some(relative) = host_name::relative(&owner, &apex) else {
        return Err(Omission::OutsideZone(apex));
    };
    if kind == RecordType::SOA || (kind == RecordType::NS && relative == "@") {
        return Err(Omission::Generated);
    }
    name::from_text(&owner).map_err(|_| Omission::UnsupportedName)?;
    Ok(relative.to_owned())
}

fn is_directive(first: &Token<'_>) -> bool {
    !first.quoted && first.raw.starts_with('$')
}

fn is_from_cloudflare(entry: &Entry<'_>) -> bool {
    let is_soa = header(entry).is_ok_and(|header| header.kind.eq_ignore_ascii_case("SOA"));
    entry.comment.contains("cf_tags=")
        || (entry.tokens.is_empty() && entry.comment.starts_with("; Domain: "))
        || (is_soa && entry.tokens.iter().any(|token| token.raw.ends_with(".cloudflare.com.")))
}

/// The name of an SOA record that precedes any `$ORIGIN`, as cPanel and Cloudflare write it.
fn implied_origin(entries: &[Entry<'_>]) -> Option<Name> {
    let first_words = entries.iter().filter_map(|entry| Some((entry, entry.tokens.first()?.raw)));
    let (_, owner) = first_words
        .take_while(|(_, first)| !first.eq_ignore_ascii_case("$ORIGIN"))
        .find(|(entry, _)| header(entry).is_ok_and(|it| it.kind.eq_ignore_ascii_case("SOA")))
        .filter(|(entry, _)| !entry.indented)?;
    names::domain(owner).ok()
}

fn header<'a>(entry: &Entry<'a>) -> Result<Header<'a>, RecordError> {
    let (mut ttl, mut class) = (None, None);
    for (position, token) in entry.tokens.iter().enumerate().skip(usize::from(!entry.indented)) {
        let word = token.raw;
        let is_number = word.starts_with(|first: char| first.is_ascii_digit());
        if ttl.is_none() && is_number && !word.contains(['.', ':']) {
            ttl = Some(types::ttl(word)?);
        } else if let (None, Some(found)) = (class, types::class(word)) {
            class = Some(found);
        } else {
            let class = class.unwrap_or(Class::Internet);
            return Ok(Header { ttl, class, kind: word, data_start: position + 1 });
        }
    }
    Err(RecordError::Missing("the record type"))
}

impl Reader {
    fn directive(&mut self, entry: &Entry<'_>) -> Result<(), RecordError> {
        let argument = |what| match &entry.tokens[1..] {
            [] => Err(RecordError::Missing(what)),
            [only] => Ok(only.raw),
            [_, extra, ..] => Err(RecordError::Trailing(extra.raw.chars().take(80).collect())),
        };
        match entry.tokens[0].raw.to_ascii_uppercase().as_str() {
            "$TTL" => self.default_ttl = Some(types::ttl(argument("a TTL")?)?),
            "$ORIGIN" => {
                let origin = self.zone_name(argument("a domain name")?)?;
                if !origin.is_root() {
                    self.origins.push((entry.line, origin.clone()));
                }
                self.origin = Some(origin);
            }
            "$INCLUDE" => return Err(RecordError::Include),
            other => return Err(RecordError::Directive(other.chars().take(80).collect())),
        }
        Ok(())
    }

    /// Parses the name of an SOA record or an `$ORIGIN`. Cloudflare and Azure omit the final dot
    /// there, so a name that is already within the domain is absolute.
    fn zone_name(&self, text: &str) -> Result<Name, RecordError> {
        let known = self.apex.as_ref().or(self.origins.first().map(|(_, first)| first));
        let known = known.or(self.origin.as_ref());
        let absolute = names::absolute(text)?;
        match text != "@" && known.is_none_or(|known| known.zone_of(&absolute)) {
            true => Ok(absolute),
            false => names::parse(text, self.origin.as_ref()),
        }
    }

    fn record<'a>(&mut self, entry: Entry<'a>) -> Result<Parsed<'a>, RecordError> {
        let Header { ttl, class, kind: word, data_start } = header(&entry)?;
        let kind = match class {
            Class::Internet => types::classify(word)?,
            Class::Aws => Err(Omission::ProviderFeature),
            Class::Other => Err(Omission::Class),
        };
        let is_soa = kind == Ok(RecordType::SOA);
        let owner = match entry.tokens[0].raw {
            _ if entry.indented => self.owner.clone().ok_or(RecordError::NoOwner)?,
            text if is_soa => self.zone_name(text)?,
            text => names::parse(text, self.origin.as_ref())?,
        };
        self.owner = Some(owner.clone());
        self.last_ttl = ttl.or(self.last_ttl);
        let ttl = ttl.or(self.default_ttl).or(self.last_ttl).unwrap_or(USUAL_TTL);
        let data = match kind {
            Ok(RecordType::SOA) => {
                self.start_zone(&owner)?;
                Err(Omission::Generated)
            }
            Ok(kind) => Ok(rdata::parse(kind, &entry.tokens[data_start..], self.origin.as_ref())?),
            Err(omission) => Err(omission),
        };
        Ok(Parsed { entry, owner, ttl, kind: word, data_start, data })
    }

    /// Handles an SOA record. The output of a zone transfer has the same one twice.
    fn start_zone(&mut self, owner: &Name) -> Result<(), RecordError> {
        if let Some(apex) = self.apex.as_ref().filter(|apex| *apex != owner) {
            let expected = names::plain(apex);
            let found = names::plain(owner);
            // Report a name that lacks its final dot as the file has it.
            let short = host_name::relative(&found, &expected).filter(|it| it.contains('.'));
            let found = short.unwrap_or(&found).to_owned();
            return Err(RecordError::OtherDomain { found, expected });
        }
        self.apex = Some(names::check_apex(owner.clone())?);
        self.has_soa = true;
        Ok(())
    }

    /// Without `--domain` or an SOA record, the apex is the outermost `$ORIGIN` above the last.
    fn apex(self) -> Result<Name, ZoneFileError> {
        if let Some(apex) = self.apex {
            return Ok(apex);
        }
        let (_, last) = self.origins.last().ok_or(ZoneFileError::NoDomain)?;
        let above = self.origins.iter().filter(|(_, origin)| origin.zone_of(last));
        let (line, apex) = above.min_by_key(|(_, it)| it.len()).ok_or(ZoneFileError::NoDomain)?;
        names::check_apex(apex.clone()).map_err(|error| error.at(*line))
    }
}
