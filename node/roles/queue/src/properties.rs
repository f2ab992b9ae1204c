//! Message properties in their wire format.
//!
//! Strings in properties are arbitrary bytes: clients put raw UUIDs into `correlation_id`, for
//! example. This module therefore borrows the encoded fields instead of decoding them, and an
//! edit leaves every other field and header unchanged, byte for byte.

use amq_protocol::types::generation::gen_value;
use amq_protocol::types::parsing::parse_value;
use amq_protocol::types::{AMQPValue, MAX_FIELD_NESTING};
use bytes::Bytes;

/// The properties that the broker or a session reads, by their position in the encoding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Field {
    Headers = 2,
    Priority = 4,
    ReplyTo = 6,
    Expiration = 7,
    UserId = 11,
}

/// How a property is encoded.
#[derive(Clone, Copy)]
enum Encoding {
    ShortString,
    Table,
    Fixed(usize),
}

const ENCODINGS: [Encoding; 14] = {
    use Encoding::{Fixed, ShortString as Short, Table};
    let (octet, timestamp) = (Fixed(1), Fixed(8));
    [
        Short, Short, Table, octet, octet, Short, Short, Short, Short, timestamp, Short, Short,
        Short, Short,
    ]
};

const fn flag(position: usize) -> u16 {
    1 << (15 - position)
}

impl Field {
    /// Checks only the flags, so that most messages need no parsing.
    pub fn is_in(self, properties: &[u8]) -> bool {
        let flags = properties.first_chunk().map_or(0, |flags| u16::from_be_bytes(*flags));
        flags & flag(self as usize) != 0
    }
}

/// Well-formed properties. Each field is stored without its length prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Properties<'a>([Option<&'a [u8]>; ENCODINGS.len()]);

impl<'a> Properties<'a> {
    /// Returns `None` if the encoding is malformed.
    pub fn parse(encoded: &'a [u8]) -> Option<Self> {
        let (flags, mut rest) = encoded.split_first_chunk()?;
        let flags = u16::from_be_bytes(*flags);
        let mut properties = Self::default();
        for (position, encoding) in ENCODINGS.into_iter().enumerate() {
            if flags & flag(position) == 0 {
                continue;
            }
            properties.0[position] = Some(match encoding {
                Encoding::ShortString => take_short(&mut rest)?,
                Encoding::Table => take_long(&mut rest).filter(|table| is_table(table, 0))?,
                Encoding::Fixed(length) => rest.split_off(..length)?,
            });
        }
        rest.is_empty().then_some(properties)
    }

    pub fn get(&self, field: Field) -> Option<&'a [u8]> {
        self.0[field as usize]
    }

    /// Sets or removes a field. The value must be valid for the field's type.
    pub fn with(mut self, field: Field, value: Option<&'a [u8]>) -> Self {
        self.0[field as usize] = value;
        self
    }

    pub(crate) fn headers(&self) -> Headers<'a> {
        Headers(self.get(Field::Headers).unwrap_or_default())
    }

    pub fn encode(&self) -> Bytes {
        let (mut flags, mut encoded) = (0, vec![0; 2]);
        for (position, (value, encoding)) in self.0.iter().zip(ENCODINGS).enumerate() {
            let Some(value) = value else { continue };
            flags |= flag(position);
            match encoding {
                Encoding::ShortString => encoded.push(value.len() as u8),
                Encoding::Table => encoded.extend((value.len() as u32).to_be_bytes()),
                Encoding::Fixed(_) => {}
            }
            encoded.extend_from_slice(value);
        }
        encoded[..2].copy_from_slice(&flags.to_be_bytes());
        encoded.into()
    }

    /// Encodes the properties with the `removed` headers left out and the `added` ones set.
    pub(crate) fn encode_with_headers(
        &self,
        removed: &[&str],
        added: &[(&str, AMQPValue)],
    ) -> Bytes {
        let replaced = || removed.iter().chain(added.iter().map(|(name, _)| name));
        let mut table = Vec::new();
        let mut append = |name: &[u8], value: &[u8]| {
            table.push(name.len() as u8);
            table.extend_from_slice(name);
            table.extend_from_slice(value);
        };
        for (name, value) in self.headers().entries() {
            if !replaced().any(|replaced| replaced.as_bytes() == name) {
                append(name, value);
            }
        }
        for (name, value) in added {
            // Encoding fails only for a forged `x-death` header, which is then dropped.
            if let Ok(encoded) = gen_value(value)(Vec::new().into()) {
                append(name.as_bytes(), &encoded.write);
            }
        }
        self.with(Field::Headers, Some(&table)).encode()
    }
}

/// Returns the properties without the named header.
pub fn without_header(encoded: &Bytes, name: &str) -> Bytes {
    let properties = Properties::parse(encoded);
    let properties = properties.filter(|properties| properties.headers().contains(name));
    properties.map_or_else(|| encoded.clone(), |found| found.encode_with_headers(&[name], &[]))
}

