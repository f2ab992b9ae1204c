//! The role `dns` on a node: runs the name server while the node has the role, and keeps
//! its zones current.

mod lookup;
mod metrics;
mod requests;
mod zones;

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest, Verb};
use rung_control_plane::{State, View};
use rung_dns::{DnsConfig, DnsServer};
use rung_host::doctor::closed_ports;
use rung_host::role::json;
use rung_host::role_log::LogTargets;
use rung_host::{Host, NodeRole, PortSpec};
use rung_proto::Role;
use rung_proto::api::Finding;
use rung_runtime::{ChildSpec, Shutdown, TaskResult};

/// Whose log lines are those of the role.
pub const LOGS: LogTargets = (Role::Dns, &["rung_dns", "rung_dns_role"]);

const DNS_PORT: PortSpec = PortSpec::public(5300);

/// The name server of a node.
pub struct DnsRole {
    host: Arc<Host>,
    server: Mutex<Option<Arc<DnsServer>>>,
}

impl NodeRole for DnsRole {
    fn role(&self) -> Role {
        Role::Dns
    }

    fn tasks(self: Arc<Self>) -> Vec<ChildSpec> {
        vec![ChildSpec::task("dns", move |shutdown| Arc::clone(&self).run(shutdown))]
    }

    fn findings(&self, _state: &State, _view: &View) -> Vec<Finding> {
        let server = self.server.lock().unwrap_or_else(PoisonError::into_inner).clone();
        server.map_or_else(Vec::new, |server| closed_ports(server.closed()))
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(async move {
            let (verb, path) = request.parts();
            match (verb, &path[..]) {
                (Verb::Get, ["addresses", name]) => json(&lookup::ask(&self.host, name).await?),
                _ => requests::answer(&self.host.control.state(), &request),
            }
        })
    }

    fn metrics(&self, out: &mut String) {
        let server = self.server.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(metrics) = server.map(|server| server.metrics()) {
            metrics::render(&metrics, out);
        }
    }
}

impl DnsRole {
    pub fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host), server: Mutex::default() })
    }

    fn keep(&self, server: Option<Arc<DnsServer>>) {
        *self.server.lock().unwrap_or_else(PoisonError::into_inner) = server;
    }

    /// Answers until told to stop, or until the server fails.
    async fn run(self: Arc<Self>, mut shutdown: Shutdown) -> TaskResult {
        let host = &self.host;
        let mut config = DnsConfig::new(DNS_PORT.address(&host.settings));
        config.others.extend(DNS_PORT.alias(host.settings.ports.dns, &host.settings));
        let server = DnsServer::start(config).map_err(|error| error.to_string())?;
        let server = Arc::new(server);
        self.keep(Some(Arc::clone(&server)));
        host.soft.set_serving(Role::Dns, true);
        let _down = Down(Arc::clone(host));
        let ended = tokio::select! {
            reason = server.failed() => Err(reason),
            () = keep_zones(host, &server) => Err("the zones are no longer kept".to_owned()),
            () = shutdown.requested() => Ok(()),
        };
        self.keep(None);
        if let Some(server) = Arc::into_inner(server) {
            server.stop().await;
        }
        ended.map_err(Into::into)
    }
}

/// Takes back what the role said of itself, however it ended.
struct Down(Arc<Host>);

impl Drop for Down {
    fn drop(&mut self) {
        self.0.soft.set_serving(Role::Dns, false);
    }
}

async fn keep_zones(host: &Host, server: &DnsServer) {
    let mut state = host.control.watch_state();
    let mut members = host.membership.watch();
    loop {
        let now = state.borrow_and_update().clone();
        let zones = zones::zones(host.id, &now, &members.borrow_and_update().clone());
        match server.update(zones) {
            Err(error) => {
                tracing::warn!(%error, "the zones could not be replaced; the last ones are served");
            }
            Ok(_) => {
                if let Some(last) = now.proofs.values().map(|proof| proof.index).max() {
                    host.soft.update(|mine| mine.proves_names = last);
                }
            }
        }
        tokio::select! {
            _ = state.changed() => {}
            _ = members.changed() => {}
        }
    }
}
