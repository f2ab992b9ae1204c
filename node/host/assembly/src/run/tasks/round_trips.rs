//! Measures and publishes the round trips to the other data centers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_transport::Lane;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum of this many samples counts, because a busy machine inflates the others.
const WINDOW: usize = 15;
/// The nodes of each data center that measure, and are measured in turn.
const PROBES_PER_DC: usize = 3;

pub(super) fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("round-trips", move |cx| {
        cx.watch(host.control.watch_state(), || Message::Changed);
        cx.watch(host.membership.watch(), || Message::Changed);
        cx.notify(Message::Changed);
        let timer = cx.timer(|| Message::Sample);
        RoundTrips { host: Arc::clone(&host), timer, round: 0, samples: BTreeMap::new() }
    })
}

enum Message {
    Changed,
    Sample,
}

struct RoundTrips {
    host: Arc<Host>,
    /// Set while this node has something to measure.
    timer: Timer,
    round: usize,
    /// In microseconds, by data center.
    samples: BTreeMap<String, VecDeque<u32>>,
}

impl Actor for RoundTrips {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        if matches!(message, Message::Changed) || self.sample().await {
            self.timer.set_at_most(INTERVAL);
        }
        Ok(())
    }
}

impl RoundTrips {
    /// The nodes to measure, by data center. Empty unless this node is one of those that measure.
    fn targets(&self) -> BTreeMap<String, Vec<NodeId>> {
        let (state, members) = (self.host.control.state(), self.host.membership.view());
        let mut targets = BTreeMap::<_, Vec<_>>::new();
        for node in members.active().filter_map(|member| state.nodes.get(&member.node)) {
            let nodes = targets.entry(node.dc.clone()).or_default();
            nodes.extend((nodes.len() < PROBES_PER_DC).then_some(node.id));
        }
        let measures = targets.remove(self.host.dc()).is_some_and(|it| it.contains(&self.host.id));
        if measures { targets } else { BTreeMap::new() }
    }

    /// Returns whether there was anything to measure.
    async fn sample(&mut self) -> bool {
        self.round += 1;
        let (targets, host, round) = (self.targets(), &self.host, self.round);
        let times = join_all(targets.values().map(|nodes| ping(host, nodes[round % nodes.len()])));
        self.samples.retain(|dc, _| targets.contains_key(dc));
        for (dc, micros) in targets.keys().zip(times.await) {
            let samples = self.samples.entry(dc.clone()).or_default();
            samples.extend(micros);
            samples.drain(..samples.len().saturating_sub(WINDOW));
        }
        let published = host.soft.mine().round_trips.clone();
        let complete = self.samples.iter().filter(|(_, samples)| samples.len() == WINDOW);
        let current = BTreeMap::from_iter(complete.filter_map(|(dc, samples)| {
            let min = *samples.iter().min()?;
            // Each change is sent to every node.
            let unchanged = published.get(dc).filter(|it| it.abs_diff(min) < 300 + min / 20);
            Some((dc.clone(), *unchanged.unwrap_or(&min)))
        }));
        if current != published {
            host.soft.update(|mine| mine.round_trips = current);
        }
        !targets.is_empty()
    }
}

async fn ping(host: &Host, node: NodeId) -> Option<u32> {
    let sent = Instant::now();
    host.mesh.call(node, Lane::Calls, service::CLOCK, Bytes::new(), TIMEOUT).await.ok()?;
    sent.elapsed().as_micros().try_into().ok()
}
