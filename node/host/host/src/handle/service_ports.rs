//! The loopback listeners through which this node's apps reach private services.
//!
//! A listener is bound before a process gets its address, and stays open while such a process
//! exists, even if its load balancer restarts. No other program can take the address meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rung_bundle::manifest::ServiceLink;
use rung_proto::{Code, Failure};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

use crate::handle::host::Host;
use crate::machine::addresses::PortSpec;

/// Between the ports of instances and the kernel's ephemeral ports.
const FIRST_PORT: u16 = 30_000;
const PORTS: u16 = 2_700;
const BACKLOG: i32 = 1024;

type Listeners = BTreeMap<String, Arc<TcpListener>>;
type Guard = fn(BorrowedFd<'_>) -> io::Result<()>;

#[derive(Default)]
pub(crate) struct ServicePorts {
    listeners: Mutex<Listeners>,
    bound: tokio::sync::watch::Sender<()>,
    guard: OnceLock<Guard>,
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
        let mut listeners = ports.listeners.lock();
        if !listeners.contains_key(&link.app) {
            let ip = PortSpec::loopback(0).address(&self.settings).ip();
            let listener = bind(ip, &link.app, ports.guard.get().copied()).map_err(failed)?;
            listeners.insert(link.app.clone(), Arc::new(listener));
            ports.bound.send_replace(());
        }
        let address = listeners[&link.app].local_addr().map_err(failed)?;
        Ok(format!("{}://{address}", if link.is_tcp { "tcp" } else { "http" }))
    }

    /// Sets the function that restricts the clients of each new socket before it listens.
    pub fn guard_service_listeners(&self, guard: Guard) {
        let _ = self.offers.service_ports.guard.set(guard);
    }

    /// Signaled when a listener is added.
    pub fn watch_service_listeners(&self) -> tokio::sync::watch::Receiver<()> {
        self.offers.service_ports.bound.subscribe()
    }

    /// Releases the listeners that no process here needs, and returns the others by service.
    pub fn used_service_listeners(&self) -> BTreeMap<String, Arc<TcpListener>> {
        let ports = &self.offers.service_ports;
        let mut listeners = ports.listeners.lock();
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
fn bind(ip: IpAddr, service: &str, guard: Option<Guard>) -> io::Result<TcpListener> {
    let [high, low, ..] = *blake3::hash(service.as_bytes()).as_bytes();
    let start = u16::from_be_bytes([high, low]) % PORTS;
    for offset in start..start + PORTS {
        match listen(SocketAddr::new(ip, FIRST_PORT + offset % PORTS), guard) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

fn listen(address: SocketAddr, guard: Option<Guard>) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &address)?;
    guard.map_or(Ok(()), |guard| guard(socket.as_fd()))?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}
