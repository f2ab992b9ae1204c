//! Sends only the changes of a node's soft state.
//!
//! A patch rebuilds the encoded state from ranges of the previous one and from new bytes. The unit
//! of change is a field, or an element of a list. No field is named here, so a new one needs no
//! code, and the receiver need not know it.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use rung_proto::encoding;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::NodeSoftState;

/// A larger change is sent in several patches.
const MAX_PATCH_BYTES: usize = 1 << 20;
const MAX_STATE_BYTES: usize = 64 << 20;
/// An upper bound on the encoding of a [`Piece`], without its inserted bytes.
const PIECE_OVERHEAD: usize = 32;

/// One version of the state, prepared once for all peers.
#[derive(Debug, Default)]
pub struct Encoded {
    pub version: u64,
    pub bytes: Bytes,
    units: Vec<Bytes>,
    offsets: HashMap<Bytes, usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Patch {
    /// The version that is copied from.
    base: u64,
    version: u64,
    /// The pieces replace the bytes from this offset on. It is 0 in a version's first patch.
    offset: usize,
    pieces: Vec<Piece>,
    is_last: bool,
}

#[derive(Debug, Serialize, Deserialize)]
enum Piece {
    Copy(Range<usize>),
    Insert(Bytes),
}

/// Why a patch was refused. The sender then sends its whole state.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    #[error("the patch refers to data that this node does not have")]
    MissingBase,
    #[error("the state exceeds {MAX_STATE_BYTES} bytes")]
    TooLarge,
}

impl Encoded {
    pub fn new(state: &NodeSoftState) -> Self {
        let bytes = Bytes::from(encoding::encode(state));
        let ends = unit_ends(&bytes).unwrap_or_else(|| vec![bytes.len()]);
        let (mut units, mut offsets, mut start) = (Vec::new(), HashMap::new(), 0);
        for end in ends {
            units.push(bytes.slice(start..end));
            offsets.insert(bytes.slice(start..end), start);
            start = end;
        }
        Self { version: state.version, bytes, units, offsets }
    }

    /// The patches that turn `base` into this version. The default base suits every receiver.
    pub fn patches_from(&self, base: &Self) -> Vec<Patch> {
        let version = self.version;
        let starting_at = |offset| Patch {
            base: base.version,
            version,
            offset,
            pieces: Vec::new(),
            is_last: false,
        };
        let (mut patches, mut patch, mut size, mut offset) = (Vec::new(), starting_at(0), 0, 0);
        for unit in &self.units {
            if size >= MAX_PATCH_BYTES {
                patches.push(std::mem::replace(&mut patch, starting_at(offset)));
                size = 0;
            }
            offset += unit.len();
            if let Some(Piece::Copy(range)) = patch.pieces.last_mut()
                && base.bytes[range.end..].starts_with(unit)
            {
                range.end += unit.len();
            } else if let Some(&start) = base.offsets.get(unit) {
                patch.pieces.push(Piece::Copy(start..start + unit.len()));
                size += PIECE_OVERHEAD;
            } else {
                patch.pieces.push(Piece::Insert(unit.clone()));
                size += PIECE_OVERHEAD + unit.len();
            }
        }
        patches.push(Patch { is_last: true, ..patch });
        patches
    }
}

/// The offsets at which the fields of an encoded struct end, and the elements of its lists.
fn unit_ends(bytes: &[u8]) -> Option<Vec<usize>> {
    let skip = |rest: &mut &[u8]| rmp_serde::from_read::<_, IgnoredAny>(rest).ok();
    let (mut rest, mut ends) = (bytes, Vec::new());
    for _ in 0..rmp::decode::read_map_len(&mut rest).ok()? {
        skip(&mut rest)?;
        let (mut elements, mut count) = (rest, 1);
        if let Ok(length) = rmp::decode::read_array_len(&mut elements) {
            (rest, count) = (elements, length);
            ends.push(bytes.len() - rest.len());
        }
        for _ in 0..count {
            skip(&mut rest)?;
            ends.push(bytes.len() - rest.len());
        }
    }
    Some(ends)
}

