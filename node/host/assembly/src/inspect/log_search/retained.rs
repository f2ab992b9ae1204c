//! The last lines of a node that is down, which another node has retained and this one filters.

use std::sync::Arc;

use rung_api::GapReason;
use rung_host::cluster::protocol::LogRequest;
use rung_proto::NodeId;
use tokio::sync::mpsc;

use super::{CHANNEL, Item, MAX_LINES, Search, Sink, Stopped};
use crate::inspect::logs::{self, Piece};
use crate::node::Node;

pub(super) async fn read_retained(
    node: &Node,
    down: NodeId,
    keeper: Option<NodeId>,
    search: &Search,
    sink: &Sink,
) -> Result<(), Stopped> {
    let Some(keeper) = keeper.filter(|_| !search.wanted.requests) else {
        sink.gap(GapReason::Unreachable, None, "is down, so its log is missing").await?;
        return end_without_live_lines(search, sink).await;
    };
    let what = "is down; only its last lines, which another node has retained, are included";
    sink.gap(GapReason::Unreachable, None, what).await?;
    relay(node, keeper, LogRequest { of: Some(down), ..request(search) }, search, sink).await
}

async fn end_without_live_lines(search: &Search, sink: &Sink) -> Result<(), Stopped> {
    sink.send(Item::PastEnds).await?;
    if search.wanted.follow {
        // The gap has been reported. Ending would report the node as lost.
        sink.items.closed().await;
    }
    Ok(())
}

fn request(search: &Search) -> LogRequest {
    let wanted = &search.wanted;
    let lines = if search.has_conditions() { MAX_LINES } else { wanted.lines };
    LogRequest { app: wanted.app.clone(), role: wanted.role, lines, ..LogRequest::default() }
}

async fn relay(
    node: &Node,
    from: NodeId,
    request: LogRequest,
    search: &Search,
    sink: &Sink,
) -> Result<(), Stopped> {
    let (sender, mut pieces) = mpsc::channel(CHANNEL);
    let _reader = match from == node.host.id {
        true => rung_runtime::spawn(logs::local(node.clone(), request, sender)),
        false => rung_runtime::spawn(logs::remote(Arc::clone(&node.host), from, request, sender)),
    };
    let (mut batch, mut lines) = (Vec::new(), Vec::new());
    while pieces.recv_many(&mut batch, CHANNEL).await > 0 {
        for piece in std::mem::take(&mut batch) {
            match piece {
                Piece::Line(line) => lines.push(line.into()),
                Piece::PastEnds => {
                    sink.lines(search.select(std::mem::take(&mut lines)).await?).await?;
                    sink.send(Item::PastEnds).await?;
                }
            }
        }
        sink.lines(search.select(std::mem::take(&mut lines)).await?).await?;
    }
    Ok(())
}
