//! The actor that owns a balancer and reports its load. Its children update the routing table and
//! the certificate files, so a crash of one of them interrupts no request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rung_host::PORT_POLL_INTERVAL;
use rung_host::machine::clock::now_ms;
use rung_host::machine::settings::Settings;
use rung_lb::{Balancer, LbConfig, LbError};
use rung_proto::Role;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult};
use tokio::task::AbortHandle;

use crate::site_ports::Claim;
use crate::{LbRole, Routed, load, routes};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long open requests may take when the balancer stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The same after a crash, when new clients are waiting for the next balancer.
const CRASH_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const ROUTES_STOP_TIMEOUT: Duration = Duration::from_secs(1);

enum ListenerMessage {
    ReportDue,
    /// Only while an additional address is closed.
    PollClosed,
    /// Only for an edge: the node may have gained or lost its load balancer.
    RolesChanged,
    /// A data-plane thread has exited, for this reason.
    Failed(String),
}

struct Listener {
    role: Arc<LbRole>,
    /// When the balancer's counters started.
    since_ms: u64,
    /// The child and the task that hold the balancer.
    users: Option<(Child, AbortHandle)>,
    site_ports: Option<Claim>,
}

pub fn spec(role: Arc<LbRole>) -> ChildSpec {
    ChildSpec::actor(role.role.name(), move |_| Listener {
        role: Arc::clone(&role),
        since_ms: now_ms(),
        users: None,
        site_ports: None,
    })
}

impl Actor for Listener {
    type Message = ListenerMessage;

    async fn started(&mut self, cx: &Context<ListenerMessage>) -> TaskResult {
        let (role, host) = (&self.role, &self.role.host);
        let site_ports = &role.shared.site_ports;
        if role.role == Role::Lb {
            site_ports.set_lb_runs(true);
        } else {
            cx.watch(host.control.watch_state(), || ListenerMessage::RolesChanged);
            cx.watch(site_ports.watch_lb(), || ListenerMessage::RolesChanged);
        }
        let claim = self.site_ports.insert(site_ports.claim(role.role, host).await);
        // From here on, only what the balancer routes by is acknowledged.
        role.routed.send_replace(Some(Routed::new()));
        let (mut config, mesh) = (role.config(claim), host.mesh.clone());
        add_second_ip_version(&mut config, &host.settings);
        if role.role == Role::Lb {
            add_floating_addresses(&mut config, &host.settings);
            let has_delay = !host.settings.shutdown_delay().is_zero();
            host.soft.update(|mine| mine.lb_closes_late = has_delay);
        }
        // Without its routes and certificates, the balancer would respond with 404.
        config.starts_paused = true;
        let http = config.http;
        let started = tokio::task::spawn_blocking(move || Balancer::start(config, Some(mesh)));
        let started = started.await?;
        match &started {
            Err(LbError::Listen { address, source }) => {
                role.port.report_closed(*address, source.to_string()).await
            }
            Err(error) => role.port.report_closed(http, error.to_string()).await,
            Ok(_) => {}
        }
        let balancer = Arc::new(started.map_err(|error| error.failure())?);
        role.port.keep(Some(Arc::clone(&balancer)));
        for (address, error) in balancer.closed() {
            role.port.report_closed(*address, error.to_string()).await;
        }
        if !balancer.closed().is_empty() {
            cx.every(PORT_POLL_INTERVAL, || ListenerMessage::PollClosed);
        }
        host.soft.set_serving(role.role, true);
        let files = role.shared.certificate_files.subscribe();
        let routes = cx.child(routes::spec(Arc::clone(role), Arc::clone(&balancer), files));
        let failure = cx.pipe(async move { ListenerMessage::Failed(balancer.failed().await) });
        self.users = Some((routes, failure));
        cx.every(REPORT_INTERVAL, || ListenerMessage::ReportDue);
        Ok(())
    }

    async fn handle(
        &mut self,
        message: ListenerMessage,
        cx: &Context<ListenerMessage>,
    ) -> TaskResult {
        match message {
            ListenerMessage::Failed(reason) => return Err(reason.into()),
            ListenerMessage::PollClosed => {
                if self.role.port.is_released().await {
                    // The supervisor starts it again, with that port.
                    cx.finish();
                }
            }
            ListenerMessage::RolesChanged => {
                let wanted = self.role.shared.site_ports.wanted(self.role.role, &self.role.host);
                if self.site_ports.as_ref().is_some_and(|claim| claim.addresses != wanted) {
                    // The supervisor starts it again, with the other ports.
                    cx.finish();
                }
            }
            ListenerMessage::ReportDue => {
                let state = self.role.host.control.state();
                let balancer = self.role.port.server().filter(|_| load::is_asked_for(&state));
                let loads = balancer.map(|it| load::loads(&it.metrics(), self.since_ms, &state));
                let LbRole { host, shared, role, .. } = &*self.role;
                shared.loads.publish(host, load::Source::of(*role), loads.unwrap_or_default());
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, cx: &Context<ListenerMessage>) {
        if let Some((routes, failure)) = self.users.take() {
            failure.abort();
            routes.stop(ROUTES_STOP_TIMEOUT).await;
        }
        self.role.host.soft.set_serving(self.role.role, false);
        if let Some(balancer) = self.role.port.take().await {
            balancer.stop(if cx.is_stopping() { DRAIN_TIMEOUT } else { CRASH_DRAIN_TIMEOUT }).await;
        }
    }
}

/// Opens every port also on the node's other public address, if it has one.
fn add_second_ip_version(config: &mut LbConfig, settings: &Settings) {
    for (first, tls) in listeners(config) {
        config.others.extend(settings.second_listener(first).map(|second| (second, tls)));
    }
}

/// Opens every port also on each floating address, unless a listener already covers it.
fn add_floating_addresses(config: &mut LbConfig, settings: &Settings) {
    config.floating.clone_from(&settings.floating);
    for (own, tls) in listeners(config) {
        for address in settings.floating.iter().map(|ip| SocketAddr::new(*ip, own.port())) {
            let is_wildcard = own.ip().is_unspecified() && (own.is_ipv6() || address.is_ipv4());
            if !is_wildcard && !listeners(config).contains(&(address, tls)) {
                config.others.push((address, tls));
            }
        }
    }
}

/// Each address, with whether it speaks TLS.
fn listeners(config: &LbConfig) -> Vec<(SocketAddr, bool)> {
    let mut all = vec![(config.http, false)];
    all.extend(config.https.map(|address| (address, true)));
    all.extend(&config.others);
    all
}

/// Even after a kill, no node may wait for acknowledgements of a balancer that is gone.
impl Drop for Listener {
    fn drop(&mut self) {
        let LbRole { host, role, routed, port, shared, .. } = &*self.role;
        routed.send_replace(None);
        port.withdraw();
        host.soft.set_serving(*role, false);
        host.soft.acknowledge_here(*role, None);
        if *role == Role::Lb {
            shared.site_ports.set_lb_runs(false);
            host.soft.update(|mine| mine.lb_closes_late = false);
        }
        shared.loads.publish(host, load::Source::of(*role), Vec::new());
    }
}
