//! The ports of `--http` and `--https`, which a node's load balancer and its edge cannot share.
//!
//! They belong to the load balancer, which also serves `cdn.DOMAIN`. The edge opens them only on a
//! node without the role `lb`, because browsers and ACME validation use no other ports.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rung_host::machine::settings::Settings;
use rung_host::{HTTP_PORT, HTTPS_PORT, Host, PortSpec};
use rung_proto::Role;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

const EDGE_HTTP_PORT: PortSpec = PortSpec::public(8081);
const EDGE_HTTPS_PORT: PortSpec = PortSpec::public(8444);
/// How long a listener waits for the other one to stop. Then it tries to bind anyway.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(8);

/// The HTTP and the HTTPS port that a role always has.
pub fn own_ports(role: Role) -> (PortSpec, PortSpec) {
    if role == Role::Cdn { (EDGE_HTTP_PORT, EDGE_HTTPS_PORT) } else { (HTTP_PORT, HTTPS_PORT) }
}

/// The address of a role's own HTTPS port. An edge has none if `--http` or `--https` names that
/// port, because it is then a site port.
pub fn own_https(role: Role, settings: &Settings) -> Option<SocketAddr> {
    let address = own_ports(role).1.address(settings);
    let is_site_port = [settings.ports.http, settings.ports.https].contains(&Some(address.port()));
    (role != Role::Cdn || !is_site_port).then_some(address)
}

/// Shared by the two roles of a node.
#[derive(Default)]
pub struct SitePorts {
    /// The listener outlives the role while it drains.
    lb_runs: watch::Sender<bool>,
    holder: Arc<Mutex<()>>,
}

/// The site ports of one listener. Drop it after they are closed.
pub struct Claim {
    /// Each with whether it speaks TLS.
    pub addresses: Vec<(SocketAddr, bool)>,
    _holder: Option<OwnedMutexGuard<()>>,
}

impl SitePorts {
    pub fn set_lb_runs(&self, runs: bool) {
        self.lb_runs.send_replace(runs);
    }

    pub fn watch_lb(&self) -> watch::Receiver<bool> {
        self.lb_runs.subscribe()
    }

    /// The site ports that a role's listener should have open now.
    pub fn wanted(&self, role: Role, host: &Host) -> Vec<(SocketAddr, bool)> {
        let has_lb = || *self.lb_runs.borrow() || host.control.state().owns(host.id, Role::Lb);
        if role == Role::Cdn && has_lb() {
            return Vec::new();
        }
        let (settings, (http, _)) = (&host.settings, own_ports(role));
        let (http, own_https) = (http.address(settings), own_https(role, settings));
        [(settings.ports.http, false), (settings.ports.https, true)]
            .into_iter()
            .filter_map(|(port, tls)| Some((SocketAddr::new(http.ip(), port?), tls)))
            .filter(|&(address, tls)| Some(address) != if tls { own_https } else { Some(http) })
            .collect()
    }

    /// Waits until the other listener has closed the ports that this one wants.
    pub async fn claim(&self, role: Role, host: &Host) -> Claim {
        let addresses = self.wanted(role, host);
        if addresses.is_empty() {
            return Claim { addresses, _holder: None };
        }
        let released = Arc::clone(&self.holder).lock_owned();
        Claim { addresses, _holder: tokio::time::timeout(HANDOVER_TIMEOUT, released).await.ok() }
    }
}
