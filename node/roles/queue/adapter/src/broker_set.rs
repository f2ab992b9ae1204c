//! The actor that supervises one broker for each local replica of a queue store, publishes the
//! directory, and reports the queues to the other nodes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rung_amqp::{Directory, Place};
use rung_control_plane::state::StoreKind;
use rung_queue::{Broker, BrokerConfig};
use rung_runtime::{ActivityGuard, Actor, Child, ChildSpec, Context, TaskResult};
use rung_shard::Shard;
use tokio::sync::watch;

use crate::QueueRole;
use crate::brokers::app_of;
use crate::tell::Told;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How long the brokers may take to save their non-durable queues when the node stops.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

enum BrokerSetMessage {
    StoresChanged,
    BrokerStatusChanged,
    ReportDue,
}

struct BrokerSet {
    role: Arc<QueueRole>,
    stores: watch::Receiver<Arc<rung_shard::Directory>>,
    /// By app.
    members: BTreeMap<String, Member>,
    /// The cluster's format, shared with every broker.
    format: Arc<AtomicU32>,
    told: Told,
}

struct Member {
    shard: Shard,
    broker: Broker,
    /// An index into the pool of broker threads.
    thread: usize,
    /// Stops the broker when dropped. A successor for the same app starts only after that.
    actor: Child,
    /// Jobs that were published or finished, as of the last report.
    jobs: u64,
    activity: Option<ActivityGuard>,
}

impl Member {
    /// A handover repeats unconfirmed jobs, and pauses while it copies non-durable queues.
    fn track_activity(&mut self) {
        let (status, activity) = (self.broker.status(), self.shard.activity());
        let queues = &status.borrow().queues;
        let jobs: u64 = queues.iter().map(|it| it.published + it.finished).sum();
        if std::mem::replace(&mut self.jobs, jobs) < jobs {
            drop(activity.begin(Duration::ZERO));
        }
        let has_jobs = queues.iter().any(|it| it.unacked > 0 || !it.durable && it.ready > 0);
        activity.update(&mut self.activity, has_jobs.then_some(Duration::ZERO));
    }
}

pub fn spec(role: Arc<QueueRole>) -> ChildSpec {
    ChildSpec::actor("queues", move |cx| {
        let stores = role.storage.directory(StoreKind::Queue);
        cx.watch(stores.clone(), || BrokerSetMessage::StoresChanged);
        cx.notify(BrokerSetMessage::StoresChanged);
        cx.every(REPORT_INTERVAL, || BrokerSetMessage::ReportDue);
        let (role, members) = (Arc::clone(&role), BTreeMap::new());
        BrokerSet { role, stores, members, format: Arc::default(), told: Told::default() }
    })
}

impl Actor for BrokerSet {
    type Message = BrokerSetMessage;

    async fn handle(
        &mut self,
        message: BrokerSetMessage,
        cx: &Context<BrokerSetMessage>,
    ) -> TaskResult {
        self.format.store(self.role.host.control.state().format, Ordering::Relaxed);
        let with_figures = match message {
            BrokerSetMessage::StoresChanged => {
                self.reconcile(cx);
                true
            }
            BrokerSetMessage::BrokerStatusChanged => false,
            BrokerSetMessage::ReportDue => true,
        };
        self.members.values_mut().for_each(Member::track_activity);
        self.told.tell(&self.role, with_figures);
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<BrokerSetMessage>) {
        let members = std::mem::take(&mut self.members).into_values();
        let stops = members.map(|Member { shard, actor, .. }| {
            rung_runtime::spawn(async move {
                // Held until the broker has stopped, or it would load the saved queues again.
                let _eviction = tokio::time::timeout(SAVE_TIMEOUT, shard.evict_tenants()).await;
                actor.stop(STOP_TIMEOUT).await;
            })
        });
        for stop in Vec::from_iter(stops) {
            let _ = stop.await;
        }
        self.publish();
        self.role.host.soft.update(|mine| mine.queues.clear());
    }
}

impl BrokerSet {
    fn reconcile(&mut self, cx: &Context<BrokerSetMessage>) {
        let stores = self.stores.borrow().clone();
        // Queue stores are not sharded.
        let replicas = stores.databases.iter().filter_map(|(name, store)| {
            Some((app_of(name), store.shards.get(&0)?.local.as_ref()?))
        });
        let replicas: HashMap<&str, &Shard> = replicas.collect();
        self.members.retain(|app, member| replicas.get(app.as_str()) == Some(&&member.shard));
        for (app, shard) in replicas {
            if !self.members.contains_key(app) {
                self.members.insert(app.to_owned(), self.start(app, shard.clone(), cx));
            }
        }
        self.publish();
    }

    fn start(&self, app: &str, shard: Shard, cx: &Context<BrokerSetMessage>) -> Member {
        let format = Arc::clone(&self.format);
        let config = BrokerConfig { format, ..BrokerConfig::new(shard.dir().to_owned()) };
        let used: Vec<usize> = self.members.values().map(|member| member.thread).collect();
        let (thread, runtime) = self.role.brokers.least_used_thread(&used);
        let (broker, actor) = Broker::supervised(app, shard.clone(), config, runtime.clone());
        cx.watch(broker.status(), || BrokerSetMessage::BrokerStatusChanged);
        Member { shard, broker, thread, actor: cx.child(actor), jobs: 0, activity: None }
    }

    fn publish(&self) {
        let stores = self.stores.borrow().clone();
        let queues = stores.databases.iter().filter_map(|(name, store)| {
            let (app, leader) = (app_of(name), store.shards.get(&0)?.primary);
            let local = self.members.get(app).map(|member| member.broker.clone());
            Some((app.to_owned(), Place { leader, local }))
        });
        self.role.brokers.publish(Directory { queues: queues.collect() });
    }
}
