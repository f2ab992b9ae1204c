//! Searches the logs of all nodes, and merges the results by time.
//!
//! Each node filters its own logs. Whatever keeps a node from contributing all of its matches
//! becomes a [`LogGap`] in the result.

mod local;
mod merge;
mod peer;
mod retained;

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use rung_api::{GapReason, LogGap, LogMatch, LogRecord, LogSearch, RouteOrder, TrafficTop};
use rung_logs::Filter;
use rung_proto::{Code, Failure, NodeId, Role};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::node::Node;
use crate::node::kept_logs::keepers;

pub(crate) use self::peer::serve;

/// For reading the files of one node, and for the past lines of all nodes.
const SCAN_TIMEOUT: Duration = Duration::from_secs(6);
const MERGE_TIMEOUT: Duration = Duration::from_secs(9);
const MAX_LINES: u32 = 10_000;
/// The memory for the past lines of one search.
const MAX_BYTES: usize = 16 << 20;
const CHANNEL: usize = 256;

/// A search with its compiled conditions.
#[derive(Clone)]
struct Search {
    wanted: Arc<LogSearch>,
    filter: Arc<Filter>,
}

impl Search {
    async fn compile(node: &Node, mut wanted: LogSearch) -> Result<Self, Failure> {
        wanted.lines = wanted.lines.min(MAX_LINES);
        let mask = match wanted.app.as_deref().filter(|_| wanted.grep_masked) {
            Some(app) => Some(node.host.secret_mask(app).await?),
            None => None,
        };
        let compiled = tokio::task::spawn_blocking(move || {
            let filter = Filter::new(&wanted).map_err(|error| {
                let failure = Failure::new(Code::Usage, error.to_string());
                match error.source() {
                    Some(why) => failure.because(why).next("escape special characters with \\"),
                    None => failure,
                }
            })?;
            Ok(Self { wanted: Arc::new(wanted), filter: Arc::new(filter.with_mask(mask)) })
        });
        compiled.await.unwrap_or_else(|error| {
            Err(Failure::new(Code::Internal, "the search did not start").because(error))
        })
    }

    fn has_conditions(&self) -> bool {
        let LogSearch { since_ms, until_ms, grep, .. } = &*self.wanted;
        since_ms.is_some() || until_ms.is_some() || grep.is_some()
    }

    /// Filters lines outside the core threads, because a pattern can be slow.
    async fn select(&self, mut lines: Vec<LogMatch>) -> Result<Vec<LogMatch>, Stopped> {
        let filter = Arc::clone(&self.filter);
        let selecting = tokio::task::spawn_blocking(move || {
            lines.retain(|line| filter.accepts(line));
            lines
        });
        selecting.await.map_err(|_| Stopped)
    }
}

/// What the source of one node's lines sends.
enum Item {
    Record(LogRecord),
    /// Separates past lines from live ones. A source that ends without it has failed.
    PastEnds,
}

/// The client is gone, or the runtime is stopping.
struct Stopped;

/// The sending end of a source.
struct Sink {
    node: String,
    items: mpsc::Sender<Item>,
}

impl Sink {
    async fn send(&self, item: Item) -> Result<(), Stopped> {
        self.items.send(item).await.map_err(|_| Stopped)
    }

    async fn lines(&self, lines: Vec<LogMatch>) -> Result<(), Stopped> {
        for line in lines {
            self.send(Item::Record(LogRecord::Line(line))).await?;
        }
        Ok(())
    }

    /// Reports a gap. The message begins with the node's name, followed by `what`.
    async fn gap(
        &self,
        reason: GapReason,
        before_ms: Option<u64>,
        what: &str,
    ) -> Result<(), Stopped> {
        let (node, message) = (Some(self.node.clone()), format!("{} {what}", self.node));
        self.send(Item::Record(LogRecord::Gap(LogGap { reason, node, before_ms, message }))).await
    }
}

/// Where the lines of a node come from.
#[derive(Clone, Copy)]
enum Origin {
    Local,
    Peer,
    /// The node is down. Another one may have retained its last lines.
    Retained(Option<NodeId>),
}

