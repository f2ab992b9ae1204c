//! Checks that precede the mesh, because peers would take any later start for the real node.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rand::seq::IteratorRandom;
use rung_control_plane::State;
use rung_proto::{Code, Failure, Incarnation};
use rung_transport::{NodeIdentity, identify_seed};
use rung_wal::Wal;

use super::history::History;
use super::{CALL_TIMEOUT, Notice, notify};
use crate::cluster::protocol::Contact;
use crate::machine::addresses::Addresses;
use crate::machine::data_dir::DataDir;
use crate::machine::settings::Settings;

/// Keeps a clone from taking over while the original restarts.
const CLONE_MARKER: &str = "clone";
const MAX_PEERS: usize = 5;
/// A node must also start while its peers are down.
const PEER_TIMEOUT: Duration = Duration::from_millis(300);

/// Refuses a clone. Returns the node's last incarnation as a peer knows it, if one responds: a
/// reverted directory has forgotten later starts.
pub async fn check(
    identity: &NodeIdentity,
    settings: &Settings,
    data: &DataDir,
    wal: &Wal,
    state: &State,
) -> Result<Option<Incarnation>, Failure> {
    let (me, ca) = (identity.peer().node, identity.ca_hash());
    let peers = state.nodes.values().filter(|it| it.id != me);
    let ask = |peer| notify::<Contact>(peer, ca, Notice::Starting(me));
    let peers = peers.map(|it| it.mesh).sample(&mut rand::rng(), MAX_PEERS);
    let mut replies =
        FuturesUnordered::from_iter(peers.into_iter().map(ask)).filter_map(std::future::ready);
    let timeout = PEER_TIMEOUT + settings.timing().round_trip() * 2;
    let known = tokio::time::timeout(timeout, replies.next()).await.ok().flatten();

    let own = Addresses::of(settings).mesh;
    let last = known.as_ref().map(|it| it.mesh).or(state.nodes.get(&me).map(|it| it.mesh));
    // A clone that listens on all interfaces may still advertise the original's address.
    let is_local = std::net::UdpSocket::bind((own.ip(), 0)).is_ok();
    if let Some(last) = last.filter(|last| *last != own || !is_local)
        && identify_seed(last, ca, CALL_TIMEOUT).await.is_ok_and(|node| node == me)
    {
        data.write_private(CLONE_MARKER, last.to_string().as_bytes())?;
        notify::<()>(last, ca, Notice::Clone(History::load(wal).runs, own)).await;
    }
    let marker = data.join(CLONE_MARKER);
    let Ok(original) = std::fs::read_to_string(&marker) else {
        return Ok(known.map(|it| it.incarnation));
    };
    let name = &settings.name;
    Err(Failure::new(Code::IdentityRefused, format!("this data directory is a clone of {name}"))
        .because(format!("the original has responded at {original}"))
        .next(format!(
            "join as a new node with an empty data directory; to replace the original, stop it and \
             delete {}",
            marker.display()
        )))
}
