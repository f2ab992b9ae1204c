//! The last lines of other nodes, for when these are down.
//!
//! Two nodes follow what each one says, those that come after it in the order of their
//! numbers. So everybody knows whom to ask, and nobody has to agree on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rung_api::LogLine;
use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::host::Host;
use crate::logs::{LINES, Piece, remote, size};
use crate::protocol::LogRequest;

const KEEPERS: usize = 2;
/// Text that is kept of one node, in bytes.
const KEPT: usize = 1 << 20;
/// How soon somebody is followed again whose stream has ended.
const AGAIN: Duration = Duration::from_secs(2);
/// For how long a stream may repeat what is known.
const REPEATS: Duration = Duration::from_secs(5);

/// See the [module](self).
#[derive(Default)]
pub struct KeptLogs(Mutex<BTreeMap<NodeId, Kept>>);

#[derive(Default)]
struct Kept {
    lines: VecDeque<LogLine>,
    bytes: usize,
}

impl KeptLogs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Kept>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, node: NodeId, line: LogLine) {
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
    fn newest(&self, node: NodeId) -> u64 {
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

/// The actor that follows the nodes whose lines this node retains.
pub(crate) fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("kept-logs", move |cx| {
        cx.watch(host.membership.watch(), || Reconcile);
        cx.every(AGAIN, || Reconcile);
        LogFollower { host: Arc::clone(&host), followed: BTreeMap::new() }
    })
}

struct Reconcile;

struct LogFollower {
    host: Arc<Host>,
    followed: BTreeMap<NodeId, AbortHandle>,
}

impl Actor for LogFollower {
    type Message = Reconcile;

    async fn handle(&mut self, _: Reconcile, cx: &Context<Reconcile>) -> TaskResult {
        let host = &self.host;
        let alive: BTreeSet<NodeId> =
            host.membership.view().active().map(|member| member.node).collect();
        let mine = |node: &NodeId| {
            *node != host.id && keepers(*node, &alive).any(|keeper| keeper == host.id)
        };
        self.followed.retain(|node, following| {
            let keep = alive.contains(node) && mine(node) && !following.is_finished();
            if !keep {
                following.abort();
            }
            keep
        });
        for node in alive.iter().copied().filter(mine) {
            self.followed.entry(node).or_insert_with(|| cx.spawn(follow(Arc::clone(host), node)));
        }
        let state = host.control.state();
        host.kept_logs.lock().retain(|node, _| state.index == 0 || state.nodes.contains_key(node));
        Ok(())
    }
}

async fn follow(host: Arc<Host>, node: NodeId) {
    let (sender, mut lines) = mpsc::channel(LINES);
    let request = LogRequest { everything: true, follow: true, ..LogRequest::default() };
    let reading = remote(Arc::clone(&host), node, request, sender);
    let (known, begun) = (host.kept_logs.newest(node), Instant::now());
    let keeping = async {
        while let Some(piece) = lines.recv().await {
            // It begins with lines of the past, which an earlier stream may have brought.
            let is_known = |line: &LogLine| line.at_ms <= known && begun.elapsed() < REPEATS;
            if let Piece::Line(line) = piece
                && !is_known(&line)
            {
                host.kept_logs.add(node, line);
            }
        }
    };
    tokio::join!(reading, keeping);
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
