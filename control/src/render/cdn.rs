//! Edges and what they keep.

use rung_api::{CdnAsset, CdnNode};

use super::table::Table;
use super::text::bytes;
use super::time;

/// A row for each node.
pub fn nodes(nodes: &[CdnNode]) -> Table {
    let headings = ["NODE", "HITS", "STALE", "MISSES", "PASSED", "SAVED", "FETCHED", "STORED"];
    let mut table = Table::new(&headings);
    for node in nodes {
        table.row(vec![
            node.node.as_str().into(),
            node.hits.to_string().into(),
            node.stale.to_string().into(),
            node.misses.to_string().into(),
            node.passed.to_string().into(),
            bytes(node.saved).into(),
            bytes(node.fetched).into(),
            bytes(node.bytes).into(),
        ]);
    }
    table
}

/// A row for each stored response.
pub fn assets(assets: &[CdnAsset], now_ms: u64) -> Table {
    let mut table =
        Table::new(&["APP", "URL", "SIZE", "NODES", "HITS", "SAVED", "FETCHED", "WANTED"]);
    for asset in assets {
        table.row(vec![
            asset.app.as_str().into(),
            asset.url.as_str().into(),
            bytes(asset.bytes).into(),
            asset.nodes.to_string().into(),
            asset.hits.to_string().into(),
            bytes(asset.saved).into(),
            bytes(asset.fetched).into(),
            time::ago(asset.used_ms, now_ms).into(),
        ]);
    }
    table
}
