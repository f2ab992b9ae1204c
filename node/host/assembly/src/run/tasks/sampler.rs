//! Publishes the machine's CPU, memory, disk and network figures as soft state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_admin::host::Sampler;
use rung_host::Host;
use rung_host::cluster::soft_state::Urgency;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

use super::role_cpu::{self, Meter};

const INTERVAL: Duration = Duration::from_secs(5);
/// Soft state lists only actors that have restarted, and at most this many. `ctl top` queries
/// each node for its whole tree.
const MAX_PUBLISHED_ACTORS: usize = 32;

pub(super) fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("host", move |cx| {
        cx.every(INTERVAL, || Sample);
        let (sampler, meter) = (Sampler::new(host.data.path()), Meter::default());
        HostSampler { host: Arc::clone(&host), sampler, meter }
    })
}

struct Sample;

struct HostSampler {
    host: Arc<Host>,
    sampler: Sampler,
    meter: Meter,
}

impl Actor for HostSampler {
    type Message = Sample;

    async fn handle(&mut self, _: Sample, _: &Context<Sample>) -> TaskResult {
        let sample = self.sampler.sample();
        let restarted = self.host.actors.status().into_iter().filter(|actor| actor.restarts > 0);
        let restarted = restarted.take(MAX_PUBLISHED_ACTORS).collect();
        self.host.soft.report(Urgency::Batched, |mine| {
            match sample {
                Ok(sample) => mine.host = sample,
                Err(error) => tracing::debug!(%error, "cannot sample host metrics"),
            }
            mine.actors = restarted;
        });
        let counters = tokio::task::spawn_blocking(role_cpu::read).await?;
        let role_cpu = self.meter.add(Instant::now(), &counters);
        self.host.soft.report(Urgency::Batched, |mine| mine.role_cpu = role_cpu);
        Ok(())
    }
}