/// Applies the patches of one incarnation of a peer.
#[derive(Debug, Default)]
pub struct Receiver {
    /// The last complete version.
    base: (u64, Bytes),
    /// The version whose further patches are expected.
    partial: (u64, Vec<u8>),
}

impl Receiver {
    /// Returns the encoded state after the last patch of a version.
    ///
    /// # Errors
    /// When an earlier patch was lost or reordered, or the result is too large.
    pub fn apply(&mut self, patch: &Patch) -> Result<Option<Bytes>, PatchError> {
        let (version, mut bytes) = std::mem::take(&mut self.partial);
        bytes.truncate(if version == patch.version { patch.offset } else { 0 });
        if bytes.len() != patch.offset {
            return Err(PatchError::MissingBase);
        }
        let base: &[u8] = if self.base.0 == patch.base { &self.base.1 } else { &[] };
        for piece in &patch.pieces {
            let part = match piece {
                Piece::Copy(range) => base.get(range.clone()).ok_or(PatchError::MissingBase)?,
                Piece::Insert(part) => &part[..],
            };
            if bytes.len() + part.len() > MAX_STATE_BYTES {
                return Err(PatchError::TooLarge);
            }
            bytes.extend_from_slice(part);
        }
        if !patch.is_last {
            self.partial = (patch.version, bytes);
            return Ok(None);
        }
        self.base = (patch.version, bytes.into());
        Ok(Some(self.base.1.clone()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::soft::{InstanceState, InstanceStatus};
    use rung_proto::{Incarnation, InstanceId, NodeId};

    fn encoded(version: u64, app: &str, ids: impl IntoIterator<Item = u64>) -> Encoded {
        let status = |id| InstanceStatus::new(InstanceId(id), app, 1, InstanceState::Healthy);
        let instances = ids.into_iter().map(status).collect();
        let empty = NodeSoftState::new(NodeId(1), Incarnation(1));
        Encoded::new(&NodeSoftState { version, instances, purged: version % 2, ..empty })
    }

    #[test]
    fn a_large_state_is_split_and_a_small_change_stays_small() {
        let app = "a".repeat(5000);
        let (first, mut receiver) = (encoded(1, &app, 0..1000), Receiver::default());
        let patches = first.patches_from(&Encoded::default());
        assert_eq!(receiver.apply(&patches[1]), Err(PatchError::MissingBase));
        for patch in &patches {
            assert!(encoding::encode(patch).len() < MAX_PATCH_BYTES + 6000);
            assert_eq!(receiver.apply(patch), Ok(patch.is_last.then(|| first.bytes.clone())));
        }
        let second = encoded(2, &app, (0..1000).filter(|id| *id != 500));
        let patch = &second.patches_from(&first)[0];
        assert!(encoding::encode(patch).len() < 400);
        assert_eq!(receiver.apply(patch), Ok(Some(second.bytes)));
    }

    proptest! {
        #[test]
        fn patches_in_any_order_give_the_exact_state_or_an_error(
            lists in vec(vec(0..9_u64, 0..20), 3),
            sends in vec((0..4_usize, 1..4_usize), 1..12),
        ) {
            let mut versions = vec![Encoded::default()];
            versions.extend((1..).zip(lists).map(|(version, ids)| encoded(version, "notes", ids)));
            let (mut receiver, mut held) = (Receiver::default(), 0);
            for (from, to) in sends {
                let sent = encoding::encode(&versions[to].patches_from(&versions[from])[0]);
                let result = receiver.apply(&encoding::decode(&sent).unwrap());
                if from == 0 || from == held {
                    prop_assert_eq!(result, Ok(Some(versions[to].bytes.clone())));
                    held = to;
                } else {
                    prop_assert_eq!(result, Err(PatchError::MissingBase));
                }
            }
        }
    }
}
