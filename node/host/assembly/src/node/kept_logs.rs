//! The last lines of other nodes, for when these are down.
//!
//! Two nodes follow what each one says, those that come after it in the order of their
//! numbers. So everybody knows whom to ask, and nobody has to agree on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use parking_lot::{Mutex, MutexGuard};
use rung_api::LogLine;
use rung_proto::NodeId;

const KEEPERS: usize = 2;
/// Text that is kept of one node, in bytes.
const KEPT: usize = 1 << 20;

/// See the [module](self).
#[derive(Default)]
pub struct KeptLogs(Mutex<BTreeMap<NodeId, Kept>>);

#[derive(Default)]
pub(crate) struct Kept {
    lines: VecDeque<LogLine>,
    bytes: usize,
}

impl KeptLogs {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Kept>> {
        self.0.lock()
    }

    pub(crate) fn add(&self, node: NodeId, line: LogLine) {
        let mut all = self.lock();
        let kept = all.entry(node).or_default();
        kept.bytes += size(&line);
        kept.lines.push_back(line);
        while kept.bytes > KEPT
            && let Some(oldest) = kept.lines.pop_front()
        {
            kept.bytes -= size(&oldest);
        }
    }

    /// When the last line of a node was written, by its clock.
    pub(crate) fn newest(&self, node: NodeId) -> u64 {
        let all = self.lock();
        let lines = all.get(&node).into_iter().flat_map(|kept| &kept.lines);
        lines.map(|line| line.at_ms).max().unwrap_or(0)
    }

    /// The last lines of an app or a role on a node, oldest first.
    pub fn of(&self, node: NodeId, source: &str, most: usize) -> Vec<LogLine> {
        let all = self.lock();
        let lines = all.get(&node).into_iter().flat_map(|kept| kept.lines.iter().rev());
        let mut lines: Vec<LogLine> =
            lines.filter(|line| line.source == source).take(most).cloned().collect();
        lines.reverse();
        lines
    }
}

/// Who keeps the lines of a node, first the one to ask.
pub fn keepers(of: NodeId, alive: &BTreeSet<NodeId>) -> impl Iterator<Item = NodeId> {
    let after = alive.range((Bound::Excluded(of), Bound::Unbounded));
    after.chain(alive.range(..of)).copied().take(KEEPERS)
}

/// About what a line takes in memory.
pub(crate) fn size(line: &LogLine) -> usize {
    size_of::<LogLine>() + line.node.len() + line.source.len() + line.line.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_others_keep_the_lines_of_each_node_and_the_second_takes_the_place_of_the_first() {
        let alive: BTreeSet<NodeId> = [1, 3, 5, 7].map(NodeId).into();
        let of = |node, alive: &BTreeSet<NodeId>| {
            keepers(NodeId(node), alive).map(|keeper| keeper.0).collect::<Vec<_>>()
        };
        assert_eq!((of(3, &alive), of(7, &alive)), (vec![5, 7], vec![1, 3]));
        let left: BTreeSet<NodeId> = [1, 7].map(NodeId).into();
        assert_eq!(of(3, &left)[0], 7, "3 and 5 have died");
        assert!(of(1, &[NodeId(1)].into()).is_empty());
    }

    #[test]
    fn the_newest_lines_stay() {
        let kept = KeptLogs::default();
        let line = |at_ms, source: &str| LogLine {
            at_ms,
            node: "n1".to_owned(),
            source: source.to_owned(),
            instance: None,
            line: "x".repeat(10_000),
        };
        for at_ms in 0..400 {
            kept.add(NodeId(1), line(at_ms, if at_ms % 2 == 0 { "app" } else { "db" }));
        }
        let times = |most| -> Vec<u64> {
            kept.of(NodeId(1), "db", most).iter().map(|line| line.at_ms).collect()
        };
        assert_eq!(times(2), [397, 399]);
        assert!((45..60).contains(&times(1000).len()), "{}", times(1000).len());
        assert_eq!(kept.of(NodeId(2), "db", 9), []);
    }
}
