//! Stops a node that was removed from the cluster while it was down or partitioned.
//!
//! Members refuse it in the mesh handshake, which needs no quorum. Removed nodes still accept each
//! other, and could form a majority of a store, so a node keeps probing the peers that it misses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rand::seq::SliceRandom;
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_host::machine::data_dir::DataDir;
use rung_proto::{Code, Failure, NodeId};
use rung_runtime::TaskResult;
use rung_transport::{CallError, Lane};

use crate::run::bootstrap::stored_contacts;

/// Exists in the data directory of a node that has learned of its removal.
const MARKER_FILE: &str = "removed";
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const PROBES_AT_START: usize = 16;
const PROBES_PER_INTERVAL: usize = 3;

pub(crate) fn refuse_start(data: &DataDir) -> Result<(), Failure> {
    let marker = data.join(MARKER_FILE);
    if !marker.exists() {
        return Ok(());
    }
    Err(Failure::new(Code::IdentityRefused, "this node was removed from the cluster")
        .because(format!("{} records the removal; the node's data is retained", marker.display()))
        .next("join as a new node with an empty data directory and a new token"))
}

/// Exits without draining, because the node must not acknowledge another write.
pub(crate) fn exit(host: &Host) -> ! {
    tracing::error!(code = %Code::IdentityRefused, "this node was removed from the cluster; the process exits");
    if let Err(failure) = host.data.write_private(MARKER_FILE, b"") {
        tracing::warn!(%failure, "the removal could not be recorded in the data directory");
    }
    std::process::exit(1)
}

/// Waits until half of the peers have accepted this node, but only briefly: a member must also
/// start while the others are down.
pub(crate) async fn check_before_serving(host: &Host) {
    let stored = rung_sched::blocking(|| stored_contacts(&host.data));
    let mut peers: BTreeMap<_, _> = stored.iter().map(|it| (it.node, it.mesh)).collect();
    peers.extend(host.control.state().nodes.values().map(|it| (it.id, it.mesh)));
    let probes = probe(host, peers, PROBES_AT_START);
    let half = probes.len().div_ceil(2);
    probes.filter(|is_accepted| std::future::ready(*is_accepted)).take(half).count().await;
    if *host.mesh.removal_seen().borrow() {
        exit(host);
    }
}

pub(crate) async fn run(host: Arc<Host>) -> TaskResult {
    let mut removal = host.mesh.removal_seen();
    while !*removal.borrow_and_update() {
        tokio::select! {
            changed = removal.changed() => changed?,
            () = probe_missing_peers(&host) => {}
        }
    }
    exit(&host)
}

async fn probe_missing_peers(host: &Host) {
    rung_sched::tick(PROBE_INTERVAL).await;
    let mut peers: BTreeMap<_, _> =
        host.control.state().nodes.values().map(|it| (it.id, it.mesh)).collect();
    for member in host.membership.view().active() {
        peers.remove(&member.node);
    }
    probe(host, peers, PROBES_PER_INTERVAL).count().await;
}

/// Connects to up to `count` random peers. Each result is whether the peer accepted this node.
fn probe(
    host: &Host,
    mut peers: BTreeMap<NodeId, SocketAddr>,
    count: usize,
) -> FuturesUnordered<impl Future<Output = bool>> {
    peers.remove(&host.id);
    let mut peers = Vec::from_iter(peers);
    peers.shuffle(&mut rand::rng());
    let connect = |(peer, address)| async move {
        if host.mesh.address_of(peer).is_none() {
            host.mesh.set_peer(peer, address);
        }
        let call = host.mesh.call(peer, Lane::Control, service::PROBE, Bytes::new(), PROBE_TIMEOUT);
        matches!(call.await, Ok(_) | Err(CallError::Refused(_)))
    };
    peers.into_iter().take(count).map(connect).collect()
}
