//! What all threads of a balancer share, and what each has of its own.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rung_budget::{Budget, Tenant};
use rung_proto::{InstanceId, NodeId};
use rung_transport::{Mesh, SpareConnection};
use tokio::sync::watch;

use crate::client::spool::Buffers;
use crate::config::LbConfig;
use crate::config::access_log::{LogLines, LogSender};
use crate::config::table::{Place, Policy, RateLimit, RoutingTable, Target, TargetState};
use crate::state::hash_ring::HashRing;
use crate::state::instance::Instance;
use crate::state::metrics::{AppMetrics, InstanceMetrics, LbMetrics, RequestMetrics, Totals};
use crate::state::rate_limit::RateLimiter;
use crate::state::releases::KnownReleases;
use crate::state::snapshot::{App, LastingApp, Snapshot};
use crate::state::tls::Certificates;

/// Background revalidations at once.
const MAX_REVALIDATIONS: u64 = 1_150;
const OBSERVER_INTERVAL_MS: u64 = 1_000;

pub(crate) struct Shared {
    pub config: LbConfig,
    pub threads: usize,
    pub origin: Instant,
    pub mesh: Option<Mesh>,
    pub snapshot: ArcSwap<Snapshot>,
    /// Rises with each table and each change of what is avoided.
    pub changed: watch::Sender<u64>,
    pub stopping: AtomicBool,
    pub connections: AtomicUsize,
    /// The connections that have sent a request, by app.
    pub app_connections: Arc<Budget>,
    /// Requests being served.
    pub active: AtomicUsize,
    pub waiting: Arc<Budget>,
    /// The places in the request queues of all apps.
    pub queued: Arc<Budget>,
    /// Requests that are made for the cache alone.
    pub revalidations: Arc<Budget>,
    pub totals: Totals,
    pub rate_limiter: Option<RateLimiter>,
    pub certificates: Arc<Certificates>,
    /// What certificate authorities are answered, by their tokens.
    pub proofs: ArcSwap<BTreeMap<String, String>>,
    pub buffers: Buffers,
    pub log: Option<LogSender>,
    lasting: Mutex<Lasting>,
}

/// What outlives a table.
#[derive(Default)]
struct Lasting {
    instances: HashMap<InstanceId, (String, Arc<Instance>)>,
    /// Replaced by one of the same id at another address, and still busy.
    former: Vec<Arc<Instance>>,
    apps: HashMap<String, Arc<LastingApp>>,
    releases: KnownReleases,
    avoided: HashMap<NodeId, Arc<AtomicBool>>,
    limiters: Limiters,
    spares: HashMap<NodeId, SpareConnection>,
}

/// What is remembered of the clients of apps that limit them.
#[derive(Default)]
struct Limiters(HashMap<String, Arc<RateLimiter>>);

impl Limiters {
    /// The limiter of an app: the one that it has, while the limit is the same.
    fn keep(&mut self, app: &str, limit: Option<RateLimit>) -> Option<Arc<RateLimiter>> {
        let Some(limit) = limit else {
            self.0.remove(app);
            return None;
        };
        let known = self.0.get(app).filter(|known| *known.limit() == limit).cloned();
        let limiter = known.unwrap_or_else(|| Arc::new(RateLimiter::new(limit)));
        self.0.insert(app.to_owned(), limiter.clone());
        Some(limiter)
    }
}

/// One thread's view.
pub(crate) struct Worker {
    pub index: usize,
    pub shared: Arc<Shared>,
    pub log: Mutex<LogLines>,
}

impl Worker {
    /// Whether new requests should be the last on their connection.
    pub fn is_stopping(&self) -> bool {
        self.shared.stopping.load(Relaxed)
    }
}

