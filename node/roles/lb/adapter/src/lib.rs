//! The role `lb` on a node: runs the balancer while the node has the role, and keeps its
//! table current. The role `cdn` has one of the same kind, on a port of its own.

mod access_logs;
mod certificates;
mod edge_hosts;
mod error_pages;
mod kept;
mod listener;
mod listing;
mod load;
mod metrics;
mod orders;
mod routes;
mod services;
mod site_ports;
mod table;
mod visit;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rung_admin::{Answer, RoleRequest};
use rung_api::{Finding, LogSearch};
use rung_budget::{Budget, Usage};
use rung_control_plane::{State, View};
use rung_host::handle::role::LogFiles;
use rung_host::machine::open_files;
use rung_host::{Host, NodeRole, Port, Tenure};
use rung_lb::{Balancer, Cache, LbConfig, LbMetrics, Limits, ResponseObserver, Tracer};
use rung_proto::{Incarnation, InstanceId, NodeId, Role};
use rung_runtime::ChildSpec;
use tokio::sync::watch;
use tokio::time::timeout;

/// Which version of each node's soft state the balancer routes by.
type Routed = BTreeMap<NodeId, (Incarnation, u64)>;

/// A routing table that the threads do not take in so long is no acknowledgement.
const ACKNOWLEDGE: Duration = Duration::from_millis(2_500);

/// A balancer of a node.
pub struct LbRole {
    host: Arc<Host>,
    role: Role,
    cache: Arc<dyn Cache>,
    routed: watch::Sender<Option<Routed>>,
    port: Port<Balancer>,
    certificates: watch::Sender<certificates::Report>,
    closing: Mutex<Closing>,
    shared: Arc<Shared>,
}

/// The progress of the shutdown delay.
#[derive(Default)]
struct Closing {
    /// When the health check began to fail.
    since: Option<Instant>,
    is_shutdown: bool,
}

/// What the load balancer and the edge of a node have in common.
struct Shared {
    buffer_memory: Arc<Budget>,
    tracer: Option<Arc<dyn Tracer>>,
    site_ports: site_ports::SitePorts,
    /// Signaled when the files of the cluster's certificates have changed.
    certificate_files: watch::Sender<()>,
    loads: load::Reports,
    /// `None` while no process here calls a private service.
    services_routed: watch::Sender<Option<Routed>>,
    /// The load balancers of private services, for their metrics.
    services: watch::Sender<Vec<Weak<Balancer>>>,
}

/// Passes the responses of local instances on to their health checks.
struct Observer(Arc<Host>);

impl std::fmt::Debug for Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Observer")
    }
}

impl ResponseObserver for Observer {
    fn responded(&self, instance: InstanceId) {
        self.0.offers.note_response(instance, true);
    }

    fn waits(&self, instance: InstanceId) {
        self.0.offers.note_response(instance, false);
    }
}

impl NodeRole for LbRole {
    fn role(&self) -> Role {
        self.role
    }

    fn tasks(self: Arc<Self>) -> Vec<ChildSpec> {
        vec![listener::spec(self)]
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        let files = kept::spec(Arc::clone(&self.host), self.shared.certificate_files.clone());
        let specs = [orders::spec(Arc::clone(&self.host)), files, services::spec(self)];
        specs.map(|spec| spec.role(Role::Lb)).into()
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(listing::answer(&self.host, request))
    }

    fn log_files(&self, search: &LogSearch) -> Vec<LogFiles> {
        access_logs::files(&self.host, search)
    }

