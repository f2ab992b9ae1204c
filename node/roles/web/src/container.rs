//! Decides whether an image runs as a container, and what that container reaches.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use rung_bundle::manifest::project::Completion;
use rung_bundle::manifest::{Container, UrlPart};
use rung_isolation::{ContainerRequest, Link, Peers, Routes};
use rung_proto::InstanceId;

use crate::instance::off_thread;
use crate::role::Shared;
use crate::{InstanceSpec, WebRole, procfs};

/// The variables in which roles provide their addresses.
const STORES: [&str; 6] =
    ["CACHE_URL", "CDN_URL", "DATABASE_URL", "FILES_LOCAL_ENDPOINT", "QUEUE_URL", "REDIS_URL"];

pub(crate) type FindPeers = Box<dyn Fn(&InstanceSpec) -> Option<Arc<dyn Peers>> + Send + Sync>;

/// Why a container does not start, or gets no requests.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ContainerError {
    #[error("[image] hosts needs the variable {0}")]
    Unset(String),
    #[error(
        "nothing listens on port {0} in the container; if the app uses another, set `[web] port`"
    )]
    NotListening(u16),
    #[error("port {0} is open only on the container's loopback; make the server listen on 0.0.0.0")]
    LoopbackOnly(u16),
}

impl WebRole {
    /// Why this node cannot run containers.
    pub fn container_error(&self) -> Option<String> {
        self.shared.isolator.container_error().map(ToString::to_string)
    }

    /// Tests the network of this node's containers, and returns a fault with its remedy.
    pub async fn container_network_fault(&self) -> Option<(String, String)> {
        // Callers wait here, where they can time out, instead of delaying the starts of containers.
        static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let (turn, network) = (TURN.lock().await, self.shared.isolator.network());
        let check = move || {
            let _turn = turn;
            network.check().err().map(|it| (it.to_string(), it.remedy()))
        };
        off_thread(check).await
    }

    /// Whether this node has the files of a container. Blocks.
    pub fn has_run_containers(&self) -> bool {
        self.shared.releases.has_container_layers()
    }

    /// The address of a running container, whatever its health.
    pub fn container_ip(&self, id: InstanceId) -> Option<IpAddr> {
        *self.shared.gates.borrow().get(&id)?.container_ip.borrow()
    }

    /// Sets how the services of a project reach each other. Only the first call has an effect.
    pub fn connect_services(
        &self,
        peers: impl Fn(&InstanceSpec) -> Option<Arc<dyn Peers>> + Send + Sync + 'static,
    ) {
        self.shared.peers.get_or_init(|| Box::new(peers));
    }
}

impl Shared {
    /// A release that does not require its container keeps the form in which it has run here.
    pub fn is_container(&self, spec: &InstanceSpec) -> bool {
        let Some(settings) = spec.manifest.container() else { return false };
        let is_unpacked =
            |is_mapped| spec.layers.iter().all(|it| self.releases.has(*it, is_mapped));
        settings.is_required
            || is_unpacked(true)
            || self.isolator.container_error().is_none() && !is_unpacked(false)
    }
}

pub(crate) fn request(
    shared: &Shared,
    spec: &InstanceSpec,
    settings: &Container,
    port: Option<u16>,
) -> Result<ContainerRequest, ContainerError> {
    let (manifest, mut settings, mut routes) =
        (&spec.manifest, settings.clone(), Routes::default());
    let address_in = |value: &str| UrlPart::Address.of(value).unwrap_or_else(|| value.to_owned());
    let stores = STORES.into_iter().filter(|_| spec.service.is_none());
    for variable in manifest.links().map(|(name, _)| name.as_str()).chain(stores) {
        let local = spec.env.get(variable).and_then(|it| address_in(it).parse::<SocketAddr>().ok());
        let local = local.filter(|it| it.ip().is_loopback() && !routes.local.contains(it));
        routes.local.extend(local);
    }
    for (name, port, variable) in &settings.hosts {
        let value = spec.env.get(variable).or(manifest.env.get(variable));
        let value = value.ok_or_else(|| ContainerError::Unset(variable.clone()))?;
        routes.hosts.insert((name.clone(), *port), address_in(value));
    }
    routes.peers = shared.peers.get().and_then(|find| find(spec));
    let mut options = spec.service.as_ref().map(|it| it.options.clone()).unwrap_or_default();
    if spec.run.is_some() {
        // The service's name leads to its running instance.
        (options.completion, options.own_names) = (Completion::Restart, Vec::new());
    }
    // An image's check is meant for its server, not for the other processes that share the image.
    settings
        .healthcheck
        .take_if(|_| spec.run.is_some() || port.is_none() && spec.service.is_none());
    Ok(ContainerRequest { settings, options, port, routes })
}

/// Checks that the node can reach the port of a starting container. Returns whether that needed a
/// new relay. Blocks.
pub(crate) fn locate_server(
    link: &Link,
    port: u16,
    may_relay: bool,
) -> Result<bool, ContainerError> {
    let mut listeners = link.sockets();
    listeners.retain(|it| it.state == procfs::LISTEN && it.local.port() == port);
    if listeners.is_empty() {
        return Err(ContainerError::NotListening(port));
    }
    if listeners.iter().any(|it| !it.local.ip().is_loopback()) {
        return Ok(false);
    }
    let relayed = may_relay.then(|| link.relay_to_loopback(port).ok());
    relayed.flatten().ok_or(ContainerError::LoopbackOnly(port))
}
