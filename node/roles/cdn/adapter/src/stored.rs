//! What is stored, gathered from every node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_api::{CdnAsset, CdnNode, CdnOrder, CdnStored, CdnWanted};
use rung_cdn::Asset;
use rung_host::cluster::protocol::service;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_runtime::service as handler;
use rung_transport::{CallRefusal, IncomingCall};

use crate::CdnRole;

/// Assets that one node tells of at most.
const MOST: u32 = 1000;
const ASK: Duration = Duration::from_secs(2);

/// Answers other nodes.
///
/// # Errors
/// When somebody does already.
pub fn serve(role: &Arc<CdnRole>) -> Result<(), Failure> {
    let here = Arc::clone(role);
    let answer = move |call: IncomingCall| {
        let here = Arc::clone(&here);
        async move {
            let wanted = encoding::decode(&call.body).map_err(|error| {
                let what = "cannot decode a query for cached responses";
                CallRefusal::from(Failure::new(Code::Usage, what).because(error))
            })?;
            Ok(Bytes::from(encoding::encode(&stored(&here, wanted).await)))
        }
    };
    role.host.serve_calls(service::CDN_STORED, "cdn-stored", handler(answer))
}

/// What is stored here.
async fn stored(role: &CdnRole, wanted: CdnWanted) -> CdnStored {
    let (cache, node) = (Arc::clone(&role.cache), role.host.name().to_owned());
    let counts = cache.counts();
    let node = CdnNode {
        node,
        declined: cache.declined(),
        hits: counts.hits,
        stale: counts.stale,
        misses: counts.misses,
        passed: counts.passed,
        saved: counts.saved_bytes,
        fetched: counts.fetched_bytes,
        stored: counts.stored,
        bytes: counts.stored_bytes,
    };
    let most = wanted.most.min(MOST) as usize;
    // There may be very many.
    let listed = tokio::task::spawn_blocking(move || match wanted.order {
        _ if most == 0 => Vec::new(),
        CdnOrder::Top => cache.assets(most, |asset| Reverse(asset.saved)),
        CdnOrder::Cold => cache.assets(most, |asset| asset.used_ms),
    });
    // Fails only when the runtime ends.
    let assets = listed.await.unwrap_or_default().into_iter().map(told).collect();
    CdnStored { nodes: vec![node], assets }
}

fn told(asset: Asset) -> CdnAsset {
    let Asset { app, url, bytes, hits, saved, fetched, used_ms } = asset;
    CdnAsset { app, url, bytes, nodes: 1, hits, saved, fetched, used_ms }
}

/// What is stored on all nodes that answer. One that is silent is left out.
pub async fn everywhere(role: &CdnRole, wanted: CdnWanted) -> CdnStored {
    let here = stored(role, wanted).await;
    let members = role.host.membership.view();
    let others = members.active().map(|member| member.node).filter(|other| *other != role.host.id);
    let answers = join_all(others.map(|other| ask(role, other, wanted))).await;
    together([here].into_iter().chain(answers.into_iter().flatten()), wanted)
}

async fn ask(role: &CdnRole, other: NodeId, wanted: CdnWanted) -> Option<CdnStored> {
    let log =
        |error: &_| tracing::debug!(%other, %error, "a node did not report its cached responses");
    role.host.ask(other, service::CDN_STORED, &wanted, ASK).await.inspect_err(log).ok()
}

/// One row for what several nodes have.
fn together(nodes: impl Iterator<Item = CdnStored>, wanted: CdnWanted) -> CdnStored {
    let mut all = CdnStored::default();
    let mut assets: BTreeMap<(String, String), CdnAsset> = BTreeMap::new();
    for told in nodes {
        all.nodes.extend(told.nodes);
        // A node may have several answers of one URL.
        let mut here = BTreeSet::new();
        for asset in told.assets {
            let key = (asset.app.clone(), asset.url.clone());
            let is_first = here.insert(key.clone());
            match assets.get_mut(&key) {
                None => drop(assets.insert(key, asset)),
                Some(sum) => {
                    sum.bytes = sum.bytes.max(asset.bytes);
                    sum.nodes += u32::from(is_first);
                    sum.hits += asset.hits;
                    sum.saved += asset.saved;
                    sum.fetched += asset.fetched;
                    sum.used_ms = sum.used_ms.max(asset.used_ms);
                }
            }
        }
    }
    all.nodes.sort_by(|a, b| a.node.cmp(&b.node));
    all.assets = assets.into_values().collect();
    match wanted.order {
        CdnOrder::Top => all.assets.sort_by_key(|asset| Reverse(asset.saved)),
        CdnOrder::Cold => all.assets.sort_by_key(|asset| asset.used_ms),
    }
    all.assets.truncate(wanted.most as usize);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_asset_that_several_nodes_have_is_one_row() {
        let asset = |url: &str, saved, used_ms| CdnAsset {
            app: "photos".into(),
            url: url.into(),
            bytes: 10,
            nodes: 1,
            hits: 1,
            saved,
            fetched: 10,
            used_ms,
        };
        let node = |name: &str, assets| CdnStored {
            nodes: vec![CdnNode { node: name.into(), ..CdnNode::default() }],
            assets,
        };
        let told = || {
            let two = vec![asset("a/2", 10, 1), asset("a/2", 5, 1)];
            let first = node("n2", [vec![asset("a/1", 10, 5)], two].concat());
            [first, node("n1", vec![asset("a/1", 20, 9)])].into_iter()
        };
        let list = |order, most| {
            let all = together(told(), CdnWanted { order, most });
            let rows = all.assets.iter().map(|row| (row.url.clone(), row.nodes, row.saved));
            (all.nodes[0].node.clone(), rows.collect::<Vec<_>>())
        };
        let (one, two) = (("a/1".to_owned(), 2, 30), ("a/2".to_owned(), 1, 15));
        assert_eq!(list(CdnOrder::Top, 9), ("n1".into(), vec![one, two.clone()]));
        assert_eq!(list(CdnOrder::Cold, 1), ("n1".into(), vec![two]));
    }
}