impl Lasting {
    /// Connects to the nodes of the apps that have no ready instance in this data center.
    fn dial_ahead(&mut self, mesh: &Mesh, apps: &[Arc<App>]) {
        let mut previous = std::mem::take(&mut self.spares);
        for instance in apps.iter().filter(|app| app.near == 0).flat_map(|app| &app.ready) {
            let node = instance.node;
            let spare = || previous.remove(&node).unwrap_or_else(|| mesh.dial_ahead(node));
            self.spares.entry(node).or_insert_with(spare);
        }
    }

    /// Sets those aside that came back at another address, after a restart. They
    /// get no new requests any more.
    fn drop_moved(&mut self, table: &RoutingTable) -> Vec<Arc<Instance>> {
        self.former.retain(|instance| instance.in_flight.load(Relaxed) > 0);
        let mut moved = Vec::new();
        for target in table.apps.iter().flat_map(|app| &app.instances) {
            let Some((_, known)) = self.instances.get(&target.id) else { continue };
            if known.place != target.place || known.node != target.node {
                known.retired.store(true, Relaxed);
                moved.push(known.clone());
                self.former.push(known.clone());
                self.instances.remove(&target.id);
            }
        }
        moved
    }
}

impl Shared {
    pub fn new(
        config: LbConfig,
        threads: usize,
        mesh: Option<Mesh>,
        certificates: Arc<Certificates>,
        log: Option<LogSender>,
    ) -> Shared {
        Shared {
            app_connections: Budget::new(
                "connections",
                "--max-connections",
                config.limits.connections as u64,
            ),
            waiting: Budget::new("waiting-requests", "", config.limits.waiting as u64),
            queued: Budget::new("queued-requests", "", config.limits.connections as u64 / 2),
            revalidations: Budget::new("revalidations", "", MAX_REVALIDATIONS),
            buffers: Buffers::new(
                Arc::clone(&config.limits.buffer_memory),
                config.buffer_directory.clone(),
            ),
            rate_limiter: config.limits.rate.map(RateLimiter::new),
            config,
            threads,
            origin: Instant::now(),
            mesh,
            snapshot: ArcSwap::default(),
            changed: watch::channel(0).0,
            stopping: AtomicBool::new(false),
            connections: AtomicUsize::new(0),
            active: AtomicUsize::new(0),
            totals: Totals::default(),
            certificates,
            proofs: ArcSwap::default(),
            log,
            lasting: Mutex::default(),
        }
    }

