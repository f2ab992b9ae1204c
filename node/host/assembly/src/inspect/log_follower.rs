//! Fills [`KeptLogs`] from the log streams of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rung_api::LogLine;
use rung_host::Host;
use rung_host::cluster::protocol::LogRequest;
use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::inspect::logs::{LINES, Piece, remote};
use crate::node::Node;
use crate::node::kept_logs::{KeptLogs, keepers};

/// How soon somebody is followed again whose stream has ended.
const AGAIN: Duration = Duration::from_secs(2);
/// For how long a stream may repeat what is known.
const REPEATS: Duration = Duration::from_secs(5);

/// The actor that follows the nodes whose lines this node retains.
pub(crate) fn spec(node: &Node) -> ChildSpec {
    let (host, logs) = (Arc::clone(&node.host), Arc::clone(&node.kept_logs));
    ChildSpec::actor("kept-logs", move |cx| {
        cx.watch(host.membership.watch(), || Reconcile);
        cx.every(AGAIN, || Reconcile);
        LogFollower { host: Arc::clone(&host), logs: Arc::clone(&logs), followed: BTreeMap::new() }
    })
}

struct Reconcile;

struct LogFollower {
    host: Arc<Host>,
    logs: Arc<KeptLogs>,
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
            let start = || cx.spawn(follow(Arc::clone(host), Arc::clone(&self.logs), node));
            self.followed.entry(node).or_insert_with(start);
        }
        let state = host.control.state();
        self.logs.lock().retain(|node, _| state.index == 0 || state.nodes.contains_key(node));
        Ok(())
    }
}

async fn follow(host: Arc<Host>, logs: Arc<KeptLogs>, node: NodeId) {
    let (sender, mut lines) = mpsc::channel(LINES);
    let request = LogRequest { everything: true, follow: true, ..LogRequest::default() };
    let reading = remote(host, node, request, sender);
    let (known, begun) = (logs.newest(node), Instant::now());
    let keeping = async {
        while let Some(piece) = lines.recv().await {
            // It begins with lines of the past, which an earlier stream may have brought.
            let is_known = |line: &LogLine| line.at_ms <= known && begun.elapsed() < REPEATS;
            if let Piece::Line(line) = piece
                && !is_known(&line)
            {
                logs.add(node, line);
            }
        }
    };
    tokio::join!(reading, keeping);
}
