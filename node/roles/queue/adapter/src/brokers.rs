//! The brokers of this node, one for each copy of a store, and where all the others are.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rung_amqp::Place;
use rung_control_plane::state::StoreKind;
use rung_proto::{Code, Failure};
use rung_queue::{Broker, BrokerConfig, BrokerStatus, QueueFigures};
use rung_runtime::{Shutdown, TaskResult};
use rung_shard::{Directory, Shard};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::QueueRole;
use crate::tell::Told;

/// How often the others are told of figures.
const TELL: Duration = Duration::from_millis(500);
/// The share of the node's soft state for queue figures. The whole state must fit into one mesh
/// frame of 4 MiB, or other nodes stop learning about this node's instances.
const MAX_FIGURES_BYTES: usize = 2 << 20;
/// The encoded size of one queue's figures, without names.
const FIGURES_BYTES: usize = 200;

/// See the [module](self).
pub struct Brokers {
    /// A broker that is busy must not keep consensus waiting, so it has a thread of its own.
    runtime: Option<Runtime>,
    /// By app.
    here: Mutex<BTreeMap<String, Kept>>,
    directory: watch::Sender<Arc<rung_amqp::Directory>>,
    /// The cluster's format, shared with every broker.
    format: Arc<AtomicU32>,
}

/// A broker, and the copy that it is for.
struct Kept {
    shard: Shard,
    broker: Broker,
}

/// The app whose queues are in a store.
pub fn app_of(store: &str) -> &str {
    store.split_once('/').map_or(store, |(_, app)| app)
}

