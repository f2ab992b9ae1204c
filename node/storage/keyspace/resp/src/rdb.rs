//! Redis's serialization of one value (RDB), for DUMP and RESTORE. Streams also move between
//! nodes in this form.
//!
//! Values are written in the plainest encodings that Redis 7.0 loads. The compact encodings of
//! Redis 3.2 to 7.4 are read as well.

mod packed;
mod reader;
mod stream;
mod writer;

use rung_cache::stream::Stream;
use rung_cache::{Collection, Hash, List, Object, Set, SortedSet, Text, Value};

use self::reader::Reader;
use self::writer::Writer;
use crate::protocol::number;

/// The RDB versions of Redis 7.0 and 7.4.
const VERSION: u16 = 10;
const MAX_VERSION: u16 = 12;

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const SET_INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_ZIPLISTS: u8 = 14;
const STREAM_1: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_LISTPACKS: u8 = 18;
const STREAM_2: u8 = 19;
const SET_LISTPACK: u8 = 20;
const STREAM_3: u8 = 21;

/// Why a payload was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the version or the checksum is wrong")]
    Checksum,
    #[error("the value is malformed or of an unknown type")]
    Malformed,
    #[error("the value is too large")]
    TooLarge,
}

type Decoded<T> = Result<T, DecodeError>;

fn ensure(condition: bool) -> Decoded<()> {
    condition.then_some(()).ok_or(DecodeError::Malformed)
}

/// CRC-64 with the Jones polynomial, reflected.
fn checksum(bytes: &[u8]) -> u64 {
    static TABLE: [u64; 256] = {
        let (mut table, mut byte) = ([0; 256], 0);
        while byte < 256 {
            let (mut crc, mut bit) = (byte as u64, 0);
            while bit < 8 {
                crc = (crc >> 1) ^ ((crc & 1) * 0x95AC_9329_AC4B_C9B5);
                bit += 1;
            }
            table[byte] = crc;
            byte += 1;
        }
        table
    };
    bytes.iter().fold(0, |crc, byte| TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8))
}

/// The payload of DUMP.
pub fn dump(value: Value) -> Vec<u8> {
    let mut payload = encode(value);
    payload.extend_from_slice(&VERSION.to_le_bytes());
    payload.extend_from_slice(&checksum(&payload).to_le_bytes());
    payload
}

/// Reads the payload of RESTORE, whose value may take about `max_bytes`.
pub fn restore(payload: &[u8], max_bytes: usize) -> Decoded<Object> {
    let (checked, sum) = payload.split_last_chunk().ok_or(DecodeError::Checksum)?;
    let (value, version) = checked.split_last_chunk().ok_or(DecodeError::Checksum)?;
    // The encoding of a type never changes, so a newer version matters only for a newer type.
    let is_too_new = u16::from_le_bytes(*version) > MAX_VERSION && value.first() > Some(&STREAM_3);
    if is_too_new || checksum(checked) != u64::from_le_bytes(*sum) {
        return Err(DecodeError::Checksum);
    }
    decode(value, max_bytes)
}

/// A value with its type, without version and checksum.
pub fn encode(value: Value) -> Vec<u8> {
    let mut out = Writer::default();
    match value {
        Value::Text(text) => out.byte(STRING).string(text),
        Value::Object(Object::Text(text)) => out.byte(STRING).string(&text.bytes),
        Value::Object(Object::List(list)) => {
            out.byte(LIST).count(list.len());
            list.iter().for_each(|element| out.string(element));
        }
        Value::Object(Object::Set(set)) => {
            out.byte(SET).count(set.len());
            set.iter().for_each(|member| out.string(member));
        }
        Value::Object(Object::Hash(hash)) => {
            out.byte(HASH).count(hash.len());
            hash.iter().flat_map(<[_; 2]>::from).for_each(|word| out.string(word));
        }
        Value::Object(Object::SortedSet(set)) => {
            out.byte(SORTED_SET).count(set.len());
            for (member, score) in set.iter() {
                out.string(member);
                out.raw(&score.to_le_bytes());
            }
        }
        Value::Object(Object::Stream(value)) => stream::write(value, out.byte(STREAM_2)),
    }
    out.bytes
}

/// The reverse of [`encode`].
pub fn decode(bytes: &[u8], max_bytes: usize) -> Decoded<Object> {
    let mut input = Reader::new(bytes, max_bytes);
    let object = match input.byte()? {
        STRING => Object::Text(Text { bytes: input.string()?.into_owned(), flags: 0 }),
        kind @ (LIST | LIST_ZIPLISTS | LIST_LISTPACKS) => {
            let mut list = List::default();
            words(kind, &mut input)?.iter().for_each(|element| list.push_back(element));
            not_empty(list)?
        }
        kind @ (SET | SET_INTSET | SET_LISTPACK) => {
            let mut set = Set::default();
            ensure(words(kind, &mut input)?.iter().all(|member| set.add(member)))?;
            not_empty(set)?
        }
        kind @ (HASH | HASH_ZIPLIST | HASH_LISTPACK) => {
            let (mut hash, words) = (Hash::default(), words(kind, &mut input)?);
            ensure(words.chunks(2).all(|pair| pair.len() == 2 && hash.set(&pair[0], &pair[1])))?;
            not_empty(hash)?
        }
        kind @ (SORTED_SET | SORTED_SET_ZIPLIST | SORTED_SET_LISTPACK) => {
            not_empty(sorted_set(kind, &mut input)?)?
        }
        kind @ (STREAM_1 | STREAM_2 | STREAM_3) => {
            Stream::into_object(stream::read(kind, &mut input)?)
        }
        _ => return Err(DecodeError::Malformed),
    };
    ensure(input.is_done())?;
    Ok(object)
}

