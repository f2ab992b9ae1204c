//! The other nodes, as the cache server sees them.

use std::sync::Arc;

use rung_cache_server::{Peer, Peers};
use rung_host::Host;
use rung_proto::NodeId;

use crate::members;

pub struct ClusterPeers(pub Arc<Host>);

impl Peers for ClusterPeers {
    fn all(&self) -> Vec<Peer> {
        let (host, state) = (&self.0, self.0.control.state());
        let shares_keys = members::shares_keys_with(host.dc(), &state);
        let others = state.nodes.values().filter(|node| node.id != host.id);
        let peers = others.map(|node| Peer {
            node: node.id,
            remote_dc: (node.dc != host.dc()).then(|| node.dc.clone()),
            shares_keys: shares_keys(&node.dc),
        });
        peers.collect()
    }

    fn is_down(&self, node: NodeId) -> bool {
        match self.0.membership.view().state(node) {
            Some(state) => !state.is_active(),
            // A node that has just started has not heard from the others yet.
            None => self.0.view().is_gone(node, 0),
        }
    }
}
