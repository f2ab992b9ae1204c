//! The values of one node's series over one step, and their encoding.
//!
//! ```text
//! frame = version:u8 tier:u8 origin:varint start_ms:varint covered_ms:varint node:string cell*
//! cell  = key:string (count << 1 | is_max):varint value*
//! value = (integer << 1):varint | 0x01 f64
//! ```
//!
//! Trailing zeros of a cell are omitted. A cell names its own merge operation, so a node can
//! downsample series that only a newer version knows.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::NodeId;

use crate::catalog::{self, TRUNCATED};
use crate::key;
use crate::tier::Tier;

/// The size limit of an encoded frame. The least important series are dropped to meet it.
pub const MAX_FRAME_BYTES: usize = 512 << 10;
/// The size that nodes of all versions accept.
pub const DEFAULT_FRAME_BYTES: usize = 64 << 10;
/// Space for the cells that name the dropped series.
const RESERVED_BYTES: usize = 1024;
const MAX_KEY_BYTES: usize = 1024;
const MAX_VALUES: u64 = 64;
/// Keeps sums finite.
const MAX_MAGNITUDE: f64 = 1e200;
/// Later times are refused, so that arithmetic on times cannot overflow.
pub(crate) const MAX_TIME_MS: u64 = 1 << 50;
const VERSION: u8 = 1;

/// Why bytes are not a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    #[error("the frame has the unknown version {0}")]
    Version(u8),
    #[error("the frame is truncated")]
    Truncated,
    #[error("the frame has an invalid {0}")]
    Invalid(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    pub tier: Tier,
    /// The node that was sampled.
    pub origin: NodeId,
    /// A multiple of the tier's step.
    pub start_ms: u64,
    /// The part of the step during which the node was sampled. Never zero.
    pub covered_ms: u32,
}

/// How the values of two cells are combined, element by element.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Merge {
    Add,
    /// For values that are not negative.
    Max,
}

