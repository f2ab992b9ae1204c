//! Streams in RDB: blocks of entries as listpacks, then the history and the consumer groups.
//!
//! A block begins with its numbers of live and deleted entries and a list of field names. Each
//! entry has flags, its ID relative to the block's, either its fields or only the values for the
//! block's field names, and the number of these elements.

use std::collections::BTreeMap;

use rung_cache::Collection;
use rung_cache::stream::{
    BLOCK_BYTES, BLOCK_ENTRIES, Fields, Group, GroupMut, History, Stream, StreamId,
};

use super::DecodeError::Malformed;
use super::reader::Reader;
use super::writer::{Listpack, Writer};
use super::{Decoded, STREAM_1, STREAM_3, ensure, packed};
use crate::protocol::integer;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The value of `entries_read` that means unknown.
const UNKNOWN: u64 = u64::MAX;

fn raw_id(id: StreamId) -> [u8; 16] {
    id.to_bits().to_be_bytes()
}

fn write_id(id: StreamId, out: &mut Writer) {
    out.length(id.ms);
    out.length(id.seq);
}

pub fn write(stream: &Stream, out: &mut Writer) {
    let (mut blocks, mut count) = (Writer::default(), 0);
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for (index, (id, fields)) in stream.log().iter().enumerate() {
        entries.push((id, fields));
        bytes += fields.byte_len();
        if entries.len() == BLOCK_ENTRIES || bytes >= BLOCK_BYTES || index + 1 == stream.len() {
            write_block(&entries, &mut blocks);
            entries.clear();
            (bytes, count) = (0, count + 1);
        }
    }
    out.count(count);
    out.raw(&blocks.bytes);
    let history = stream.log().history();
    out.count(stream.len());
    for id in [history.last_id, stream.log().first_id(), history.max_deleted_id] {
        write_id(id, out);
    }
    out.length(history.entries_added);
    out.count(stream.groups().len());
    for (name, group) in stream.groups() {
        out.string(name);
        write_group(group, out);
    }
}

fn write_block(entries: &[(StreamId, Fields)], out: &mut Writer) {
    let Some((base, first)) = entries.first() else { return };
    let (mut block, names) = (Listpack::default(), first.step_by(2));
    for number in [entries.len(), 0, names.clone().count()] {
        block.integer(number as i64);
    }
    names.clone().for_each(|name| block.string(name));
    block.integer(0);
    for (id, fields) in entries {
        let (has_same, pairs) = (fields.step_by(2).eq(names.clone()), fields.count() as i64 / 2);
        block.integer(if has_same { SAME_FIELDS } else { 0 });
        block.integer(id.ms.wrapping_sub(base.ms) as i64);
        block.integer(id.seq.wrapping_sub(base.seq) as i64);
        if has_same {
            fields.skip(1).step_by(2).for_each(|value| block.string(value));
            block.integer(pairs + 3);
        } else {
            block.integer(pairs);
            fields.for_each(|word| block.string(word));
            block.integer(2 * pairs + 4);
        }
    }
    out.string(&raw_id(*base));
    out.string(&block.finish());
}

fn write_group(group: &Group, out: &mut Writer) {
    write_id(group.last_id(), out);
    out.length(group.entries_read().unwrap_or(UNKNOWN));
    out.count(group.pending_count());
    for (id, pending) in group.pending(StreamId::MIN, StreamId::MAX) {
        out.raw(&raw_id(id));
        out.raw(&pending.delivered_at.to_le_bytes());
        out.length(pending.deliveries);
    }
    out.count(group.consumers().len());
    for (name, consumer) in group.consumers() {
        out.string(name);
        out.raw(&consumer.seen_at.to_le_bytes());
        out.count(consumer.pending_count());
        consumer.pending(StreamId::MIN, StreamId::MAX).for_each(|id| out.raw(&raw_id(id)));
    }
}

fn read_id(input: &mut Reader) -> Decoded<StreamId> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

