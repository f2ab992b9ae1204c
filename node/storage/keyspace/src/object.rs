//! Values that do not fit into an entry.

use crate::collection::{Collection, heap};
use crate::stream::Stream;
use crate::{Hash, List, Set, SortedSet};

/// The kinds of values that there are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Text,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

/// A long text.
#[derive(Clone, Default, Debug)]
pub struct Text {
    pub bytes: Vec<u8>,
    /// What a client of memcached keeps beside it.
    pub flags: u32,
}

#[derive(Clone)]
pub enum Object {
    Text(Text),
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Stream(Box<Stream>),
}

impl Object {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Text(_) => Kind::Text,
            Self::Hash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::SortedSet(_) => Kind::SortedSet,
            Self::Stream(_) => Kind::Stream,
        }
    }

    pub(crate) fn memory(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) => heap(text.bytes.capacity()),
                Self::Hash(hash) => hash.memory(),
                Self::List(list) => list.memory(),
                Self::Set(set) => set.memory(),
                Self::SortedSet(set) => set.memory(),
                Self::Stream(stream) => stream.memory(),
            }
    }
}
