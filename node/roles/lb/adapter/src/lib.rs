//! The role `lb` on a node: runs the balancer while the node has the role, and keeps its
//! table current. The role `cdn` has one of the same kind, on a port of its own.

mod certificates;
mod kept;
mod listing;
mod load;
mod metrics;
mod orders;
mod table;
mod visit;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_admin::{Answer, RoleRequest};
use rung_control_plane::{State, View};
use rung_host::clock::now_ms;
use rung_host::doctor::closed_ports;
use rung_host::role_log::LogTargets;
use rung_host::{Host, NodeRole, PortSpec};
use rung_lb::{AccessLog, Balancer, Cache, LbConfig};
use rung_membership::MemberState;
use rung_proto::api::Finding;
use rung_proto::{Incarnation, NodeId, Role};
use rung_runtime::{ChildSpec, Shutdown, TaskResult};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Whose log lines are those of the role.
pub const LOGS: LogTargets = (Role::Lb, &["rung_lb", "rung_lb_role"]);

const HTTP_PORT: PortSpec = PortSpec::public(8080);
const HTTPS_PORT: PortSpec = PortSpec::public(8443);
const CDN_PORT: PortSpec = PortSpec::public(8081);

/// Which version of each node's soft state the balancer routes by.
type Routed = BTreeMap<NodeId, (Incarnation, u64)>;

/// A routing table that the threads do not take in so long is no acknowledgement.
const ACKNOWLEDGE: Duration = Duration::from_millis(2_500);
const UPDATE_AGAIN: Duration = Duration::from_millis(200);
/// How often the files of certificates are looked at for changes.
const CERTIFICATES: Duration = Duration::from_secs(20);
/// How often others hear how much there is to do.
const TELL_LOADS: Duration = Duration::from_secs(1);
const DRAIN: Duration = Duration::from_secs(5);
const ACCESS_LOG_BYTES: u64 = 16 << 20;
const ACCESS_LOGS: u32 = 4;

/// Takes back what the role said of itself, however it ended: after a panic too
/// nobody may wait for acknowledgements of a balancer that is gone.
struct Down(Arc<LbRole>);

impl Drop for Down {
    fn drop(&mut self) {
        self.0.routed.send_replace(None);
        self.0.balancer.send_replace(None);
        self.0.host.soft.set_serving(self.0.role, false);
        self.0.host.soft.acknowledge_here(self.0.role, None);
        if self.0.role == Role::Lb {
            self.0.host.soft.update(|mine| mine.loads.clear());
        }
    }
}

/// A balancer of a node.
pub struct LbRole {
    host: Arc<Host>,
    role: Role,
    cache: Arc<dyn Cache>,
    routed: watch::Sender<Option<Routed>>,
    balancer: watch::Sender<Option<Arc<Balancer>>>,
    /// Rung when there are other certificates of the cluster's here.
    certified: Notify,
}

impl NodeRole for LbRole {
    fn role(&self) -> Role {
        self.role
    }

    fn tasks(self: Arc<Self>) -> Vec<ChildSpec> {
        vec![ChildSpec::task(self.role.name(), move |shutdown| Arc::clone(&self).run(shutdown))]
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        let orders = move |shutdown| orders::run(Arc::clone(&self.host), shutdown);
        vec![ChildSpec::task("certificates", orders).role(Role::Lb)]
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(listing::answer(&self.host, request))
    }

    /// True at once without a balancer.
    fn routes_by(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        version: u64,
    ) -> BoxFuture<'_, bool> {
        let mut routed = self.routed.subscribe();
        async move {
            let reached = routed.wait_for(|routed| match routed {
                None => true,
                Some(routed) => {
                    routed.get(&node).is_some_and(|known| *known >= (incarnation, version))
                }
            });
            matches!(timeout(ACKNOWLEDGE, reached).await, Ok(Ok(_)))
        }
        .boxed()
    }

    fn findings(&self, state: &State, _view: &View) -> Vec<Finding> {
        let mut findings = match &*self.balancer.borrow() {
            Some(balancer) => closed_ports(balancer.closed()),
            None => Vec::new(),
        };
        if self.role == Role::Lb {
            findings.extend(listing::findings(state));
        }
        findings
    }

    fn metrics(&self, out: &mut String) {
        let metrics = self.balancer.borrow().as_ref().map(|balancer| balancer.metrics());
        if let Some(metrics) = metrics {
            metrics::render(&metrics, &self.host.control.state(), out);
        }
    }

    fn not_ready(&self) -> Option<String> {
        let runs = self.balancer.borrow().is_some();
        (!runs).then(|| "the balancer does not run".to_owned())
    }
}

impl LbRole {
    /// The balancer of the role `lb`. It asks the cache about requests of apps that say so.
    pub fn new(host: &Arc<Host>, cache: &Arc<dyn Cache>) -> Arc<Self> {
        Self::of(Role::Lb, host, cache)
    }

    /// That of the role `cdn`, which asks the cache about every request.
    pub fn of_edge(host: &Arc<Host>, cache: &Arc<dyn Cache>) -> Arc<Self> {
        Self::of(Role::Cdn, host, cache)
    }

    fn of(role: Role, host: &Arc<Host>, cache: &Arc<dyn Cache>) -> Arc<Self> {
        let (routed, balancer) = (watch::Sender::new(None), watch::Sender::new(None));
        let (host, cache, certified) = (Arc::clone(host), Arc::clone(cache), Notify::new());
        Arc::new(Self { host, role, cache, routed, balancer, certified })
    }

