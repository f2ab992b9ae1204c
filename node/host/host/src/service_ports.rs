//! The loopback listeners through which this node's apps reach private services.
//!
//! A listener is bound before a process gets its address, and stays open while such a process
//! exists, even if its load balancer restarts. No other program can take the address meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::{Arc, Mutex, PoisonError};

use rung_bundle::manifest::ServiceLink;
use rung_proto::{Code, Failure};

use crate::{Host, PortSpec};

/// Between the ports of instances and the kernel's ephemeral ports.
const FIRST_PORT: u16 = 30_000;
const PORTS: u16 = 2_700;

type Listeners = BTreeMap<String, Arc<TcpListener>>;

#[derive(Default)]
pub(crate) struct ServicePorts {
    listeners: Mutex<Listeners>,
    bound: tokio::sync::watch::Sender<()>,
}

impl Host {
    /// The URL of a service for the processes of this node.
    #[tracing::instrument(skip(self), err(level = "warn"))]
    pub(crate) fn service_url(&self, link: &ServiceLink) -> Result<String, Failure> {
        let failed = |error: io::Error| {
            let what = format!("cannot open a port for the private service {}", link.app);
            Failure::new(Code::PortTaken, what).because(error)
        };
        let ports = &self.offers.service_ports;
        let mut listeners = ports.listeners.lock().unwrap_or_else(PoisonError::into_inner);
        if !listeners.contains_key(&link.app) {
            let ip = PortSpec::loopback(0).address(&self.settings).ip();
            listeners.insert(link.app.clone(), Arc::new(bind(ip, &link.app).map_err(failed)?));
            ports.bound.send_replace(());
        }
        let address = listeners[&link.app].local_addr().map_err(failed)?;
        Ok(format!("{}://{address}", if link.is_tcp { "tcp" } else { "http" }))
    }

    /// Signaled when a listener is added.
    pub fn watch_service_listeners(&self) -> tokio::sync::watch::Receiver<()> {
        self.offers.service_ports.bound.subscribe()
    }

    /// Releases the listeners that no process here needs, and returns the others by service.
    pub fn used_service_listeners(&self) -> BTreeMap<String, Arc<TcpListener>> {
        let ports = &self.offers.service_ports;
        let mut listeners = ports.listeners.lock().unwrap_or_else(PoisonError::into_inner);
        // Read under the lock, so the state is not older than the one that a listener was bound for.
        let (state, mine) = (self.control.state(), self.soft.mine());
        let placed = state.service_uses().filter(|(node, _)| *node == self.id).map(|it| it.1);
        let running = mine.instances.iter().flat_map(|it| state.services_of(&it.app, it.release));
        let used: BTreeSet<&str> = placed.chain(running).collect();
        listeners.retain(|service, _| used.contains(service.as_str()));
        listeners.clone()
    }
}

/// Binds the port that the service's name determines, or else the next free one.
fn bind(ip: IpAddr, service: &str) -> io::Result<TcpListener> {
    let [high, low, ..] = *blake3::hash(service.as_bytes()).as_bytes();
    let start = u16::from_be_bytes([high, low]) % PORTS;
    for offset in start..start + PORTS {
        match TcpListener::bind((ip, FIRST_PORT + offset % PORTS)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}
