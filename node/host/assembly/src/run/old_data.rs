//! The first start on a data directory whose format is below [`OLDEST_LIVE`].
//!
//! Such a cluster cannot be upgraded node by node. Marking the directory with [`FORMAT`] locks
//! older binaries out of it, and makes the mesh refuse them. The checks before that only save the
//! operator from a node that can neither rejoin its cluster nor go back.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use rung_host::cluster::protocol::JoinRequest;
use rung_host::machine::data_dir::DataDir;
use rung_proto::format::{FORMAT, HOLD_FILE, OLDEST_LIVE};
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_transport::{JoinError, join_request};

use crate::run::assemble::known_state;
use crate::run::bootstrap::{load_identity, stored_contacts};

/// The delay of the start if a peer is down.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Each request needs a socket.
const MAX_PEERS: usize = 128;

/// Marks an old directory as one of this release. Call it before anything else is written.
///
/// # Errors
/// When the operator holds the format, a peer runs an older release, or the disk fails.
pub(super) async fn adopt(data: &DataDir) -> Result<(), Failure> {
    let format = data.format();
    if format >= OLDEST_LIVE {
        return Ok(());
    }
    let Some(file) = data.node_file()?.filter(|file| file.joined) else {
        // An interrupted first start has left no data.
        return data.mark_format(OLDEST_LIVE);
    };
    let hold = data.join(HOLD_FILE);
    if hold.exists() {
        return Err(Failure::new(Code::Precondition, format!("format {format} cannot be held"))
            .because(format!(
                "{} exists, and this version converts formats below {OLDEST_LIVE} at its first \
                 start; nothing was changed",
                hold.display()
            ))
            .next(
                "start the previous binary; or stop every node, copy the data directories as a \
                 way back, and delete that file",
            ));
    }
    let older = older_peers(data, file.node).await?;
    if !older.is_empty() {
        let what = format!("an older version of Rung still runs on {}", older.join(", "));
        return Err(Failure::new(Code::Precondition, what)
            .because(format!(
                "this node's data has format {format}, and only a cluster at format {OLDEST_LIVE} \
                 can be upgraded node by node; nothing was changed"
            ))
            .next(
                "stop every node before you start this version; or start the previous binary, \
                 and finish the upgrade to 0.8 first",
            ));
    }
    data.mark_format(FORMAT)?;
    tracing::info!(from = format, to = FORMAT, "converting the data of an older version");
    Ok(())
}

/// The names of the peers that respond as an older release does.
async fn older_peers(data: &DataDir, me: NodeId) -> Result<Vec<String>, Failure> {
    let (state, ca_hash) = (known_state(data), load_identity(data)?.ca_hash());
    let mut peers: BTreeMap<NodeId, SocketAddr> =
        state.nodes.values().map(|it| (it.id, it.mesh)).collect();
    peers.extend(stored_contacts(data).iter().map(|it| (it.node, it.mesh)));
    peers.retain(|node, _| *node != me && !state.removed.contains_key(node));
    let checks = peers.into_iter().take(MAX_PEERS).map(|(node, address)| async move {
        let request = encoding::encode(&JoinRequest::CheckVersion).into();
        let response = join_request(address, ca_hash, request, PEER_TIMEOUT).await;
        matches!(response, Err(JoinError::Refused(it)) if it.code == Code::Usage).then_some(node)
    });
    let older = join_all(checks).await.into_iter().flatten();
    let mut names = Vec::from_iter(older.map(|node| state.node_name(node)));
    names.sort();
    Ok(names)
}
