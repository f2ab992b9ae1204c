//! Anti-entropy: finding the frames that a peer has and this store lacks.
//!
//! Of two frames for the same node and step, the one that covers more time wins. Stores that pull
//! from each other therefore converge, in any order.

use serde::{Deserialize, Serialize};

use super::segment::Segment;
use super::{SegmentId, Store};

/// A response ends with the frame that reaches this size.
const MAX_RESPONSE_BYTES: usize = 512 << 10;

/// What a store has of one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SegmentSummary {
    pub id: SegmentId,
    /// One bit for each step that has a frame.
    pub present: u64,
    pub covered_ms: u64,
}

/// A request for the frames of a segment that cover more time than the requester's.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Want {
    pub id: SegmentId,
    /// For each step. Empty if the requester has no frames.
    pub covered_ms: Vec<u32>,
}

fn summarize(id: SegmentId, segment: &Segment) -> SegmentSummary {
    let covered = || segment.slots.iter().map(|slot| u64::from(slot.covered_ms));
    let present = covered().rev().fold(0, |bits, ms| bits << 1 | u64::from(ms > 0));
    SegmentSummary { id, present, covered_ms: covered().sum() }
}

impl Store {
    /// All segments, the finest tier first.
    pub fn summary(&self) -> Vec<SegmentSummary> {
        self.segments.iter().map(|(id, segment)| summarize(*id, segment)).collect()
    }

    /// The request to send to a peer, if its segment has frames that this store needs.
    pub fn want(&self, peer: &SegmentSummary, now_ms: u64) -> Option<Want> {
        let id = peer.id;
        if self.write_error.is_some() || !self.retains(id, now_ms) || id.start_ms > now_ms {
            return None;
        }
        let Some(segment) = self.segments.get(&id) else {
            return (peer.present != 0).then(|| Want { id, covered_ms: Vec::new() });
        };
        let own = summarize(id, segment);
        (peer.present & !own.present != 0 || peer.covered_ms > own.covered_ms).then(|| Want {
            id,
            covered_ms: segment.slots.iter().map(|slot| slot.covered_ms).collect(),
        })
    }

    /// Encoded frames for a peer. If there are many, the peer needs several requests.
    pub fn supply(&mut self, want: &Want) -> Vec<Vec<u8>> {
        let Some(segment) = self.segments.get(&want.id) else { return Vec::new() };
        let better = segment.slots.iter().enumerate().filter(|(position, slot)| {
            slot.covered_ms > want.covered_ms.get(*position).copied().unwrap_or(0)
        });
        let starts = Vec::from_iter(better.map(|(position, _)| want.id.slot_start_ms(position)));
        let (mut frames, mut bytes, mut open) = (Vec::new(), 0, None);
        for start_ms in starts {
            if let Some(frame) = self.read(want.id.tier, want.id.origin, start_ms, &mut open) {
                bytes += frame.len();
                frames.push(frame);
            }
            if bytes >= MAX_RESPONSE_BYTES {
                break;
            }
        }
        frames
    }
}