impl Merge {
    pub fn apply(self, target: &mut [f64], values: &[f64]) {
        for (target, value) in target.iter_mut().zip(values) {
            *target = if self == Self::Add { *target + value } else { target.max(*value) };
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Frame {
    pub header: Header,
    /// The name of the origin, which outlives the node's removal.
    pub node: String,
    cells: BTreeMap<String, (Merge, Vec<f64>)>,
}

impl Frame {
    pub(crate) fn new(header: Header, node: &str) -> Self {
        Self { header, node: node.to_owned(), cells: BTreeMap::new() }
    }

    /// Merges values into the cell of a series.
    pub(crate) fn add(&mut self, key: &str, merge: Merge, values: &[f64]) {
        let length = values.iter().rposition(|value| *value != 0.0).map_or(0, |last| last + 1);
        match self.cells.get_mut(key) {
            Some((merge, own)) => {
                own.resize(own.len().max(length), 0.0);
                merge.apply(own, values);
            }
            None => drop(self.cells.insert(key.to_owned(), (merge, values[..length].to_vec()))),
        }
    }

    /// # Errors
    /// When the bytes are not exactly one valid frame.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        let mut reader = Reader::new(bytes)?;
        let mut frame = Self::new(reader.header, reader.node);
        while let Some(cell) = reader.next_cell()? {
            frame.add(cell.key, cell.merge, cell.values);
        }
        Ok(frame)
    }

    /// At most [`DEFAULT_FRAME_BYTES`].
    pub fn encode(&self) -> Vec<u8> {
        self.encode_within(DEFAULT_FRAME_BYTES)
    }

    /// Drops the least important series that do not fit into `max_bytes`.
    pub fn encode_within(&self, max_bytes: usize) -> Vec<u8> {
        let Header { tier, origin, start_ms, covered_ms } = self.header;
        let mut out = vec![VERSION, tier as u8];
        for number in [origin.0, start_ms, u64::from(covered_ms)] {
            put_varint(&mut out, number);
        }
        put_string(&mut out, &self.node);
        let mut cells: Vec<_> = self.cells.iter().collect();
        cells.sort_by_cached_key(|(key, _)| catalog::priority(key::name(key)));
        let mut dropped = BTreeSet::new();
        for (key, (merge, values)) in cells {
            let before = out.len();
            put_cell(&mut out, key, *merge, values);
            if key.len() > MAX_KEY_BYTES || out.len() + RESERVED_BYTES > max_bytes {
                out.truncate(before);
                dropped.extend(catalog::stored(key::name(key)).map(|series| series.name));
            }
        }
        for name in dropped {
            put_cell(&mut out, &key::new(TRUNCATED, [("series", name)]), Merge::Max, &[]);
        }
        out
    }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

fn put_cell(out: &mut Vec<u8>, key: &str, merge: Merge, values: &[f64]) {
    put_string(out, key);
    put_varint(out, (values.len() as u64) << 1 | u64::from(merge == Merge::Max));
    for value in values.iter().map(|value| value.clamp(-MAX_MAGNITUDE, MAX_MAGNITUDE)) {
        if (0.0..1e15).contains(&value) && value.fract() == 0.0 {
            put_varint(out, (value as u64) << 1);
        } else {
            out.push(1);
            out.extend_from_slice(&value.to_le_bytes());
        }
    }
}

pub(crate) struct Cell<'a> {
    pub key: &'a str,
    pub merge: Merge,
    pub values: &'a [f64],
}

/// Reads the cells of an encoded frame without allocating for each.
pub(crate) struct Reader<'a> {
    pub header: Header,
    pub node: &'a str,
    input: Input<'a>,
    values: Vec<f64>,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Result<Self, FrameError> {
        if bytes.len() > MAX_FRAME_BYTES {
            return Err(FrameError::Invalid("size"));
        }
        let mut input = Input(bytes);
        let [version, tier] = input.array()?;
        if version != VERSION {
            return Err(FrameError::Version(version));
        }
        let tier = *Tier::ALL.get(usize::from(tier)).ok_or(FrameError::Invalid("tier"))?;
        let (origin, start_ms, covered_ms) = (input.varint()?, input.varint()?, input.varint()?);
        if start_ms > MAX_TIME_MS
            || !start_ms.is_multiple_of(tier.step_ms())
            || !(1..=tier.step_ms()).contains(&covered_ms)
        {
            return Err(FrameError::Invalid("time"));
        }
        let header =
            Header { tier, origin: NodeId(origin), start_ms, covered_ms: covered_ms as u32 };
        Ok(Self { header, node: input.string()?, input, values: Vec::new() })
    }

    pub fn next_cell(&mut self) -> Result<Option<Cell<'_>>, FrameError> {
        if self.input.0.is_empty() {
            return Ok(None);
        }
        let (key, shape) = (self.input.string()?, self.input.varint()?);
        if shape >> 1 > MAX_VALUES {
            return Err(FrameError::Invalid("cell"));
        }
        self.values.clear();
        for _ in 0..shape >> 1 {
            self.values.push(self.input.value()?);
        }
        let merge = if shape & 1 == 1 { Merge::Max } else { Merge::Add };
        Ok(Some(Cell { key, merge, values: &self.values }))
    }

    /// The header, if the whole frame is valid.
    pub fn validate(bytes: &'a [u8]) -> Result<Header, FrameError> {
        let mut reader = Self::new(bytes)?;
        while reader.next_cell()?.is_some() {}
        Ok(reader.header)
    }
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (first, rest) = self.0.split_first_chunk().ok_or(FrameError::Truncated)?;
        self.0 = rest;
        Ok(*first)
    }

    fn varint(&mut self) -> Result<u64, FrameError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(FrameError::Invalid("integer"))
    }

    fn string(&mut self) -> Result<&'a str, FrameError> {
        let length = self.varint()?;
        if length > MAX_KEY_BYTES as u64 {
            return Err(FrameError::Invalid("string"));
        }
        let (text, rest) = self.0.split_at_checked(length as usize).ok_or(FrameError::Truncated)?;
        self.0 = rest;
        std::str::from_utf8(text).map_err(|_| FrameError::Invalid("string"))
    }

    fn value(&mut self) -> Result<f64, FrameError> {
        let value = match self.varint()? {
            1 => f64::from_le_bytes(self.array()?),
            even if even & 1 == 0 => (even >> 1) as f64,
            _ => f64::NAN,
        };
        if value.abs() <= MAX_MAGNITUDE { Ok(value) } else { Err(FrameError::Invalid("value")) }
    }
}