fn not_empty(collection: impl Collection) -> Decoded<Object> {
    ensure(!collection.is_empty())?;
    Ok(collection.into_object())
}

/// The strings of a collection, in order.
fn words(kind: u8, input: &mut Reader) -> Decoded<Vec<Vec<u8>>> {
    /// A node of a list that holds a single large element instead of a listpack.
    const PLAIN_NODE: u64 = 1;
    let is_sequence = matches!(kind, LIST | SET | HASH | LIST_ZIPLISTS | LIST_LISTPACKS);
    let parts = if is_sequence { input.length()? } else { 1 };
    let mut words = Vec::new();
    for _ in 0..parts.saturating_mul(if kind == HASH { 2 } else { 1 }) {
        let is_plain = kind == LIST_LISTPACKS && input.length()? == PLAIN_NODE;
        if is_plain || matches!(kind, LIST | SET | HASH) {
            words.push(input.string()?.into_owned());
            continue;
        }
        words.extend(input.unpack(match kind {
            SET_INTSET => packed::intset,
            SORTED_SET_ZIPLIST | HASH_ZIPLIST | LIST_ZIPLISTS => packed::ziplist,
            _ => packed::listpack,
        })?);
    }
    Ok(words)
}

fn sorted_set(kind: u8, input: &mut Reader) -> Decoded<SortedSet> {
    let mut set = SortedSet::default();
    let mut add =
        |member: &[u8], score: f64| ensure(!score.is_nan() && set.set(member, score).is_none());
    if kind == SORTED_SET {
        for _ in 0..input.length()? {
            add(&input.string()?, f64::from_le_bytes(input.array()?))?;
        }
    } else {
        for pair in words(kind, input)?.chunks(2) {
            let score = pair.get(1).and_then(|score| number::float(score));
            add(&pair[0], score.ok_or(DecodeError::Malformed)?)?;
        }
    }
    Ok(set)
}

/// Decodes any bytes, for a fuzzer. An accepted value survives a round trip.
pub fn parse_any_dump(bytes: &[u8]) {
    let Ok(object) = decode(bytes, 1 << 20) else { return };
    let payload = dump(Value::Object(&object));
    let again = restore(&payload, usize::MAX).map(|object| dump(Value::Object(&object)));
    assert_eq!(again, Ok(payload));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rung_cache::stream::StreamId;

    use super::*;

    #[test]
    fn the_checksum_has_the_check_value_of_its_polynomial() {
        assert_eq!(checksum(b"123456789"), 0xE9C6_D914_C4B8_D9CA);
    }

    const ZIPLIST: &[u8] = b"\x0d\x18\x18\0\0\0\x12\0\0\0\x04\0\
        \0\x01a\x03\xf6\x02\x01b\x03\xf0\xff\xff\xfe\xff";

    fn samples() -> Vec<Vec<u8>> {
        let mut stream = Stream::default();
        for ms in 1..4 {
            stream.append(StreamId { ms, seq: 9 - ms }, [&b"field"[..], b"value"].into_iter());
        }
        stream.add_group(b"group", StreamId { ms: 2, seq: 7 }, Some(2));
        stream.edit_group(b"group", |_, group| {
            group.touch_consumer(b"consumer", 6);
            group.assign(StreamId { ms: 1, seq: 8 }, b"consumer", 5, 2);
        });
        vec![
            encode(Value::Object(&stream.into_object())),
            ZIPLIST.to_vec(),
            b"\x0b\x0c\x02\0\0\0\x02\0\0\0\xff\xff\x07\0".to_vec(),
            b"\0\xc3\x05\x15\0a\xe0\x0b\0".to_vec(),
        ]
    }

    #[test]
    fn compact_encodings_are_read_within_the_size_limit() {
        let samples = samples();
        let Ok(Object::Hash(hash)) = decode(&samples[1], 1000) else { panic!() };
        assert_eq!((hash.get(b"a"), hash.get(b"b")), (Some(&b"5"[..]), Some(&b"-65537"[..])));
        let Ok(Object::Set(set)) = decode(&samples[2], 1000) else { panic!() };
        assert!(set.contains(b"-1") && set.contains(b"7"));
        let Ok(Object::Text(text)) = decode(&samples[3], 1000) else { panic!() };
        assert_eq!(text.bytes, [b'a'; 21]);
        for sample in samples {
            assert_eq!(decode(&sample, 20).err(), Some(DecodeError::TooLarge));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 4000,
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn damaged_values_are_rejected_or_round_trip(
            mut sample in prop::sample::select(samples()),
            damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
        ) {
            for (place, byte) in damage {
                *place.get_mut(&mut sample) = byte;
            }
            parse_any_dump(&sample);
        }
    }
}
