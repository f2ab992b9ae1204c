//! The actor that samples this node every 10 seconds, and pushes the frames to the holders.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use rung_admin::Backend;
use rung_control_plane::queries::failovers::Failovers;
use rung_host::machine::clock::now_ms;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_series::{Sampler, until_next_sample};

use crate::markers;
use crate::placement::Holders;
use crate::{Recorder, peers};

/// Older events were recorded before this actor started, or by other nodes.
const MAX_EVENT_AGE_MS: u64 = 60_000;

struct Sample;

pub fn spec(recorder: &Recorder, node: Arc<dyn Backend>) -> ChildSpec {
    let recorder = recorder.clone();
    ChildSpec::actor("history-sampler", move |cx| {
        cx.notify(Sample);
        SamplerActor {
            recorder: recorder.clone(),
            node: Arc::clone(&node),
            sampler: Sampler::new(recorder.host.id, recorder.host.name()),
            started: Instant::now(),
            timer: cx.timer(|| Sample),
            marked_index: 0,
            failovers: Failovers::default(),
        }
    })
}

struct SamplerActor {
    recorder: Recorder,
    node: Arc<dyn Backend>,
    sampler: Sampler,
    started: Instant,
    timer: Timer,
    /// The index of the control log up to which events have been recorded.
    marked_index: u64,
    failovers: Failovers,
}

impl Actor for SamplerActor {
    type Message = Sample;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, Sample: Sample, _: &Context<Sample>) -> TaskResult {
        let node = Arc::clone(&self.node);
        let render = move || {
            let mut page = String::new();
            node.metrics(&mut page);
            page
        };
        let page = tokio::task::spawn_blocking(render).await?;
        let now_ms = now_ms();
        self.timer.set(until_next_sample(now_ms));
        self.mark(now_ms);
        let frames = self.sampler.sample(&page, now_ms, self.started.elapsed());
        if !frames.is_empty() {
            let max_bytes = rung_series::MAX_FRAME_BYTES;
            self.publish(frames.iter().map(|it| it.encode_within(max_bytes).into()).collect())
                .await;
        }
        Ok(())
    }
}

impl SamplerActor {
    /// Every node records every event, because the leader may be the node that is lost next.
    fn mark(&mut self, now_ms: u64) {
        let host = &self.recorder.host;
        let state = host.control.state();
        let new = state.events.iter().filter(|event| {
            event.index > self.marked_index && now_ms.abs_diff(event.at_ms) < MAX_EVENT_AGE_MS
        });
        let mut markers = Vec::from_iter(new.filter_map(markers::of_event));
        self.marked_index = state.index;
        let (mine, others) = (host.soft.mine(), Arc::clone(&host.soft.watch_others().borrow()));
        let nodes = others.values().chain([&mine]);
        let own = self.failovers.observe(nodes, &state).into_iter().filter(|it| it.node == host.id);
        // The failover happened during the step that ends now.
        markers.extend(own.map(|it| markers::of_failover(it, &state, now_ms.saturating_sub(1000))));
        markers.iter().for_each(|marker| self.sampler.mark(marker));
    }

    /// A node that misses the frames pulls them later.
    async fn publish(&self, frames: Vec<Bytes>) {
        let host = &self.recorder.host;
        let holders = Holders::now(host);
        let targets = peers::reachable(host).into_iter().filter(|to| holders.contains(*to));
        let pushes = targets.map(|to| peers::push(host, to, &frames));
        let (stored, pushed) = join(self.recorder.insert(frames.clone()), join_all(pushes)).await;
        for failure in stored.err().into_iter().chain(pushed.into_iter().filter_map(Result::err)) {
            tracing::debug!(%failure, "a sample was not delivered");
        }
    }
}