    /// Where the balancer listens, and where it keeps its files.
    fn config(&self) -> LbConfig {
        let node = &self.host;
        let settings = &node.settings;
        let site = [
            (HTTP_PORT.alias(settings.ports.http, settings), false),
            (HTTPS_PORT.alias(settings.ports.https, settings), true),
        ];
        let (http, https, others, log, bodies) = match self.role {
            Role::Cdn => (CDN_PORT, None, Vec::new(), "logs/access-cdn.log", "bodies-cdn"),
            _ => {
                let others = site.into_iter().filter_map(|(at, tls)| Some((at?, tls))).collect();
                (HTTP_PORT, Some(HTTPS_PORT.address(settings)), others, "logs/access.log", "bodies")
            }
        };
        LbConfig {
            https,
            others,
            access_log: AccessLog::File {
                path: node.data.join(log),
                max_bytes: ACCESS_LOG_BYTES,
                keep: ACCESS_LOGS,
            },
            buffer_directory: Some(node.data.join(bodies)),
            cache: Some(Arc::clone(&self.cache)),
            ..LbConfig::new(node.id, node.dc(), http.address(settings))
        }
    }

    /// Balances until told to stop, or until the balancer fails.
    async fn run(self: Arc<Self>, mut shutdown: Shutdown) -> TaskResult {
        let node = &self.host;
        // From here on nothing is acknowledged that the balancer does not route by.
        let _down = Down(Arc::clone(&self));
        self.routed.send_replace(Some(Routed::new()));
        let balancer = Balancer::start(self.config(), Some(node.mesh.clone()))
            .map_err(|error| error.failure().to_string())?;
        let balancer = Arc::new(balancer);
        self.balancer.send_replace(Some(Arc::clone(&balancer)));
        node.soft.set_serving(self.role, true);
        let ended = tokio::select! {
            reason = balancer.failed() => Err(reason),
            () = self.keep_table(node, &balancer) => Err("the table is no longer kept".to_owned()),
            () = kept::keep(node, &self.certified), if self.role == Role::Lb => Err("certificates are no longer kept".to_owned()),
            () = tell_loads(node, &balancer), if self.role == Role::Lb => Err("the load is no longer told".to_owned()),
            () = shutdown.requested() => Ok(()),
        };
        self.balancer.send_replace(None);
        // From here on nobody waits for what it acknowledges.
        node.soft.set_serving(self.role, false);
        if let Some(balancer) = Arc::into_inner(balancer) {
            balancer.stop(DRAIN).await;
        }
        ended.map_err(Into::into)
    }

    /// Keeps the balancer's table at what is known. Never ends.
    async fn keep_table(&self, node: &Host, balancer: &Balancer) {
        let mut state = node.control.watch_state();
        let mut members = node.membership.watch();
        let mut mine = node.soft.watch_mine();
        let mut others = node.soft.watch_others();
        let mut avoided = BTreeMap::new();
        let mut certified = None;
        let mut look_again = tokio::time::interval(CERTIFICATES);
        look_again.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut look_at_files = false;
        loop {
            let (now, view) =
                (state.borrow_and_update().clone(), members.borrow_and_update().clone());
            mine.mark_unchanged();
            others.mark_unchanged();
            let soft = node.soft.all();
            for member in view.members.values() {
                let avoid = member.state != MemberState::Alive;
                if avoided.insert(member.node, avoid) != Some(avoid) {
                    balancer.avoid_node(member.node, avoid);
                }
            }
            let local = |id| node.offers.instance_address(id);
            let mut table = table::routing_table(node.id, &now, &view, &soft, local);
            if self.role == Role::Cdn {
                table.apps.iter_mut().for_each(|app| app.cached = true);
            }
            let domains: Vec<String> =
                table.apps.iter().flat_map(|app| app.domains.iter().cloned()).collect();
            if !balancer.update(table).await {
                tracing::error!("a data-plane thread did not take the routing table");
                tokio::time::sleep(UPDATE_AGAIN).await;
                continue;
            }
            let proofs = now.proofs.iter();
            balancer
                .set_proofs(proofs.map(|(it, proof)| (it.clone(), proof.answer.clone())).collect());
            if let Some(last) = now.proofs.values().map(|proof| proof.index).max()
                && self.role == Role::Lb
            {
                node.soft.update(|mine| mine.proves = last);
            }
            let same = certified.as_ref().is_some_and(|(known, _)| *known == domains);
            if !same || look_at_files {
                look_at_files = false;
                let files = certificates::fingerprint(&node.data).await;
                let now = Some((domains, files));
                if certified != now {
                    certified = now;
                    let domains = certified.as_ref().map_or(&[][..], |(domains, _)| domains);
                    certificates::install(&node.data, domains, balancer).await;
                }
            }
            let routed: Routed =
                soft.values().map(|told| (told.node, (told.incarnation, told.version))).collect();
            if let Some((_, version)) = routed.get(&node.id) {
                node.soft.acknowledge_here(self.role, Some(*version));
            }
            self.routed.send_replace(Some(routed));
            tokio::select! {
                _ = state.changed() => {}
                _ = members.changed() => {}
                _ = mine.changed() => {}
                _ = others.changed() => {}
                _ = look_again.tick() => look_at_files = true,
                () = self.certified.notified() => look_at_files = true,
            }
        }
    }
}

/// Tells the leader how much there is to do. Never ends.
async fn tell_loads(node: &Host, balancer: &Balancer) {
    let since_ms = now_ms();
    let mut due = tokio::time::interval(TELL_LOADS);
    due.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        due.tick().await;
        let state = node.control.state();
        let loads = match load::is_asked_for(&state) {
            true => load::loads(&balancer.metrics(), since_ms, &state),
            false => Vec::new(),
        };
        node.soft.update(|mine| mine.loads = loads);
    }
}
