//! The network of containers: a veth pair for each, and the kernel's NAT for outbound traffic.
//!
//! Isolation does not depend on the node's firewall, which an operator may reload at any time. Each
//! container filters in its own namespace, and BPF programs keep apps from source off the veths.

mod check;
mod dns;
mod firewall;
mod forwarding;
mod interfaces;
mod link;
mod nat;
mod relay;
mod tool;

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::sync::OnceLock;
use std::time::Duration;

pub use check::NetworkFault;
pub use dns::answer_locally;
pub(crate) use dns::resolver_config;
pub use link::Link;
pub(crate) use link::Ports;
use parking_lot::Mutex;
pub use relay::{Peers, Routes, forward, reset};
use rung_net::{PoolConfig, WorkerPool};
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use tokio::net::UdpSocket;
use tokio::sync::watch;

use self::nat::Nat;

/// The start of the name of each veth on the node's side.
const INTERFACE_PREFIX: &str = "vrung";
/// The subnet has 16 bits, and each container gets four addresses.
const SLOTS: u16 = 1 << 14;
/// How long containers can lack outbound traffic after a reload of the firewall.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Combines a burst of changes into one pass.
const SETTLE_DELAY: Duration = Duration::from_millis(200);

/// Why a container has no network.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("`{0}` is missing; install the packages iproute2 and nftables, and restart rungd")]
    Missing(&'static str),
    #[error("`{0}` failed: {1}")]
    Tool(&'static str, String),
    #[error(
        "no subnet for containers is free; set RUNG_CONTAINER_SUBNET to one such as 10.214.0.0/16"
    )]
    NoSubnet,
    #[error("cannot create a user namespace with 65536 IDs: {0}")]
    Namespace(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The node's side. The machine is changed only while it has containers.
#[derive(Default)]
pub struct NodeNetwork {
    state: Mutex<State>,
    /// Whether there may be changes to maintain or undo.
    is_in_use: watch::Sender<bool>,
    events: OnceLock<io::Result<UdpSocket>>,
}

#[derive(Default)]
struct State {
    nat: Nat,
    /// Those of this node. The kernel removes each once its last connection has closed.
    veths: BTreeSet<String>,
    active: Option<Active>,
}

struct Active {
    subnet: Ipv4Addr,
    /// Slots are used in turn, so that a stale address does not lead to another container.
    last_slot: u16,
    relays: WorkerPool,
    tasks: rung_runtime::TaskSet,
}

/// The addresses of one container.
#[derive(Clone, Copy, Debug)]
struct Slot {
    subnet: Ipv4Addr,
    number: u16,
    has_ipv6: bool,
}

impl Slot {
    fn interface(self) -> String {
        format!("{INTERFACE_PREFIX}{}", self.number)
    }

    fn gateway(self) -> Ipv4Addr {
        (self.subnet.to_bits() + u32::from(self.number) * 4 + 1).into()
    }

    fn address(self) -> Ipv4Addr {
        (self.gateway().to_bits() + 1).into()
    }
}

impl NodeNetwork {
    /// On a node that supports containers, an earlier run may have left changes.
    pub(crate) fn new(is_supported: bool) -> Self {
        Self { is_in_use: watch::Sender::new(is_supported), ..Self::default() }
    }

    /// Creates the namespaces of a container whose root is `user`. Blocks.
    pub(crate) fn attach(
        &self,
        user: u32,
        is_sandboxed: bool,
        ports: Ports,
    ) -> Result<Link, NetworkError> {
        let (mut state, _machine) = (self.state.lock(), tool::lock_machine()?);
        self.is_in_use.send_replace(true);
        state.attach((user, is_sandboxed), ports)
    }

    /// Waits until [`Self::maintain`] is due.
    pub async fn changed(&self) {
        // The sender is a field, so this cannot fail.
        let _ = self.is_in_use.subscribe().wait_for(|it| *it).await;
        let Ok(events) = self.events.get_or_init(subscribe) else {
            return tokio::time::sleep(CHECK_INTERVAL).await;
        };
        let mut ignored = [0_u8; 1];
        if tokio::time::timeout(CHECK_INTERVAL, events.recv(&mut ignored)).await.is_ok() {
            tokio::time::sleep(SETTLE_DELAY).await;
            while events.try_recv(&mut ignored).is_ok() {}
        }
    }

    /// Adapts to the machine's network, or undoes all changes after its last container. Blocks.
    pub fn maintain(&self) {
        let mut state = self.state.lock();
        if !*self.is_in_use.borrow() {
            return;
        }
        match state.maintain() {
            Ok(is_in_use) => self.is_in_use.send_modify(|it| *it = is_in_use),
            Err(error) => tracing::warn!(%error, "cannot update the network of containers"),
        }
    }

    /// Undoes the changes when the node stops, unless another node needs them. Blocks.
    pub fn close(&self) {
        let veths = std::mem::take(&mut self.state.lock().veths);
        for name in veths {
            // The kernel may have removed it.
            let _ = tool::run("ip", &format!("link del {name}"), "");
        }
        self.maintain();
    }

    /// Tests the network if this node has containers. Blocks.
    ///
    /// # Errors
    /// With the first fault.
    pub fn check(&self) -> Result<(), NetworkFault> {
        let mut state = self.state.lock();
        let Some(subnet) = state.subnet_in_use() else { return Ok(()) };
        let _machine = tool::lock_machine().map_err(NetworkError::from)?;
        state.nat.apply(subnet)?;
        let user = rung_bundle::owners::unassigned(0);
        check::run(&state.attach((user, true), Ports::One(check::PROBE_PORT))?)
    }
}

impl State {
    /// `None` if this node has no container.
    fn subnet_in_use(&mut self) -> Option<Ipv4Addr> {
        self.veths = &self.veths & &interfaces::veths();
        self.active.as_ref().filter(|_| !self.veths.is_empty()).map(|it| it.subnet)
    }

    fn attach(&mut self, owner: (u32, bool), ports: Ports) -> Result<Link, NetworkError> {
        let current = self.subnet_in_use();
        let subnet = current.map_or_else(nat::choose_subnet, Ok)?;
        if current.is_none() || self.nat.has_ipv6 != nat::has_ipv6_route() {
            self.nat.apply(subnet)?;
        }
        let active = match &mut self.active {
            Some(active) => active,
            none => none.insert(Active {
                subnet,
                tasks: rung_runtime::TaskSet::new(),
                last_slot: rand::random_range(0..SLOTS),
                relays: WorkerPool::start(PoolConfig {
                    role: "relay",
                    threads: 0,
                    max_blocking_threads: 8,
                })?,
            }),
        };
        // Other nodes on this machine share the subnet.
        let (has_ipv6, taken) = (self.nat.has_ipv6, interfaces::veths());
        let numbers = (1..=SLOTS).map(|it| (active.last_slot + it) % SLOTS);
        let mut slots = numbers.map(|number| Slot { subnet, number, has_ipv6 });
        let slot =
            slots.find(|it| !taken.contains(&it.interface())).ok_or(NetworkError::NoSubnet)?;
        (active.subnet, active.last_slot) = (subnet, slot.number);
        self.veths.insert(slot.interface());
        let runtimes = Vec::from_iter(active.relays.runtimes());
        let runtime = runtimes[usize::from(slot.number) % runtimes.len()].clone();
        Link::create(slot, owner, ports, (runtime, active.tasks.clone()))
    }

    /// Returns whether the machine has containers.
    fn maintain(&mut self) -> Result<bool, NetworkError> {
        let _machine = tool::lock_machine()?;
        match self.subnet_in_use() {
            Some(subnet) => self.nat.apply(subnet)?,
            None if interfaces::veths().is_empty() => return self.nat.undo().map(|()| false),
            // Another node maintains the changes.
            None => self.nat = Nat::default(),
        }
        Ok(true)
    }
}

/// A socket that becomes readable when interfaces, their forwarding or the routing rules change.
fn subscribe() -> io::Result<UdpSocket> {
    let groups = [
        libc::RTNLGRP_LINK,
        libc::RTNLGRP_IPV4_NETCONF,
        libc::RTNLGRP_IPV4_RULE,
        libc::RTNLGRP_IPV6_NETCONF,
        libc::RTNLGRP_IPV6_RULE,
    ];
    let mask: u32 = groups.into_iter().map(|it| 1_u32 << (it - 1)).sum();
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
    rustix::net::bind(&socket, &SocketAddrNetlink::new(0, mask))?;
    // Netlink delivers datagrams too.
    UdpSocket::from_std(socket.into())
}