/// Adds the header `x-delivery-count` for a message that has been requeued.
pub(crate) fn with_delivery_count(encoded: &Bytes, returns: u32) -> Bytes {
    let count = [("x-delivery-count", AMQPValue::LongLongInt(returns.into()))];
    let properties = (returns > 0).then(|| Properties::parse(encoded)).flatten();
    properties.map_or_else(|| encoded.clone(), |found| found.encode_with_headers(&[], &count))
}

/// The encoded entries of a header table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Headers<'a>(pub &'a [u8]);

impl<'a> Headers<'a> {
    /// Names with their encoded values, which [`decode`] reads.
    pub fn entries(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let name = take_short(&mut rest)?;
            let value = rest;
            take_value(&mut rest)?;
            Some((name, &value[..value.len() - rest.len()]))
        })
    }

    pub fn contains(self, name: &str) -> bool {
        self.entries().any(|(found, _)| found == name.as_bytes())
    }

    pub fn get(self, name: &str) -> Option<AMQPValue> {
        decode(self.entries().find(|(found, _)| *found == name.as_bytes())?.1)
    }
}

/// Returns `None` for a value that contains a table with a key that is not UTF-8.
pub(crate) fn decode(value: &[u8]) -> Option<AMQPValue> {
    parse_value(value).ok().map(|(_, value)| value)
}

fn take_short<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::from(*input.split_off_first()?);
    input.split_off(..length)
}

fn take_long<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(input.split_off(..4)?.try_into().ok()?);
    input.split_off(..usize::try_from(length).ok()?)
}

/// Takes one table value, and returns its type tag and its content.
fn take_value<'a>(input: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let tag = *input.split_off_first()?;
    let length = match tag {
        b'V' => 0,
        b't' | b'b' | b'B' => 1,
        b's' | b'U' | b'u' => 2,
        b'I' | b'i' | b'f' => 4,
        b'D' => 5,
        b'l' | b'L' | b'd' | b'T' => 8,
        b'S' | b'x' | b'A' | b'F' => return Some((tag, take_long(input)?)),
        _ => return None,
    };
    Some((tag, input.split_off(..length)?))
}

fn is_table(mut entries: &[u8], depth: usize) -> bool {
    while !entries.is_empty() {
        if take_short(&mut entries).is_none() || !take_valid_value(&mut entries, depth + 1) {
            return false;
        }
    }
    true
}

fn take_valid_value(input: &mut &[u8], depth: usize) -> bool {
    match take_value(input) {
        None => false,
        Some((b'A' | b'F', _)) if depth >= MAX_FIELD_NESTING => false,
        Some((b'F', entries)) => is_table(entries, depth),
        Some((b'A', mut values)) => {
            while !values.is_empty() {
                if !take_valid_value(&mut values, depth + 1) {
                    return false;
                }
            }
            true
        }
        Some(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use amq_protocol::protocol::basic::parse_properties;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_edit_preserves_binary_fields_and_headers() {
        // Two headers, one with a binary name, and a binary correlation ID.
        let encoded = b"\x24\0\0\0\0\x09\x01\xffb\x07\x03BCCV\x03\xfe\0\xff";
        let edited = without_header(&Bytes::from_static(encoded), "BCC");
        assert_eq!(&edited[..], b"\x24\0\0\0\0\x04\x01\xffb\x07\x03\xfe\0\xff");
        let counted = with_delivery_count(&edited, 2);
        let headers = Properties::parse(&counted).unwrap().headers();
        assert_eq!(headers.get("x-delivery-count"), Some(AMQPValue::LongLongInt(2)));
        assert_eq!(without_header(&counted, "x-delivery-count"), edited);
    }

    fn with_table(table: &[u8]) -> Vec<u8> {
        [&[0x20, 0], &(table.len() as u32).to_be_bytes()[..], table].concat()
    }

    #[test]
    fn nesting_is_limited_as_in_methods() {
        let mut value = b"V".to_vec();
        for _ in 0..2 * MAX_FIELD_NESTING {
            value = [b"A", &(value.len() as u32).to_be_bytes()[..], &value].concat();
            let encoded = with_table(&[b"\x01k", &value[..]].concat());
            let expected = parse_properties(&encoded[..]).is_ok();
            assert_eq!(Properties::parse(&encoded).is_some(), expected);
        }
    }

    /// ASCII bytes that often form lengths and type tags.
    fn plausible_bytes() -> impl Strategy<Value = Vec<u8>> {
        let tags = prop::sample::select(&b"VtbBsUuIifDlLdTSxAF?"[..]);
        prop::collection::vec(prop_oneof![4 => Just(0), 2 => 0..6_u8, 3 => tags], 0..16)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]
        #[test]
        fn ascii_input_is_parsed_as_by_the_protocol_crate(
            flags in (any::<u16>(), any::<u16>()).prop_map(|(a, b)| a & b & !3),
            bytes in plausible_bytes(),
        ) {
            for encoded in [[&flags.to_be_bytes()[..], &bytes].concat(), with_table(&bytes)] {
                let expected = matches!(parse_properties(&encoded[..]), Ok(([], _)));
                let parsed = Properties::parse(&encoded);
                prop_assert_eq!(parsed.is_some(), expected);
                if let Some(parsed) = parsed {
                    prop_assert_eq!(&parsed.encode()[..], &encoded[..]);
                }
            }
        }
    }
}
