//! `ctl top`: the figures of each machine, and the supervision tree of each node.

use std::time::Duration;

use bytes::Bytes;
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_proto::{ActorStatus, NodeId, encoding};
use rung_transport::Lane;

const DEADLINE: Duration = Duration::from_secs(1);

/// A node's supervision tree. `None` if the node is down, slow, or predates this service.
pub(crate) async fn tree_of(host: &Host, node: NodeId) -> Option<Vec<ActorStatus>> {
    if node == host.id {
        return Some(host.actors.status());
    }
    host.membership.view().state(node).filter(|state| state.is_active())?;
    let call = host.mesh.call(node, Lane::Calls, service::ACTOR_TREE, Bytes::new(), DEADLINE);
    encoding::decode(&call.await.ok()?).ok()
}
