//! The names of the objects in a database's folder. A listing alone shows what can be restored.
//!
//! ```text
//! MS-GENERATION/                                a chain: WAL without a gap, and its base backups
//!     base/ID.tar.zst                           the output of pg_basebackup
//!     base/ID-START-TIMELINE-END-MS.json        its manifest, written when its WAL is uploaded
//!     wal/TIMELINE-START-END-MS.zst             WAL from START to END, within one segment
//!     wal/TIMELINE.history                      PostgreSQL's timeline history file
//! ```
//!
//! Timelines and WAL positions are hexadecimal, and the other numbers are decimal.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::server::timelines::SEGMENT;

/// Orders chains by their start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ChainId {
    pub ms: u64,
    /// A forced recovery starts a new generation, which may lack WAL of the previous one.
    pub generation: u64,
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:013}-{}", self.ms, self.generation)
    }
}

/// A position in the history of a timeline. Every commit that was acknowledged before `ms` is at
/// or before it. `ms` is 0 if there is no such time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Point {
    pub timeline: u32,
    pub position: u64,
    pub ms: u64,
}

/// A range of WAL. Its timeline is that of the primary that uploaded it, which may have
/// inherited the bytes from an earlier one. An empty chunk only records a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Chunk {
    pub end: Point,
    pub start: u64,
}

/// A base backup that is consistent with the WAL from `start` to `end`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Base {
    pub end: Point,
    pub start: u64,
    pub id: u64,
}

/// The objects of one chain. The values of the maps are stored sizes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Chain {
    pub id: ChainId,
    pub bases: BTreeSet<Base>,
    /// By the id of the base backup.
    pub archives: BTreeMap<u64, u64>,
    pub chunks: BTreeMap<Chunk, u64>,
    pub histories: BTreeSet<u32>,
}

impl ChainId {
    pub fn archive(self, id: u64) -> String {
        format!("{self}/base/{id:013}.tar.zst")
    }

    pub fn manifest(self, Base { end, start, id }: Base) -> String {
        let Point { timeline, position, ms } = end;
        format!("{self}/base/{id:013}-{start:016X}-{timeline:08X}-{position:016X}-{ms}.json")
    }

    pub fn chunk(self, Chunk { end, start }: Chunk) -> String {
        let Point { timeline, position, ms } = end;
        format!("{self}/wal/{timeline:08X}-{start:016X}-{position:016X}-{ms}.zst")
    }

    pub fn history(self, timeline: u32) -> String {
        format!("{self}/wal/{timeline:08X}.history")
    }
}

/// The start of the segment that contains a position.
pub fn segment_start(position: u64) -> u64 {
    position - position % SEGMENT
}

/// Groups names and sizes into chains, the oldest first. Unknown names are ignored.
pub fn chains<'a>(objects: impl IntoIterator<Item = (&'a str, u64)>) -> Vec<Chain> {
    let mut chains = BTreeMap::new();
    for (name, size) in objects {
        let Some((id, object)) = parse(name) else { continue };
        let chain = chains.entry(id).or_insert_with(|| Chain { id, ..Chain::default() });
        match object {
            Object::Archive(id) => _ = chain.archives.insert(id, size),
            Object::Manifest(base) => _ = chain.bases.insert(base),
            Object::Chunk(chunk) => _ = chain.chunks.insert(chunk, size),
            Object::History(timeline) => _ = chain.histories.insert(timeline),
        }
    }
    chains.into_values().collect()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Object {
    Archive(u64),
    Manifest(Base),
    Chunk(Chunk),
    History(u32),
}

impl Object {
    fn name(self, chain: ChainId) -> String {
        match self {
            Self::Archive(id) => chain.archive(id),
            Self::Manifest(base) => chain.manifest(base),
            Self::Chunk(chunk) => chain.chunk(chunk),
            Self::History(timeline) => chain.history(timeline),
        }
    }
}

fn parse(name: &str) -> Option<(ChainId, Object)> {
    let (chain, file) = name.split_once('/')?;
    let (ms, generation) = chain.split_once('-')?;
    let chain = ChainId { ms: ms.parse().ok()?, generation: generation.parse().ok()? };
    let (stem, extension) = file.split_once('/')?.1.split_once('.')?;
    // No WAL position has the highest bit set, so sums of positions cannot overflow.
    let hex = |digits| i64::from_str_radix(digits, 16).ok().and_then(|it| u64::try_from(it).ok());
    let timeline = |digits| u32::from_str_radix(digits, 16).ok();
    let point = |line, position, ms: &str| {
        Some(Point { timeline: timeline(line)?, position: hex(position)?, ms: ms.parse().ok()? })
    };
    let object = match (extension, &stem.split('-').collect::<Vec<_>>()[..]) {
        ("tar.zst", [id]) => Object::Archive(id.parse().ok()?),
        ("json", &[id, start, line, end, ms]) => {
            let base =
                Base { end: point(line, end, ms)?, start: hex(start)?, id: id.parse().ok()? };
            (base.start < base.end.position).then_some(Object::Manifest(base))?
        }
        ("zst", &[line, start, end, ms]) => {
            let chunk = Chunk { end: point(line, end, ms)?, start: hex(start)? };
            let segment = chunk.start..=segment_start(chunk.start) + SEGMENT;
            segment.contains(&chunk.end.position).then_some(Object::Chunk(chunk))?
        }
        ("history", &[line]) => Object::History(timeline(line)?),
        _ => return None,
    };
    (object.name(chain) == name).then_some((chain, object))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn names_round_trip(ms: u64, timeline: u32, start in 0..1u64 << 60, length in 0..SEGMENT) {
            let chain = ChainId { ms, generation: 7 };
            let position = (start + length).min(segment_start(start) + SEGMENT);
            let end = Point { timeline, position, ms };
            let base = Base { end: Point { position: position + 1, ..end }, start, id: ms };
            for object in [
                Object::Archive(ms),
                Object::Manifest(base),
                Object::Chunk(Chunk { end, start }),
                Object::History(timeline),
            ] {
                prop_assert_eq!(parse(&object.name(chain)), Some((chain, object)));
            }
        }

        #[test]
        fn other_names_are_ignored(file in "(wal|base)/[-0-9A-Fé+]{0,7}(\\.zst|\\.json|\\.history)?") {
            prop_assert_eq!(parse(&format!("0000000000001-1/{file}")), None);
        }
    }

    #[test]
    fn a_chunk_is_within_one_segment() {
        for (start, position) in [(9, 8), (SEGMENT - 1, SEGMENT + 1), (u64::MAX - 1, u64::MAX)] {
            let chunk = Chunk { end: Point { timeline: 1, position, ms: 0 }, start };
            assert_eq!(parse(&ChainId::default().chunk(chunk)), None);
        }
    }
}
