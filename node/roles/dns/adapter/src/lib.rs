//! The role `dns` on a node: runs the name server while the node has the role, and keeps
//! its zones current.

mod checks;
mod geo;
mod lookup;
mod metrics;
mod notify;
mod provider;
mod registrar;
mod requests;
mod server;
mod starting;
mod transfers;
mod zones;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_api::Finding;
use rung_control_plane::{State, View};
use rung_dns::{DnsConfig, DnsServer};
use rung_host::{Host, NodeRole, Port, PortSpec};
use rung_proto::Role;
use rung_runtime::ChildSpec;
use tokio::sync::watch;

const DNS_PORT: PortSpec = PortSpec::public(5300);

/// The name server of a node.
pub struct DnsRole {
    host: Arc<Host>,
    port: Port<DnsServer>,
    geo: watch::Sender<geo::GeoStatus>,
    secrets: watch::Sender<transfers::Secrets>,
    /// Set after the server has the zones, so that a NOTIFY never precedes them.
    recipients: watch::Sender<Vec<notify::Recipient>>,
    notify_errors: watch::Sender<notify::Errors>,
}

impl NodeRole for DnsRole {
    fn role(&self) -> Role {
        Role::Dns
    }

    fn tasks(self: Arc<Self>) -> Vec<ChildSpec> {
        [geo::spec, transfers::spec, server::spec, notify::spec]
            .map(|spec| spec(Arc::clone(&self)))
            .into()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let config = self.config();
        [vec![config.listen], config.others].concat()
    }

    fn closed_ports(&self) -> Vec<Finding> {
        let is_owner = self.host.control.state().owns(self.host.id, self.role());
        if is_owner { self.port.findings() } else { Vec::new() }
    }

    fn findings(&self, state: &State, _view: &View) -> Vec<Finding> {
        let mut findings = Vec::new();
        findings.extend(registrar::findings(state));
        findings.extend(checks::of_cluster(&self.host, state));
        findings.extend(self.geo.borrow().finding());
        findings.extend(notify::findings(&self.notify_errors.borrow()));
        findings
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(requests::answer(&self.host, request))
    }

    fn metrics(&self, out: &mut String) {
        let server = self.port.server();
        if let Some(metrics) = server.map(|server| server.metrics()) {
            metrics::render(&metrics, out);
        }
    }
}

impl DnsRole {
    pub fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            port: Port::new(Role::Dns),
            geo: watch::Sender::default(),
            secrets: watch::Sender::default(),
            recipients: watch::Sender::default(),
            notify_errors: watch::Sender::default(),
        })
    }

    fn config(&self) -> DnsConfig {
        let host = &self.host;
        let mut config = DnsConfig::new(DNS_PORT.address(&host.settings));
        config.threads = host.limits.data_threads;
        config.others.extend(DNS_PORT.alias(host.settings.ports.dns, &host.settings));
        for first in [vec![config.listen], config.others.clone()].concat() {
            config.others.extend(host.settings.second_listener(first));
        }
        config
    }
}
