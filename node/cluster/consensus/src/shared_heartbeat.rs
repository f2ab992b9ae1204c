//! One heartbeat from a node to each peer, for all the sleeping groups that it leads.
//!
//! The heartbeat names each group with its term and a recent commit, so a group that is closed, deposed
//! or lost in a restart drops out of it. The receiver caches the list, and later heartbeats carry
//! only its random ID.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::AsyncRuntime as _;
use parking_lot::Mutex;
use rand::Rng as _;
use rung_proto::{GroupId, NodeId};
use rung_sched::sleep_until;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::consensus::Consensus;
use crate::contacts::Stamp;
use crate::group::Group;
use crate::message::{Answer, Request};
use crate::runtime::Runtime;
use crate::status::Position;

/// The maximum number of unanswered heartbeats to one peer.
const MAX_IN_FLIGHT: usize = 16;

/// Sleeping groups, each with the term and index of a recent commit.
pub(crate) type GroupList = Vec<(GroupId, u64, u64)>;

#[derive(Default)]
pub(crate) struct HeartbeatReceiver {
    /// The last list that each peer sent, with its ID.
    lists: Mutex<BTreeMap<NodeId, (u64, GroupList)>>,
    pub(crate) received: watch::Sender<()>,
}

impl HeartbeatReceiver {
    pub(crate) fn receive(
        &self,
        consensus: &Consensus,
        from: NodeId,
        list: u64,
        groups: Option<GroupList>,
        lease_ms: Option<u32>,
    ) -> Answer {
        let mut lists = self.lists.lock();
        if let Some(groups) = groups {
            lists.insert(from, (list, groups));
        }
        let Some((_, groups)) = lists.get(&from).filter(|(id, _)| *id == list) else {
            return Answer::UnknownList;
        };
        let (now, mut unconfirmed) = (Instant::now(), Vec::new());
        for &(id, term, index) in groups {
            match consensus.group(id) {
                Some(group)
                    if group.follow_asleep(now, from, Position { term, index })
                        && lease_ms.is_none_or(|millis| group.promise(term, now, millis)) => {}
                group => unconfirmed.push((id, group.is_some())),
            }
        }
        self.received.send_replace(());
        Answer::SharedHeartbeat { unconfirmed }
    }
}

#[derive(Default)]
struct Peer {
    list: u64,
    groups: Arc<GroupList>,
    has_list: bool,
    /// Each unanswered heartbeat holds a clone.
    in_flight: Arc<()>,
}

struct Response {
    from: NodeId,
    list: u64,
    groups: Arc<GroupList>,
    sent: Stamp,
    answer: Option<Answer>,
}

/// Puts the groups of a node to sleep, wakes them, and sends their heartbeats.
#[derive(Default)]
pub(crate) struct HeartbeatSender {
    peers: BTreeMap<NodeId, Peer>,
    responses: FuturesUnordered<BoxFuture<'static, Response>>,
}

impl HeartbeatSender {
    /// Runs until `node` returns `None`.
    pub(crate) async fn run(mut self, node: impl Fn() -> Option<Consensus>, period: Duration) {
        let mut due = Instant::now();
        loop {
            let response = tokio::select! {
                biased;
                Some(response) = self.responses.next() => Some(response),
                () = sleep_until(due) => None,
            };
            let Some(consensus) = node() else { return };
            if let Some(response) = response {
                self.handle(&consensus, response);
                continue;
            }
            let now = Instant::now();
            let stall = Some(now - due).filter(|late| *late > period).unwrap_or_default();
            self.sweep(&consensus.groups(), now, stall);
            due = rung_sched::tick_within(period);
        }
    }

    fn sweep(&mut self, groups: &[Group], now: Instant, stall: Duration) {
        let mut lists: BTreeMap<NodeId, (&Group, GroupList)> = BTreeMap::new();
        for group in groups {
            let inner = &*group.0;
            let sleep_after = inner.config.sleep_after.filter(|_| inner.timer.is_some());
            let last = group.update_sleep(now, stall, sleep_after);
            let Some(Position { term, index }) = last else { continue };
            let status = inner.status.borrow();
            for node in status.voters.iter().chain(&status.learners).filter(|it| **it != inner.node)
            {
                lists.entry(*node).or_insert((group, Vec::new())).1.push((group.id(), term, index));
            }
        }
        self.peers.retain(|node, _| lists.contains_key(node));
        for (node, (first, groups)) in lists {
            self.send(node, first, groups);
        }
    }

    /// Sends with the network and the timeouts of the `first` group.
    fn send(&mut self, to: NodeId, first: &Group, groups: GroupList) {
        let peer = self.peers.entry(to).or_default();
        if *peer.groups != groups {
            peer.list = Runtime::thread_rng().next_u64();
            (peer.groups, peer.has_list) = (Arc::new(groups), false);
        }
        if Arc::strong_count(&peer.in_flight) > MAX_IN_FLIGHT {
            return;
        }
        let (list, groups) = (peer.list, Arc::clone(&peer.groups));
        let request =
            Request::SharedHeartbeat { list, groups: (!peer.has_list).then(|| groups.to_vec()) };
        let (peers, sent) = (&first.0.peers, first.0.peers.contacts.stamp(to));
        let call = peers.exchange(to, request, &[], Some(sent), first.config().election_max());
        let in_flight = Arc::clone(&peer.in_flight);
        let response = call.map(move |answer| {
            drop(in_flight);
            Response { from: to, list, groups, sent, answer: answer.ok() }
        });
        self.responses.push(response.boxed());
    }

    fn handle(&mut self, consensus: &Consensus, response: Response) {
        let Response { from, list, groups, sent, answer: Some(answer) } = response else {
            return;
        };
        if let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.list == list) {
            peer.has_list = answer != Answer::UnknownList;
        }
        let Answer::SharedHeartbeat { unconfirmed } = answer else { return };
        let unconfirmed = BTreeMap::from_iter(unconfirmed);
        for &(id, term, _) in groups.iter() {
            let Some(group) = consensus.group(id) else { continue };
            match unconfirmed.get(&id) {
                None => group.confirm_asleep(from, term, sent),
                // A Raft heartbeat updates that replica or deposes this leader. If the group's
                // queue is full, the next response triggers another attempt.
                Some(true) => group.send_heartbeats(),
                Some(false) => {}
            }
        }
    }
}