/// Starts a search. It ends when the receiver is dropped.
pub(crate) async fn start(
    node: &Node,
    wanted: LogSearch,
) -> Result<mpsc::Receiver<LogRecord>, Failure> {
    if wanted.requests && wanted.role.is_some_and(|role| !matches!(role, Role::Lb | Role::Cdn)) {
        return Err(Failure::new(Code::Usage, "this role has no access log")
            .next("specify an app, or lb or cdn for the requests to all apps"));
    }
    let search = Search::compile(node, wanted).await?;
    let (mut tasks, mut sources) = (JoinSet::new(), Vec::new());
    for (id, name, origin) in origins(node, &search.wanted) {
        let (items, source) = mpsc::channel(CHANNEL);
        sources.push((name.clone(), source));
        tasks.spawn(read(node.clone(), id, origin, search.clone(), Sink { node: name, items }));
    }
    let (out, records) = mpsc::channel(CHANNEL);
    node.host.tasks.spawn(async move {
        let deadline = Instant::now() + MERGE_TIMEOUT;
        tokio::select! {
            _ = merge::merge(sources, &search.wanted, deadline, &out) => {}
            () = out.closed() => {}
        }
        drop(tasks);
    });
    Ok(records)
}

/// Returns the past lines of a search, and the messages about nodes whose lines may be missing.
pub(crate) async fn collect(
    node: &Node,
    wanted: LogSearch,
) -> Result<(Vec<LogMatch>, Vec<LogGap>), Failure> {
    let (mut records, mut lines, mut gaps) = (start(node, wanted).await?, Vec::new(), Vec::new());
    while let Some(record) = records.recv().await {
        match record {
            LogRecord::Line(line) => lines.push(line),
            LogRecord::Gap(gap) if gap.reason != GapReason::Limit => gaps.push(gap),
            _ => {}
        }
    }
    Ok((lines, gaps))
}

/// Whether the gap is that of a live node, which may fill it in another search.
pub(crate) fn is_transient(node: &Node, wanted: &LogSearch, gap: &LogGap) -> bool {
    matches!(gap.reason, GapReason::Unreachable | GapReason::Incomplete)
        && origins(node, wanted).iter().any(|(_, name, origin)| {
            gap.node.as_ref() == Some(name) && matches!(origin, Origin::Local | Origin::Peer)
        })
}

/// Summarizes the newest requests of one app, or of all.
pub(crate) async fn top(
    node: &Node,
    app: Option<String>,
    since_ms: u64,
    order: RouteOrder,
) -> Result<TrafficTop, Failure> {
    let wanted = LogSearch {
        app,
        requests: true,
        lines: MAX_LINES,
        since_ms: Some(since_ms),
        ..LogSearch::default()
    };
    let (lines, gaps) = collect(node, wanted).await?;
    let warnings = gaps.into_iter().map(|gap| gap.message).collect();
    let summary = tokio::task::spawn_blocking(move || rung_logs::summarize(&lines, order)).await;
    let failed =
        |error| Failure::new(Code::Internal, "cannot summarize the requests").because(error);
    Ok(TrafficTop { warnings, ..summary.map_err(failed)? })
}

fn origins(node: &Node, wanted: &LogSearch) -> Vec<(NodeId, String, Origin)> {
    let host = &node.host;
    let state = host.control.state();
    let mut alive: BTreeSet<NodeId> = host.membership.view().active().map(|it| it.node).collect();
    alive.insert(host.id);
    let origin = |id: NodeId| match id {
        _ if id == host.id => Origin::Local,
        _ if !alive.contains(&id) => Origin::Retained(keepers(id, &alive).next()),
        _ => Origin::Peer,
    };
    let all: BTreeSet<NodeId> = state.nodes.keys().chain(&alive).copied().collect();
    let all = all.into_iter().map(|id| (id, state.node_name(id), origin(id)));
    all.filter(|(_, name, _)| wanted.node.as_ref().is_none_or(|only| only == name)).collect()
}

async fn read(
    node: Node,
    id: NodeId,
    origin: Origin,
    search: Search,
    sink: Sink,
) -> Result<(), Stopped> {
    match origin {
        Origin::Local => local::read(&node, &search, &sink).await,
        Origin::Peer => peer::read(&node.host, id, &search.wanted, &sink).await,
        Origin::Retained(from) => retained::read_retained(&node, id, from, &search, &sink).await,
    }
}
