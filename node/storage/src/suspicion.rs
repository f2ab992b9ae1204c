//! Notices soon that the process of a primary has ended, or that of the control group's leader.
//!
//! A primary that says nothing for a moment may be slow, paused, cut off or dead, and
//! only time tells. But when its process has ended, the kernel of its machine says so:
//! it refuses what is sent to the ports that nobody has any more. So a voter that has
//! not heard of the primary for two heartbeats sends its mesh port one byte, and tries
//! to connect to its admin port: of refusals of datagrams a kernel sends no more than a
//! few a second to another machine, and the mesh gets those. A refusal is a hint, never
//! proof: the voter grants votes at once and asks for them, instead of waiting for its
//! timeout. Everybody else is waited for as ever.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rung_consensus::Group;
use rung_host::Host;
use rung_proto::{GroupId, NodeId};
use rung_runtime::TaskResult;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};

use crate::copies::Storage;
use crate::reconcile::shard_of;

/// How often silence is looked for.
const LOOK: Duration = Duration::from_millis(25);

/// A group whose leader says nothing.
struct Silent {
    group: Group,
    leader: NodeId,
    /// How many voters should stand for election before this node.
    rank: u32,
}

/// Runs for as long as the node does.
pub async fn run(storage: Storage) -> TaskResult {
    let timing = storage.timing;
    // Since when it is known of which groups.
    let mut suspected: BTreeMap<GroupId, (NodeId, Instant)> = BTreeMap::new();
    loop {
        sleep(LOOK).await;
        let silent = silent_groups(&storage);
        let leaders: BTreeSet<NodeId> = silent.iter().map(|group| group.leader).collect();
        let asked =
            leaders.into_iter().map(|it| is_gone(&storage.host, it).map(move |is| (it, is)));
        let gone: BTreeMap<NodeId, bool> = join_all(asked).await.into_iter().collect();
        let is_gone = |leader: &NodeId| gone.get(leader) == Some(&true);
        suspected.retain(|_, (leader, _)| is_gone(leader));
        for Silent { group, leader, rank } in silent {
            // Whoever was heard of in the meantime lives.
            if silent_leader(&group).is_none() || !is_gone(&leader) {
                continue;
            }
            let now = Instant::now();
            let (_, since) = *suspected.entry(group.id()).or_insert_with(|| {
                tracing::warn!(group = %group.id(), %leader, "the process of the leader is gone");
                // What it has not answered it will not answer.
                storage.host.mesh.disconnect(leader);
                (leader, now)
            });
            let stands = now.duration_since(since) >= timing.apart() * rank;
            group.suspect_leader(leader, stands).await;
        }
    }
}

/// The leader of a group, if it has said nothing for two heartbeats.
fn silent_leader(group: &Group) -> Option<NodeId> {
    let (leader, silence) = group.silent_leader()?;
    (silence >= group.config().heartbeat * 2).then_some(leader)
}

/// The groups of this node that have not heard of their leader.
fn silent_groups(storage: &Storage) -> Vec<Silent> {
    let copies = storage.copies().into_iter().map(|copy| (copy.record.group, Some(copy.record)));
    let others = storage.told_also().into_iter().map(|copy| (copy.group, None));
    // Clients of a cache wait until it has given the slots of a dead node to others.
    let control = storage.host.control.group().map(|group| (group.id(), None));
    let silent = copies.chain(others).chain(control).filter_map(|(group, record)| {
        let group = storage.host.consensus.group(group)?;
        let leader = silent_leader(&group)?;
        let state = storage.host.control.watch_state().borrow().clone();
        let witness = record.and_then(|record| shard_of(&record, &state)?.witness);
        let voters = group.status().borrow().voters.clone();
        let rank = rank(&voters, leader, witness, storage.host.id);
        Some(Silent { group, leader, rank })
    });
    silent.collect()
}

/// How many stand for election before a voter: the copies in the order of their
/// numbers, then a witness, which could serve nobody.
fn rank(voters: &BTreeSet<NodeId>, leader: NodeId, witness: Option<NodeId>, me: NodeId) -> u32 {
    let place = |node: NodeId| (witness == Some(node), node);
    let before = voters.iter().filter(|other| **other != leader && place(**other) < place(me));
    u32::try_from(before.count()).unwrap_or(u32::MAX)
}

/// Whether a node's machine says that nobody has one of its ports.
pub async fn is_gone(host: &Host, node: NodeId) -> bool {
    let admin = host.control.state().nodes.get(&node).map(|record| record.admin);
    let mesh = host.mesh.address_of(node);
    // A kernel that has not refused by then has nothing to refuse, or cannot be reached.
    is_refused(mesh, admin, host.settings.timing().answer()).await
}

/// Whether one of a node's ports is refused.
async fn is_refused(
    mesh: Option<SocketAddr>,
    admin: Option<SocketAddr>,
    patience: Duration,
) -> bool {
    let mesh = mesh.map(|mesh| says_refused(probe(mesh), patience).boxed());
    let admin = admin.map(|admin| says_refused(TcpStream::connect(admin), patience).boxed());
    let asked: FuturesUnordered<BoxFuture<'static, bool>> = mesh.into_iter().chain(admin).collect();
    let mut refused = asked.filter(|refused| std::future::ready(*refused));
    refused.next().await.is_some()
}

async fn says_refused<T>(asked: impl Future<Output = io::Result<T>>, patience: Duration) -> bool {
    matches!(
        timeout(patience, asked).await,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused
    )
}

/// Sends a byte that means nothing, and waits for an answer that only the kernel
/// could give.
async fn probe(address: SocketAddr) -> io::Result<()> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    socket.send(&[0]).await?;
    socket.recv(&mut [0]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_millis(150);

    #[tokio::test]
    async fn a_port_that_nobody_has_is_refused_and_one_that_says_nothing_is_not() {
        let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mesh = silent.local_addr().ok();
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let admin = listener.local_addr().ok();
        assert!(!is_refused(mesh, admin, PATIENCE).await);
        assert!(!is_refused(None, None, PATIENCE).await);
        // A kernel that refuses datagrams no more refuses connections still.
        drop(listener);
        assert!(is_refused(mesh, admin, PATIENCE).await);
        drop(silent);
        assert!(is_refused(mesh, None, PATIENCE).await);
    }

    #[test]
    fn copies_stand_for_election_in_their_order_and_a_witness_last() {
        let voters: BTreeSet<NodeId> = (1..=4).map(NodeId).collect();
        let rank = |me| rank(&voters, NodeId(3), Some(NodeId(1)), NodeId(me));
        assert_eq!((rank(2), rank(4), rank(1)), (0, 1, 2));
    }
}
