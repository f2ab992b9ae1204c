//! Samples the backlogs that workers declare, and publishes them in the soft state.
//!
//! The role that stores the jobs provides a [`Meter`]. Each app has a sampler on the node with its
//! store's primary, so a slow query delays no other app.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_api::backlog::{Backlog, BacklogStatus, MAX_NAME_BYTES, Sample};
use rung_api::soft::CopyKind;
use rung_control_plane::state::{AppRecord, StoreKind};
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult};

use crate::cluster::soft_state::Urgency;
use crate::handle::host::Host;
use crate::machine::clock::now_ms;

const MAX_ERROR_CHARS: usize = 2 * MAX_NAME_BYTES;

/// Counts the jobs of one app in one kind of store.
pub trait Meter: Send + 'static {
    const STORE: StoreKind;
    const INTERVAL: Duration;
    /// Every operator can read it, so it must not quote the app's data.
    type Error: std::error::Error + Send;

    /// Whether an error only means that the app has not created its queues yet.
    fn is_missing(_: &Self::Error) -> bool {
        false
    }

    /// Returns `None` while the store is not ready on this node.
    fn measure(
        &mut self,
        app: &str,
        worker: &str,
        backlog: &Backlog,
    ) -> impl Future<Output = Option<Result<Sample, Self::Error>>> + Send;
}

type NewMeter<M> = Arc<dyn Fn() -> M + Send + Sync>;

/// The actor that supervises the samplers of one kind of store.
pub fn spec<M: Meter>(
    host: &Arc<Host>,
    meter: impl Fn() -> M + Send + Sync + 'static,
) -> ChildSpec {
    let (host, meter): (_, NewMeter<M>) = (Arc::clone(host), Arc::new(meter));
    let create = move |cx: &Context<()>| {
        cx.watch(host.control.watch_state(), || ());
        cx.watch(host.soft.watch_mine(), || ());
        cx.notify(());
        Samplers { host: Arc::clone(&host), meter: Arc::clone(&meter), by_app: BTreeMap::new() }
    };
    ChildSpec::actor(format!("{}-backlogs", M::STORE.role()), create).never_give_up()
}

fn backlogs<M: Meter>(app: &AppRecord) -> Vec<(&String, &Backlog)> {
    let manifest = app.current_manifest().filter(|_| !app.removing && !app.restoring);
    let all = manifest.into_iter().flat_map(|manifest| manifest.backlogs());
    all.filter(|(_, backlog)| backlog.role() == M::STORE.role()).collect()
}

struct Samplers<M> {
    host: Arc<Host>,
    meter: NewMeter<M>,
    by_app: BTreeMap<String, Child>,
}

impl<M: Meter> Actor for Samplers<M> {
    type Message = ();

    async fn handle(&mut self, (): (), cx: &Context<()>) -> TaskResult {
        let (state, mine) = (self.host.control.state(), self.host.soft.mine());
        let mut previous = std::mem::take(&mut self.by_app);
        for app in state.apps.values().filter(|app| !backlogs::<M>(app).is_empty()) {
            let store = state.databases.get(&M::STORE.name_for(&app.name));
            let group = store.and_then(|store| store.shards.values().next()).map(|it| it.group);
            if mine
                .databases
                .iter()
                .any(|it| Some(it.group) == group && it.kind == CopyKind::Primary)
            {
                let running = previous.remove(&app.name);
                let sampler = running.unwrap_or_else(|| cx.child(self.sampler(app.name.clone())));
                self.by_app.insert(app.name.clone(), sampler);
            }
        }
        Ok(())
    }
}

impl<M: Meter> Samplers<M> {
    fn sampler(&self, app: String) -> ChildSpec {
        let (host, meter) = (Arc::clone(&self.host), Arc::clone(&self.meter));
        let name = format!("backlog:{app}");
        let create = move |cx: &Context<()>| {
            cx.every(M::INTERVAL, || ());
            Sampler {
                host: Arc::clone(&host),
                app: app.clone(),
                meter: meter(),
                since_ms: now_ms(),
                waiting_since: BTreeMap::new(),
            }
        };
        ChildSpec::actor(name, create).never_give_up()
    }
}

struct Sampler<M> {
    host: Arc<Host>,
    app: String,
    meter: M,
    since_ms: u64,
    /// By worker and queue, the first of the consecutive samples that had waiting jobs.
    waiting_since: BTreeMap<(String, String), Instant>,
}

impl<M: Meter> Actor for Sampler<M> {
    type Message = ();
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, (): (), _: &Context<()>) -> TaskResult {
        let state = self.host.control.state();
        let Some(app) = state.apps.get(&self.app) else { return Ok(()) };
        let (previous, mut reports) = (std::mem::take(&mut self.waiting_since), Vec::new());
        for (worker, backlog) in backlogs::<M>(app) {
            let Some(result) = self.meter.measure(&app.name, worker, backlog).await else {
                continue;
            };
            let error = result.as_ref().err().map(ToString::to_string);
            let mut sample = result.unwrap_or_else(|error| Sample {
                missing: Vec::from_iter(M::is_missing(&error).then(|| worker.clone())),
                ..Sample::default()
            });
            let workers = state.processes_of(&app.name, Some(worker.as_str()));
            let consumers = u32::try_from(workers.filter(|it| !it.drain).count())?;
            for queue in &mut sample.queues {
                queue.app.clone_from(&app.name);
                (queue.consumers, queue.since_ms) = (consumers, self.since_ms);
                if queue.ready > 0 && !sample.has_ages {
                    let key = (worker.clone(), queue.name.clone());
                    let since = previous.get(&key).copied().unwrap_or_else(Instant::now);
                    queue.oldest_ms = u64::try_from(since.elapsed().as_millis())?;
                    self.waiting_since.insert(key, since);
                }
            }
            reports.push(BacklogStatus {
                app: app.name.clone(),
                worker: worker.clone(),
                role: backlog.role(),
                release: app.current.unwrap_or(0),
                since_ms: self.since_ms,
                sample,
                error: error.map(|text| text.chars().take(MAX_ERROR_CHARS).collect()),
            });
        }
        let is_autoscaled = reports.iter().any(|it| app.scale(Some(it.worker.as_str())).is_some());
        self.publish(if is_autoscaled { Urgency::Immediate } else { Urgency::Batched }, reports);
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<()>) {
        self.publish(Urgency::Immediate, Vec::new());
    }
}

impl<M: Meter> Sampler<M> {
    fn publish(&self, urgency: Urgency, reports: Vec<BacklogStatus>) {
        self.host.soft.report(urgency, |mine| {
            mine.backlogs.retain(|it| it.app != self.app || it.role != M::STORE.role());
            mine.backlogs.extend(reports);
            // A stable order, so that an unchanged sample is not sent again.
            mine.backlogs.sort_by(|a, b| (&a.app, &a.worker).cmp(&(&b.app, &b.worker)));
        });
    }
}