fn read_raw_id(input: &mut Reader) -> Decoded<StreamId> {
    Ok(StreamId::from_bits(u128::from_be_bytes(input.array()?)))
}

pub fn read(kind: u8, input: &mut Reader) -> Decoded<Stream> {
    let mut stream = Stream::default();
    for _ in 0..input.length()? {
        let base = read_raw_id(&mut Reader::new(&input.string()?, 0))?;
        read_block(base, &input.unpack(packed::listpack)?, &mut stream, input)?;
    }
    let (length, last_id) = (input.length()?, read_id(input)?);
    ensure(length == stream.len() as u64 && last_id >= stream.log().history().last_id)?;
    let mut history = History { last_id, max_deleted_id: StreamId::MIN, entries_added: length };
    if kind != STREAM_1 {
        let _first_id = read_id(input)?;
        history.max_deleted_id = read_id(input)?;
        history.entries_added = input.length()?;
    }
    stream.set_history(history);
    for _ in 0..input.length()? {
        let (name, last_id) = (input.string()?, read_id(input)?);
        let read = if kind == STREAM_1 { UNKNOWN } else { input.length()? };
        ensure(stream.add_group(&name, last_id, Some(read).filter(|read| *read != UNKNOWN)))?;
        stream.edit_group(&name, |_, group| read_consumers(kind, input, group)).transpose()?;
    }
    Ok(stream)
}

/// The elements of a block that have not been read.
struct Elements<'a>(&'a [Vec<u8>]);

impl<'a> Elements<'a> {
    fn take(&mut self, count: i64) -> Decoded<&'a [Vec<u8>]> {
        let count = usize::try_from(count).map_err(|_| Malformed)?;
        self.0.split_off(..count).ok_or(Malformed)
    }

    fn integer(&mut self) -> Decoded<i64> {
        integer(&self.take(1)?[0]).ok_or(Malformed)
    }
}

fn read_block(
    base: StreamId,
    elements: &[Vec<u8>],
    stream: &mut Stream,
    input: &mut Reader,
) -> Decoded<()> {
    let mut elements = Elements(elements);
    elements.take(2)?;
    let count = elements.integer()?;
    let names = elements.take(count)?;
    elements.take(1)?;
    while !elements.0.is_empty() {
        let flags = elements.integer()?;
        let ms = base.ms.wrapping_add(elements.integer()? as u64);
        let id = StreamId { ms, seq: base.seq.wrapping_add(elements.integer()? as u64) };
        let words: Vec<&Vec<u8>> = if flags & SAME_FIELDS != 0 {
            input.charge(names.iter().map(Vec::len).sum())?;
            names.iter().zip(elements.take(count)?).flat_map(<[_; 2]>::from).collect()
        } else {
            let pairs = elements.integer()?;
            elements.take(pairs.saturating_mul(2))?.iter().collect()
        };
        elements.take(1)?;
        if flags & DELETED == 0 {
            ensure(id > stream.log().history().last_id && !words.is_empty())?;
            stream.append(id, words.iter().map(|word| word.as_slice()));
        }
    }
    Ok(())
}

fn read_consumers(kind: u8, input: &mut Reader, group: &mut GroupMut) -> Decoded<()> {
    let mut unassigned = BTreeMap::new();
    for _ in 0..input.length()? {
        input.charge(0)?;
        let id = read_raw_id(input)?;
        let delivery = (u64::from_le_bytes(input.array()?), input.length()?);
        ensure(unassigned.insert(id, delivery).is_none())?;
    }
    for _ in 0..input.length()? {
        let name = input.string()?;
        ensure(group.touch_consumer(&name, u64::from_le_bytes(input.array()?)))?;
        if kind == STREAM_3 {
            let _active_at = input.take(8)?;
        }
        for _ in 0..input.length()? {
            let id = read_raw_id(input)?;
            let (delivered_at, deliveries) = unassigned.remove(&id).ok_or(Malformed)?;
            group.assign(id, &name, delivered_at, deliveries);
        }
    }
    ensure(unassigned.is_empty())
}
