//! Changes within a collection. A whole collection is encoded as the edits that build it.

use super::codec::{Decoder, Encoder};
use super::{EffectError, HASH, LIST, SET, SORTED_SET, STREAM, STRING, stream};
use crate::collection::{Collection, Cursor};
use crate::object::Object;
use crate::stream::{History, StreamId};

/// Ends a list of edits.
pub(super) const END: u8 = 0;

/// One call of a method that has changed a collection.
#[derive(Clone, Copy)]
pub(crate) enum Edit<'a> {
    SetField(&'a [u8], &'a [u8]),
    /// Adds a member to a set.
    Add(&'a [u8]),
    SetScore(&'a [u8], f64),
    /// Removes a field or a member.
    Remove(&'a [u8]),
    PushFront(&'a [u8]),
    PushBack(&'a [u8]),
    PopFront,
    PopBack,
    Replace(usize, &'a [u8]),
    Insert(usize, &'a [u8]),
    /// Retains this range of a list.
    Trim(usize, usize),
    RemoveEqual {
        element: &'a [u8],
        count: usize,
        from_last: bool,
    },
    /// Appends a stream entry, with its fields as the stream stores them.
    Append(StreamId, &'a [u8]),
    SetHistory(History),
    RemoveEntry(StreamId),
    /// This edit and the following ones start with the name of a consumer group.
    AddGroup(&'a [u8], StreamId, Option<u64>),
    RemoveGroup(&'a [u8]),
    SetPosition(&'a [u8], StreamId, Option<u64>),
    TouchConsumer(&'a [u8], &'a [u8], u64),
    RemoveConsumer(&'a [u8], &'a [u8]),
    Assign {
        group: &'a [u8],
        id: StreamId,
        consumer: &'a [u8],
        delivered_at: u64,
        deliveries: u64,
    },
    Acknowledge(&'a [u8], StreamId),
}

/// Counts the edits of a collection, and records them while its store requests that.
#[derive(Clone, Default)]
pub(crate) struct Edits {
    count: u32,
    #[allow(clippy::box_collection, reason = "every collection has this field")]
    pub(super) log: Option<Box<Vec<u8>>>,
}

impl Edits {
    #[inline]
    pub fn record(&mut self, edit: Edit) {
        self.count = self.count.wrapping_add(1);
        if let Some(log) = &mut self.log {
            edit.encode(log);
        }
    }

    pub fn count(&self) -> u32 {
        self.count
    }
}

impl<'a> Edit<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let out = Encoder(out);
        match self {
            Self::SetField(field, value) => out.code(1).bytes(field).bytes(value),
            Self::Add(member) => out.code(2).bytes(member),
            Self::SetScore(member, score) => {
                // The low bytes of most scores are zero.
                out.code(3).bytes(member).number(score.to_bits().swap_bytes())
            }
            Self::Remove(name) => out.code(4).bytes(name),
            Self::PushFront(element) => out.code(5).bytes(element),
            Self::PushBack(element) => out.code(6).bytes(element),
            Self::PopFront => out.code(7),
            Self::PopBack => out.code(8),
            Self::Replace(index, element) => out.code(9).size(index).bytes(element),
            Self::Insert(index, element) => out.code(10).size(index).bytes(element),
            Self::Trim(start, end) => out.code(11).size(start).size(end),
            Self::RemoveEqual { element, count, from_last } => {
                out.code(12).bytes(element).size(count).code(from_last.into())
            }
            Self::Append(id, fields) => out.code(13).id(id).bytes(fields),
            Self::SetHistory(History { last_id, max_deleted_id, entries_added }) => {
                out.code(14).id(last_id).id(max_deleted_id).number(entries_added)
            }
            Self::RemoveEntry(id) => out.code(15).id(id),
            Self::AddGroup(group, id, read) => out.code(16).bytes(group).id(id).optional(read),
            Self::RemoveGroup(group) => out.code(17).bytes(group),
            Self::SetPosition(group, id, read) => out.code(18).bytes(group).id(id).optional(read),
            Self::TouchConsumer(group, name, at) => {
                out.code(19).bytes(group).bytes(name).number(at)
            }
            Self::RemoveConsumer(group, name) => out.code(20).bytes(group).bytes(name),
            Self::Assign { group, id, consumer, delivered_at, deliveries } => out
                .code(21)
                .bytes(group)
                .id(id)
                .bytes(consumer)
                .number(delivered_at)
                .number(deliveries),
            Self::Acknowledge(group, id) => out.code(22).bytes(group).id(id),
        };
    }

    /// `None` at the end of the list.
    pub(super) fn decode(from: &mut Decoder<'a>) -> Result<Option<Self>, EffectError> {
        Ok(Some(match from.code()? {
            END => return Ok(None),
            1 => Self::SetField(from.bytes()?, from.bytes()?),
            2 => Self::Add(from.bytes()?),
            3 => Self::SetScore(from.bytes()?, f64::from_bits(from.number()?.swap_bytes())),
            4 => Self::Remove(from.bytes()?),
            5 => Self::PushFront(from.bytes()?),
            6 => Self::PushBack(from.bytes()?),
            7 => Self::PopFront,
            8 => Self::PopBack,
            9 => Self::Replace(from.size()?, from.bytes()?),
            10 => Self::Insert(from.size()?, from.bytes()?),
            11 => Self::Trim(from.size()?, from.size()?),
            12 => Self::RemoveEqual {
                element: from.bytes()?,
                count: from.size()?,
                from_last: from.code()? != 0,
            },
            13 => Self::Append(from.id()?, from.bytes()?),
            14 => Self::SetHistory(History {
                last_id: from.id()?,
                max_deleted_id: from.id()?,
                entries_added: from.number()?,
            }),
            15 => Self::RemoveEntry(from.id()?),
            16 => Self::AddGroup(from.bytes()?, from.id()?, from.optional()?),
            17 => Self::RemoveGroup(from.bytes()?),
            18 => Self::SetPosition(from.bytes()?, from.id()?, from.optional()?),
            19 => Self::TouchConsumer(from.bytes()?, from.bytes()?, from.number()?),
            20 => Self::RemoveConsumer(from.bytes()?, from.bytes()?),
            21 => Self::Assign {
                group: from.bytes()?,
                id: from.id()?,
                consumer: from.bytes()?,
                delivered_at: from.number()?,
                deliveries: from.number()?,
            },
            22 => Self::Acknowledge(from.bytes()?, from.id()?),
            code => return Err(EffectError::Unknown(code)),
        }))
    }

    /// Returns false if the edit cannot have been made to this object.
    pub(super) fn apply(self, object: &mut Object) -> bool {
        match (object, self) {
            (Object::Hash(hash), Self::SetField(field, value)) => _ = hash.set(field, value),
            (Object::Hash(hash), Self::Remove(field)) => return hash.remove(field),
            (Object::Set(set), Self::Add(member)) => return set.add(member),
            (Object::Set(set), Self::Remove(member)) => return set.remove(member),
            (Object::SortedSet(set), Self::SetScore(member, score)) if !score.is_nan() => {
                set.set(member, score);
            }
            (Object::SortedSet(set), Self::Remove(member)) => return set.remove(member).is_some(),
            (Object::List(list), Self::PushFront(element)) => list.push_front(element),
            (Object::List(list), Self::PushBack(element)) => list.push_back(element),
            (Object::List(list), Self::PopFront) => return list.pop_front().is_some(),
            (Object::List(list), Self::PopBack) => return list.pop_back().is_some(),
            (Object::List(list), Self::Replace(at, element)) => return list.replace(at, element),
            (Object::List(list), Self::Insert(at, element)) if at <= list.len() => {
                list.insert(at, element);
            }
            (Object::List(list), Self::Trim(start, end)) if start <= end.min(list.len()) => {
                list.trim(start..end);
            }
            (Object::List(list), Self::RemoveEqual { element, count, from_last }) => {
                return list.remove(element, count, from_last) == count;
            }
            (Object::Stream(object), edit) => return stream::apply(object, edit),
            _ => return false,
        }
        true
    }
}

impl Object {
    pub(super) fn edits_mut(&mut self) -> Option<&mut Edits> {
        match self {
            Self::Text(_) => None,
            Self::Hash(hash) => Some(&mut hash.edits),
            Self::List(list) => Some(&mut list.edits),
            Self::Set(set) => Some(&mut set.edits),
            Self::SortedSet(set) => Some(&mut set.edits),
            Self::Stream(stream) => Some(&mut stream.edits),
        }
    }

    /// The empty collection of a type.
    pub(super) fn of_type(code: u8) -> Result<Self, EffectError> {
        Ok(match code {
            HASH => Self::Hash(Default::default()),
            LIST => Self::List(Default::default()),
            SET => Self::Set(Default::default()),
            SORTED_SET => Self::SortedSet(Default::default()),
            STREAM => Self::Stream(Default::default()),
            code => return Err(EffectError::Unknown(code)),
        })
    }

    /// Elements are encoded in the order of scans, so that a cursor is valid on every replica.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => {
                Encoder(out).code(STRING).number(text.flags.into()).bytes(&text.bytes);
                return;
            }
            Self::Hash(hash) => {
                out.push(HASH);
                hash.iter().for_each(|(field, value)| Edit::SetField(field, value).encode(out));
            }
            Self::List(list) => {
                out.push(LIST);
                list.iter().for_each(|element| Edit::PushBack(element).encode(out));
            }
            Self::Set(set) => {
                out.push(SET);
                set.iter().for_each(|member| Edit::Add(member).encode(out));
            }
            Self::SortedSet(set) => {
                out.push(SORTED_SET);
                let (members, _) = set.scan(Cursor(0), usize::MAX);
                members.for_each(|(member, score)| Edit::SetScore(member, score).encode(out));
            }
            Self::Stream(object) => {
                out.push(STREAM);
                stream::encode(object, out);
            }
        }
        out.push(END);
    }
}