impl Brokers {
    /// # Errors
    /// When there is no thread for them.
    pub fn new() -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("rung-broker")
            .enable_all()
            .build();
        let runtime = runtime.map_err(|error| {
            Failure::new(Code::Internal, "the queues got no thread").because(error)
        })?;
        Ok(Self {
            runtime: Some(runtime),
            here: Mutex::default(),
            directory: watch::Sender::default(),
            format: Arc::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Kept>> {
        self.here.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Where the queues of all apps are.
    pub fn directory(&self) -> watch::Receiver<Arc<rung_amqp::Directory>> {
        self.directory.subscribe()
    }

    /// How the queues of each app are that are led here.
    pub fn led(&self) -> BTreeMap<String, BrokerStatus> {
        let here = self.lock();
        let all =
            here.iter().map(|(app, kept)| (app.clone(), kept.broker.status().borrow().clone()));
        let mut led = all.filter(|(_, status)| status.leads).collect();
        drop(here);
        limit_figures(&mut led, MAX_FIGURES_BYTES);
        led
    }

    /// The apps that cannot publish, and why.
    pub fn blocked(&self) -> Vec<(String, String)> {
        let led = self.led().into_iter();
        led.filter_map(|(app, status)| Some((app, status.blocked?))).collect()
    }

    /// Has a broker for each copy that is open, and tells where all queues are.
    async fn follow(&self, stores: &Directory) {
        let mut copies = HashMap::new();
        let mut leaders = HashMap::new();
        for (name, store) in &stores.databases {
            // Queues are not divided.
            let Some(place) = store.shards.get(&0) else { continue };
            let app = app_of(name).to_owned();
            leaders.insert(app.clone(), place.primary);
            copies.extend(place.local.clone().map(|shard| (app, shard)));
        }
        let ended: Vec<Kept> = {
            let mut here = self.lock();
            let is_over = |app: &String, kept: &mut Kept| copies.get(app) != Some(&kept.shard);
            here.extract_if(.., is_over).map(|(_, kept)| kept).collect()
        };
        for kept in ended {
            kept.broker.close().await;
        }
        for (app, shard) in copies {
            self.lock().entry(app).or_insert_with(|| self.start(shard));
        }
        self.publish(leaders);
    }

    fn start(&self, shard: Shard) -> Kept {
        let _thread = self.runtime.as_ref().map(Runtime::enter);
        let format = Arc::clone(&self.format);
        let config = BrokerConfig { format, ..BrokerConfig::new(shard.dir().to_owned()) };
        Kept { broker: Broker::start(shard.clone(), config), shard }
    }

    fn publish(&self, leaders: HashMap<String, Option<rung_proto::NodeId>>) {
        let here = self.lock();
        let place = |(app, leader): (String, _)| {
            let local = here.get(&app).map(|kept| kept.broker.clone());
            (app, Place { leader, local })
        };
        let queues = leaders.into_iter().map(place).collect();
        self.directory.send_replace(Arc::new(rung_amqp::Directory { queues }));
    }

    /// Ends all brokers.
    async fn end(&self) {
        let all = std::mem::take(&mut *self.lock());
        for kept in all.into_values() {
            kept.broker.close().await;
        }
    }

    /// What is heard of the queues here from now on.
    fn news(&self) -> Vec<watch::Receiver<BrokerStatus>> {
        self.lock().values().map(|kept| kept.broker.status()).collect()
    }
}

/// Drops queues until their figures fit. Queues with jobs are kept first, then those with
/// consumers, and the apps take turns so that one cannot displace the others.
fn limit_figures(led: &mut BTreeMap<String, BrokerStatus>, max_bytes: usize) {
    let size = |app: &str, queue: &QueueFigures| FIGURES_BYTES + app.len() + queue.name.len();
    let sizes = led.iter().flat_map(|(app, it)| it.queues.iter().map(|queue| size(app, queue)));
    if sizes.sum::<usize>() <= max_bytes {
        return;
    }
    let mut turns = Vec::new();
    for (app, status) in led.iter_mut() {
        status.queues.sort_by_key(|it| (it.ready + it.unacked == 0, it.consumers == 0));
        turns.extend(status.queues.iter().map(|queue| size(app, queue)).enumerate());
    }
    turns.sort_unstable();
    let mut total = 0;
    let overflow = turns.into_iter().find(|(_, size)| {
        total += size;
        total > max_bytes
    });
    for status in led.values_mut() {
        status.queues.truncate(overflow.map_or(usize::MAX, |(turn, _)| turn));
        status.queues.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    }
}

/// Returns when one of them has changed.
async fn any_changed(watched: Vec<watch::Receiver<BrokerStatus>>) {
    let changes = watched.into_iter().map(|mut status| async move {
        if status.changed().await.is_err() {
            // The broker has ended, which the directory tells.
            std::future::pending::<()>().await;
        }
    });
    let mut changes: FuturesUnordered<_> = changes.collect();
    if changes.next().await.is_none() {
        std::future::pending().await
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Keeps the brokers, and tells the other nodes how the queues here are.
///
/// # Errors
/// When the storage has gone.
pub async fn run(role: Arc<QueueRole>, mut shutdown: Shutdown) -> TaskResult {
    let mut stores = role.storage.directory(StoreKind::Queue);
    let mut told = Told::default();
    let mut ticks = tokio::time::interval(TELL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let now = stores.borrow_and_update().clone();
    role.brokers.follow(&now).await;
    let mut is_time = true;
    loop {
        role.brokers.format.store(role.host.control.state().format, Ordering::Relaxed);
        // Before the figures are read, so that no change is missed.
        let news = role.brokers.news();
        told.tell(&role, is_time);
        is_time = tokio::select! {
            changed = stores.changed() => {
                changed?;
                let now = stores.borrow_and_update().clone();
                role.brokers.follow(&now).await;
                true
            }
            () = any_changed(news) => false,
            _ = ticks.tick() => true,
            () = shutdown.requested() => break,
        };
    }
    role.brokers.end().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_queues_of_the_largest_app_are_dropped_from_the_figures_first() {
        let status = |ready: &[u64]| {
            let figures = |(index, ready): (usize, &u64)| QueueFigures {
                name: index.to_string(),
                ready: *ready,
                ..QueueFigures::default()
            };
            let queues = ready.iter().enumerate().map(figures).collect();
            BrokerStatus { queues, ..BrokerStatus::default() }
        };
        let mut led =
            BTreeMap::from([("a".into(), status(&[0, 0, 0, 7])), ("b".into(), status(&[0]))]);
        limit_figures(&mut led, 3 * (FIGURES_BYTES + 2));
        let names = |app: &str| led[app].queues.iter().map(|it| &it.name).collect::<Vec<_>>();
        assert_eq!(names("a"), ["0", "3"]);
        assert_eq!(names("b"), ["0"]);
    }
}