    /// True at once without a balancer.
    fn routes_by(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        version: u64,
    ) -> BoxFuture<'_, bool> {
        let is_reached = move |routed: &Option<Routed>| match routed {
            None => true,
            Some(routed) => routed.get(&node).is_some_and(|known| *known >= (incarnation, version)),
        };
        async move {
            for mut routed in [self.routed.subscribe(), self.shared.services_routed.subscribe()] {
                if !matches!(timeout(ACKNOWLEDGE, routed.wait_for(is_reached)).await, Ok(Ok(_))) {
                    return false;
                }
            }
            true
        }
        .boxed()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let ((http, https), settings) = (site_ports::own_ports(self.role), &self.host.settings);
        let site = self.shared.site_ports.wanted(self.role, &self.host);
        let own = [http, https].map(|port| port.address(settings));
        let first = site.into_iter().map(|(address, _)| address).chain(own);
        first.flat_map(|it| std::iter::once(it).chain(settings.second_listener(it))).collect()
    }

    fn closed_ports(&self) -> Vec<Finding> {
        let is_owner = self.host.control.state().owns(self.host.id, self.role());
        if is_owner { self.port.findings() } else { Vec::new() }
    }

    fn findings(&self, state: &State, _view: &View) -> Vec<Finding> {
        let mut findings = Vec::new();
        // On a node with both roles, the load balancer reports the files.
        if state.owns(self.host.id, self.role)
            && (self.role == Role::Lb || !state.owns(self.host.id, Role::Lb))
        {
            findings.extend_from_slice(&self.certificates.borrow().findings);
        }
        if self.role == Role::Lb {
            findings.extend(listing::findings(state));
            findings.extend(rung_control_plane::queries::services::findings(state));
        }
        findings
    }

    fn metrics(&self, out: &mut String) {
        let mut balancers = Vec::from_iter(self.port.server());
        if self.role == Role::Lb {
            balancers.extend(self.shared.services.borrow().iter().filter_map(Weak::upgrade));
        }
        let metrics = balancers.iter().map(|balancer| balancer.metrics()).reduce(LbMetrics::merge);
        let (Some(metrics), state) = (metrics, self.host.control.state()) else { return };
        match self.role {
            Role::Cdn => metrics::releases_and_instances("rung_edge", &metrics, &state, out),
            _ => metrics::render(&metrics, &state, out),
        }
    }

    fn limits(&self) -> Vec<Usage> {
        // The role `lb` exists on every node, so it reports the budget that it shares with `cdn`.
        let (mut limits, connections, files) = match self.role {
            Role::Cdn => (Vec::new(), "cdn-connections", "cdn-open-files"),
            _ => (vec![self.shared.buffer_memory.usage()], "lb-connections", "lb-open-files"),
        };
        if let Some(balancer) = self.port.server() {
            let (used, max) = (open_files::count(), self.host.limits.open_files);
            let files = Usage::new(files, "LimitNOFILE (ulimit -Hn)", used, max);
            limits.push(Usage { refused: balancer.refused_for_files(), ..files });
            limits.push(balancer.connection_usage(connections));
        }
        limits
    }

    fn accepts_visitors(&self) -> bool {
        let has_routes = self.routed.borrow().as_ref().is_some_and(|it| !it.is_empty());
        let is_open = self.port.server().is_some_and(|it| it.closed().is_empty());
        has_routes && is_open && self.closing.lock().since.is_none()
    }

    fn announce(&self, tenure: Tenure) -> Duration {
        let mut closing = self.closing.lock();
        closing.is_shutdown |= tenure == Tenure::Shutdown;
        let is_closing = closing.is_shutdown || tenure == Tenure::Released;
        closing.since = is_closing.then(|| closing.since.unwrap_or_else(Instant::now));
        let delay = self.host.settings.shutdown_delay();
        let Some(balancer) = self.port.server().filter(|_| !delay.is_zero()) else {
            return Duration::ZERO;
        };
        balancer.set_closing(is_closing);
        closing.since.map_or(Duration::ZERO, |since| delay.saturating_sub(since.elapsed()))
    }

    fn not_ready(&self) -> Option<String> {
        let runs = self.port.server().is_some();
        (!runs).then(|| "the load balancer is not running".to_owned())
    }
}

impl LbRole {
    /// The balancer of the role `lb`. It asks the cache about requests of apps that say so.
    pub fn new(
        host: &Arc<Host>,
        cache: &Arc<dyn Cache>,
        tracer: Option<Arc<dyn Tracer>>,
    ) -> Arc<Self> {
        host.soft.update(|mine| mine.floating.clone_from(&host.settings.floating));
        let shared = Shared {
            buffer_memory: Limits::buffer_budget(host.limits.http_buffer_bytes),
            tracer,
            site_ports: Default::default(),
            certificate_files: Default::default(),
            loads: Default::default(),
            services_routed: Default::default(),
            services: Default::default(),
        };
        Self::of(Role::Lb, host, cache, Arc::new(shared))
    }

    /// That of the role `cdn` on the same node, which asks the cache about every request.
    pub fn edge(&self) -> Arc<Self> {
        Self::of(Role::Cdn, &self.host, &self.cache, Arc::clone(&self.shared))
    }

    fn of(role: Role, host: &Arc<Host>, cache: &Arc<dyn Cache>, shared: Arc<Shared>) -> Arc<Self> {
        let (routed, port) = (watch::Sender::new(None), Port::new(role));
        let (host, cache, certificates) = (Arc::clone(host), Arc::clone(cache), Default::default());
        let closing = Mutex::default();
        Arc::new(Self { host, role, cache, routed, port, certificates, closing, shared })
    }

    /// Where the balancer listens, and where it keeps its files.
    fn config(&self, site_ports: &site_ports::Claim) -> LbConfig {
        let node = &self.host;
        let settings = &node.settings;
        let (http, _) = site_ports::own_ports(self.role);
        let bodies = if self.role == Role::Cdn { "bodies-cdn" } else { "bodies" };
        LbConfig {
            https: site_ports::own_https(self.role, settings),
            others: site_ports.addresses.clone(),
            access_log: access_logs::config(node, load::Source::of(self.role)),
            tracer: self.shared.tracer.clone(),
            proxy_protocol: rung_lb::Networks::new(&settings.proxy_protocol),
            buffer_directory: Some(node.data.join(bodies)),
            cache: Some(Arc::clone(&self.cache)),
            observer: Some(Arc::new(Observer(Arc::clone(node)))),
            threads: node.limits.data_threads,
            limits: Limits {
                connections: node.limits.max_connections,
                open_files: node.limits.open_files,
                buffer_memory: Arc::clone(&self.shared.buffer_memory),
                ..Limits::default()
            },
            ..LbConfig::new(node.id, node.dc(), http.address(settings))
        }
    }
}
