//! Which nodes have samples for which steps.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{Gap, Marker};
use rung_proto::NodeId;

use super::range::Range;
use crate::frame::Header;
use crate::tier::SAMPLE_MS;

/// How long a node may take from joining to its first sample.
const JOIN_MS: u64 = 2 * SAMPLE_MS;

struct Origin {
    name: String,
    /// For each step.
    covered_ms: Vec<u64>,
}

pub struct Coverage {
    range: Range,
    origins: BTreeMap<NodeId, Origin>,
}

impl Coverage {
    pub fn new(range: Range, members: &BTreeMap<NodeId, String>) -> Self {
        let origin = |name: &str| Origin { name: name.into(), covered_ms: vec![0; range.points()] };
        Self { range, origins: members.iter().map(|(id, name)| (*id, origin(name))).collect() }
    }

    pub fn add(&mut self, header: &Header, node: &str, point: usize) {
        let origin = self.origins.entry(header.origin).or_insert_with(|| Origin {
            name: node.to_owned(),
            covered_ms: vec![0; self.range.points()],
        });
        origin.covered_ms[point] += u64::from(header.covered_ms);
    }

    /// The sampled time of each step: that of the node with the most. Dividing each node's counts
    /// by its own time would count twice the traffic that moved from a lost node to another.
    pub fn seconds(&self) -> Vec<f64> {
        let max = |point: usize| self.origins.values().map(|it| it.covered_ms[point]).max();
        (0..self.range.points()).map(|point| max(point).unwrap_or(0) as f64 / 1e3).collect()
    }

    /// A member is expected to have samples since it joined, and a removed node between its first
    /// and its last sample.
    pub fn gaps(&self, members: &BTreeMap<NodeId, String>, markers: &BTreeSet<Marker>) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for (id, origin) in &self.origins {
            let is_join = |marker: &&Marker| {
                marker.kind == "node-joined" && marker.node.as_ref() == Some(&origin.name)
            };
            let (from_ms, to_ms) = if members.contains_key(id) {
                let joined = markers.iter().rfind(is_join);
                (joined.map_or(0, |marker| marker.at_ms.saturating_add(JOIN_MS)), u64::MAX)
            } else {
                let first = origin.covered_ms.iter().position(|ms| *ms > 0).unwrap_or(0);
                let last = origin.covered_ms.iter().rposition(|ms| *ms > 0).unwrap_or(0);
                (self.range.bounds(first).1, self.range.bounds(last).0)
            };
            gaps.extend(self.gaps_of(origin, from_ms, to_ms));
        }
        gaps.sort_by(|a, b| (a.from_ms, &a.node).cmp(&(b.from_ms, &b.node)));
        gaps
    }

    fn gaps_of(&self, origin: &Origin, expected_from_ms: u64, expected_to_ms: u64) -> Vec<Gap> {
        let mut gaps: Vec<Gap> = Vec::new();
        for (point, covered_ms) in origin.covered_ms.iter().enumerate() {
            let (from_ms, to_ms) = self.range.bounds(point);
            let (from_ms, to_ms) = (from_ms.max(expected_from_ms), to_ms.min(expected_to_ms));
            let missing_ms = to_ms.saturating_sub(from_ms).saturating_sub(*covered_ms);
            match gaps.last_mut() {
                _ if missing_ms == 0 => {}
                Some(gap) if gap.to_ms == from_ms => {
                    gap.to_ms = to_ms;
                    gap.missing_ms += missing_ms;
                }
                _ => gaps.push(Gap { node: origin.name.clone(), from_ms, to_ms, missing_ms }),
            }
        }
        gaps
    }
}