    /// Milliseconds of the balancer's own clock; starts at 1, so that zero can
    /// mean never.
    pub fn ms(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.origin).as_millis() as u64 + 1
    }

    /// Reports that an instance on this node has responded, so that it is not taken for hung.
    pub fn report_response(&self, instance: &Instance, now: Instant) {
        let Some(observer) = &self.config.observer else { return };
        let now_ms = self.ms(now);
        if instance.place != Place::Remote
            && now_ms >= instance.observed_ms.load(Relaxed) + OBSERVER_INTERVAL_MS
        {
            instance.observed_ms.store(now_ms, Relaxed);
            observer.responded(instance.id);
        }
    }

    /// Reports that an instance on this node is working on a request.
    pub fn report_waiting(&self, instance: &Instance) {
        if let Some(observer) =
            self.config.observer.as_ref().filter(|_| instance.place != Place::Remote)
        {
            observer.waits(instance.id);
        }
    }

    /// Routes by `table` from now on. The instances that get no new requests
    /// any more.
    pub fn replace_table(&self, table: &RoutingTable) -> Vec<Arc<Instance>> {
        let now_ms = self.ms(Instant::now());
        let wall_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut lasting = self.lasting.lock();
        let mut apps = Vec::with_capacity(table.apps.len());
        let mut named = Vec::new();
        let mut retired = lasting.drop_moved(table);
        for route in &table.apps {
            let (mut ready, mut standby, threads) = (Vec::new(), Vec::new(), self.threads);
            let of_app = lasting.apps.entry(route.name.clone());
            let of_app = of_app.or_insert_with(|| Arc::new(LastingApp::new(threads))).clone();
            let mut warm = Vec::new();
            for target in &route.instances {
                let avoided = lasting.avoided.entry(target.node).or_default().clone();
                let age_ms = wall_ms as i64 - target.since_ms as i64;
                let (_, instance) = lasting.instances.entry(target.id).or_insert_with(|| {
                    let (queue, is_near) = (of_app.queue.clone(), target.dc == self.config.dc);
                    let ready_ms = now_ms as i64 - age_ms.max(0);
                    let new = Instance::new(target, avoided, queue, is_near, ready_ms, threads);
                    (route.name.clone(), Arc::new(new))
                });
                named.push(target.id);
                instance.retired.store(target.state == TargetState::Draining, Relaxed);
                let is_standby = matches!(target.state, TargetState::Standby | TargetState::Warm);
                instance.is_standby.store(is_standby, Relaxed);
                match target.state {
                    TargetState::Ready => ready.push(instance.clone()),
                    TargetState::Standby => standby.push(instance.clone()),
                    TargetState::Warm => warm.push(instance.clone()),
                    TargetState::Draining => {}
                }
            }
            ready.iter().for_each(|instance| of_app.queue.dispatch(instance));
            ready.sort_by_key(|instance| !instance.is_near);
            let near = ready.iter().filter(|instance| instance.is_near).count();
            let ring = match route.policy {
                Policy::ConsistentHash(_) => HashRing::new(ready.iter().map(|one| one.id)),
                _ => HashRing::default(),
            };
            let rate_limiter = lasting.limiters.keep(&route.name, route.rate);
            let releases = lasting.releases.for_route(route, threads);
            apps.push(Arc::new(App {
                name: route.name.clone(),
                domain: route.domains.first().unwrap_or(&route.name).clone(),
                policy: route.policy.clone(),
                max_in_flight: route.max_in_flight,
                has_queue: route.has_queue,
                awaits_successor: route.awaits_successor,
                blocked: route.blocked.clone(),
                rate_limiter,
                connections_per_ip: route.connections_per_ip,
                tenant: Tenant::of(route.bucket_of.as_ref().unwrap_or(&route.name)),
                trusted_proxies: route.trusted_proxies.clone(),
                maintenance: route.maintenance,
                error_pages: route.error_pages.clone(),
                h2c_instances: route.h2c_instances.clone(),
                releases,
                sticky: route.sticky,
                idle_timeout: route.idle_timeout,
                buffer: route.buffer.unwrap_or(self.config.limits.buffer),
                cached: route.cached,
                has_cdn: route.has_cdn,
                compress: route.compress,
                is_static_only: route.is_static_only,
                https_only: route.https_only,
                bucket_of: route.bucket_of.clone(),
                shared_static: route.shared_static.clone(),
                ready,
                near,
                standby,
                warm,
                ring,
                lasting: of_app,
            }));
        }
        if let Some(mesh) = &self.mesh {
            lasting.dial_ahead(mesh, &apps);
        }
        let snapshot = Snapshot::new(table.version, &table.apps, apps);
        self.snapshot.store(Arc::new(snapshot.with_gone_hosts(&table.gone_hosts)));
        let named: std::collections::HashSet<InstanceId> = named.into_iter().collect();
        lasting.instances.retain(|id, (_, instance)| {
            let gone = !named.contains(id);
            if gone {
                instance.retired.store(true, Relaxed);
            }
            if instance.retired.load(Relaxed) {
                retired.push(instance.clone());
            }
            !gone || instance.in_flight.load(Relaxed) > 0
        });
        lasting.releases.expire(now_ms);
        lasting.limiters.0.retain(|name, _| table.apps.iter().any(|route| route.name == *name));
        lasting.apps.retain(|name, app| {
            table.apps.iter().any(|route| route.name == *name) || app.in_flight.load(Relaxed) > 0
        });
        drop(lasting);
        self.changed.send_modify(|version| *version += 1);
        retired
    }

    /// Sends nothing to `node`, and takes back what waits there, while `avoid`.
    pub fn avoid_node(&self, node: NodeId, avoid: bool) {
        let mut lasting = self.lasting.lock();
        lasting.avoided.entry(node).or_default().store(avoid, Relaxed);
        let there: Vec<_> = lasting
            .instances
            .values()
            .filter(|(_, instance)| instance.node == node)
            .map(|(_, instance)| instance.clone())
            .collect();
        drop(lasting);
        if avoid {
            for (instance, thread) in
                there.iter().flat_map(|i| (0..self.threads).map(move |t| (i, t)))
            {
                instance.prune_idle(thread, |_| false);
            }
        }
        self.changed.send_modify(|version| *version += 1);
    }

    pub fn in_flight(&self, id: InstanceId) -> usize {
        let lasting = self.lasting.lock();
        let known = lasting.instances.get(&id).map(|(_, instance)| instance);
        let former = lasting.former.iter().filter(|instance| instance.id == id);
        known.into_iter().chain(former).map(|instance| instance.in_flight.load(Relaxed)).sum()
    }

    /// Every instance that is known, also those that are draining.
    pub fn instances(&self) -> Vec<Arc<Instance>> {
        self.lasting.lock().instances.values().map(|(_, instance)| instance.clone()).collect()
    }

    pub fn metrics(&self) -> LbMetrics {
        let now_ms = self.ms(Instant::now());
        let totals = &self.totals;
        let mut lasting = self.lasting.lock();
        lasting.releases.expire(now_ms);
        let mut apps: Vec<_> = lasting
            .apps
            .iter()
            .map(|(name, app)| AppMetrics {
                name: name.clone(),
                requests: RequestMetrics::of(&app.counters, app.in_flight.load(Relaxed)),
                queued: app.queue.len(),
            })
            .collect();
        apps.sort_by(|a, b| a.name.cmp(&b.name));
        let mut instances: Vec<_> = lasting
            .instances
            .values()
            .filter(|(_, instance)| instance.id != Target::S3_SERVER)
            .map(|(app, instance)| InstanceMetrics {
                id: instance.id,
                app: app.clone(),
                node: instance.node,
                requests: RequestMetrics::of(&instance.counters, instance.in_flight.load(Relaxed)),
                ejected: instance.health.standing(now_ms) != crate::state::health::Standing::Good,
                ejections: instance.health.ejections(),
                latency_us: instance.latency_us(),
                idle_connections: instance.idle_count(),
                limit: instance.slots.is_congested().then(|| instance.slots.limit()),
            })
            .collect();
        instances.sort_by_key(|instance| instance.id);
        LbMetrics {
            table_version: self.snapshot.load().version,
            connections: self.connections.load(Relaxed),
            connections_accepted: totals.accepted.load(Relaxed),
            connections_refused: totals.refused.load(Relaxed),
            bad_requests: totals.bad_requests.load(Relaxed),
            unrouted: totals.unrouted.load(Relaxed),
            rate_limited: totals.rate_limited.load(Relaxed),
            bad_proxy_headers: totals.bad_proxy_headers.load(Relaxed),
            tls_failures: totals.tls_failures.load(Relaxed),
            log_lines_dropped: self.log.as_ref().map_or(0, LogSender::dropped),
            waiting: self.waiting.usage().used as usize,
            apps,
            releases: lasting.releases.metrics(),
            instances,
        }
    }
}

/// Counts itself while it lives.
pub(crate) struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    pub fn new(counter: &'a AtomicUsize) -> Counted<'a> {
        counter.fetch_add(1, Relaxed);
        Counted(counter)
    }

    /// Unless `most` are counted already.
    pub fn up_to(counter: &'a AtomicUsize, most: usize) -> Option<Counted<'a>> {
        if counter.fetch_add(1, Relaxed) >= most {
            counter.fetch_sub(1, Relaxed);
            return None;
        }
        Some(Counted(counter))
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
