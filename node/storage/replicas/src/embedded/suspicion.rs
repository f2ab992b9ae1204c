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
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout};

use crate::local::replicas::Storage;
use crate::local::replicas::shard_of;

/// How often a silent leader is probed.
const LOOK: Duration = Duration::from_millis(25);
/// How late a shared heartbeat may be. The voters' promises to the leader last a little longer.
const JITTER: Duration = Duration::from_millis(15);
/// How often the ports of suspected members are probed, and of how many at once.
const SUSPECT_PROBE_PERIOD: Duration = Duration::from_millis(200);
const MAX_SUSPECT_PROBES: usize = 16;
const RESAMPLE_PERIOD: Duration = Duration::from_secs(1);
const MAX_RESAMPLE_DELAY: Duration = Duration::from_millis(100);

/// A group whose leader says nothing.
struct Silent {
    group: Group,
    leader: NodeId,
    /// How many voters should stand for election before this node.
    rank: u32,
}

pub fn spec(storage: &Storage) -> ChildSpec {
    let storage = storage.clone();
    ChildSpec::actor("failure-detector", move |cx| {
        cx.every(RESAMPLE_PERIOD, || DetectorMessage::Resample);
        cx.watch(storage.replicas.subscribe(), || DetectorMessage::Resample);
        cx.watch(storage.external.subscribe(), || DetectorMessage::Resample);
        cx.watch(storage.activity.subscribe(), || DetectorMessage::Resample);
        cx.watch(storage.host.control.watch_leadership(), || DetectorMessage::Resample);
        if let Some(heartbeats) = storage.host.consensus.watch_heartbeats() {
            cx.watch(heartbeats, || DetectorMessage::Heartbeat);
        }
        cx.spawn(probe_suspects(storage.clone()));
        let next_probe = cx.timer(|| DetectorMessage::Probe);
        FailureDetector {
            storage: storage.clone(),
            next_probe,
            suspected: BTreeMap::new(),
            sample: None,
        }
    })
}

/// Tells membership which of its suspects have exited rather than stalled.
async fn probe_suspects(storage: Storage) {
    let host = &storage.host;
    let mut members = host.membership.watch();
    while members.wait_for(|view| view.suspects().next().is_some()).await.is_ok() {
        let view = host.membership.view();
        let suspects: Vec<NodeId> = view.suspects().map(|member| member.node).collect();
        let probes = suspects.into_iter().take(MAX_SUSPECT_PROBES).map(|node| async move {
            if is_gone(host, node).await {
                host.membership.process_exited(node).await;
            }
        });
        join_all(probes).await;
        tokio::time::sleep(SUSPECT_PROBE_PERIOD).await;
    }
}

enum DetectorMessage {
    Probe,
    /// Postpones the probe, so that its timer expires only if a leader is silent.
    Heartbeat,
    /// A group may have another leader.
    Resample,
}

struct FailureDetector {
    storage: Storage,
    next_probe: Timer,
    /// For each group, the leader whose ports are refused, and since when.
    suspected: BTreeMap<GroupId, (NodeId, Instant)>,
    /// One group for each leader and heartbeat period. An exit silences all groups of a leader.
    sample: Option<BTreeMap<(NodeId, Duration), GroupId>>,
}

impl FailureDetector {
    /// How long it takes at least until a leader is silent. It reads all groups only if the sample
    /// is in doubt.
    fn time_to_silence(&mut self) -> Duration {
        let consensus = &self.storage.host.consensus;
        let sampled = |((leader, _), group): (&(NodeId, Duration), &GroupId)| {
            let current = consensus.group(*group).and_then(|group| time_left(&group));
            current.filter(|(node, _)| node == leader).map_or(Duration::ZERO, |(_, left)| left)
        };
        let left = self.sample.iter().flatten().map(sampled).min();
        if let Some(left) = left.filter(|left| !left.is_zero()) {
            return left;
        }
        let (mut sample, mut min) = (BTreeMap::new(), RESAMPLE_PERIOD);
        for group in consensus.groups() {
            if let Some((leader, left)) = time_left(&group) {
                sample.insert((leader, group.config().heartbeat), group.id());
                min = min.min(left);
            }
        }
        self.sample = (!min.is_zero()).then_some(sample);
        min
    }
}

impl Actor for FailureDetector {
    type Message = DetectorMessage;

    const INTERRUPTIBLE: bool = true;

    async fn handle(
        &mut self,
        message: DetectorMessage,
        _: &Context<DetectorMessage>,
    ) -> TaskResult {
        if let DetectorMessage::Resample = message {
            self.sample = None;
            self.next_probe.set_tick(MAX_RESAMPLE_DELAY);
            return Ok(());
        }
        let left = self.time_to_silence();
        if !left.is_zero() {
            self.next_probe.set(left);
            self.suspected.clear();
            return Ok(());
        }
        if let DetectorMessage::Heartbeat = message {
            self.next_probe.set_at_most(LOOK);
            return Ok(());
        }
        let (host, silent) = (&self.storage.host, silent_groups(&self.storage));
        let leaders: BTreeSet<NodeId> = silent.iter().map(|group| group.leader).collect();
        let probes = leaders.into_iter().map(|it| is_gone(host, it).map(move |is| (it, is)));
        let gone: BTreeMap<NodeId, bool> = join_all(probes).await.into_iter().collect();
        let is_gone = |leader: &NodeId| gone.get(leader) == Some(&true);
        self.suspected.retain(|_, (leader, _)| is_gone(leader));
        for Silent { group, leader, rank } in silent {
            // A leader that was heard from during the probe is alive.
            if silent_leader(&group).is_none() || !is_gone(&leader) {
                continue;
            }
            let now = Instant::now();
            let (_, since) = *self.suspected.entry(group.id()).or_insert_with(|| {
                tracing::warn!(group = %group.id(), %leader, "the leader's process has exited");
                // Pending calls to it fail now instead of timing out.
                host.mesh.disconnect(leader);
                (leader, now)
            });
            let campaigns = now.duration_since(since) >= host.settings.timing().apart() * rank;
            group.suspect_leader(leader, campaigns).await;
        }
        self.next_probe.set(LOOK);
        Ok(())
    }
}

/// The leader of a group, if it has said nothing for two heartbeats.
fn silent_leader(group: &Group) -> Option<NodeId> {
    time_left(group).filter(|(_, left)| left.is_zero()).map(|(leader, _)| leader)
}

/// The leader of a group, and how long it has left to send its next heartbeat.
fn time_left(group: &Group) -> Option<(NodeId, Duration)> {
    let (leader, silence) = group.silent_leader()?;
    Some((leader, (group.config().heartbeat * 2 + JITTER).saturating_sub(silence)))
}

/// The groups of this node that have not heard of their leader.
fn silent_groups(storage: &Storage) -> Vec<Silent> {
    let copies = storage.replicas().into_iter().map(|copy| (copy.record.group, Some(copy.record)));
    let others = storage.external().into_iter().map(|copy| (copy.group, None));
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
