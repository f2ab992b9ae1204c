//! The network of containers: a veth pair for each, and the kernel's NAT for outbound traffic.
//!
//! Isolation does not depend on the node's firewall, which an operator may reload at any time. Each
//! container filters in its own namespace, and BPF programs keep apps from source off the veths.

mod dns;
mod link;
mod nat;
mod relay;
mod tool;

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

pub use dns::answer_locally;
pub(crate) use dns::resolver_config;
pub use link::Link;
pub(crate) use link::Ports;
pub use relay::{Peers, Routes, forward, reset};
use rung_net::{PoolConfig, WorkerPool};

use self::nat::Nat;

/// The start of the name of each veth on the node's side.
const INTERFACE_PREFIX: &str = "vrung";
/// The subnet has 16 bits, and each container gets four addresses.
const SLOTS: u16 = 1 << 14;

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

/// The node's side. The machine is not changed until the first container starts.
#[derive(Default)]
pub(crate) struct NodeNetwork(Mutex<Option<Active>>);

struct Active {
    nat: Nat,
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
    /// Creates the namespaces of a container whose root is `user`. Blocks.
    pub fn attach(
        &self,
        user: u32,
        is_sandboxed: bool,
        ports: Ports,
    ) -> Result<Link, NetworkError> {
        let mut locked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let active = match &mut *locked {
            Some(active) => active,
            none => none.insert(Active {
                nat: Nat::install()?,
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
        let (subnet, has_ipv6, taken) =
            (active.nat.subnet, active.nat.has_ipv6, nat::interfaces("ipv4"));
        let numbers = (1..=SLOTS).map(|it| (active.last_slot + it) % SLOTS);
        let mut slots = numbers.map(|number| Slot { subnet, number, has_ipv6 });
        let slot =
            slots.find(|it| !taken.contains(&it.interface())).ok_or(NetworkError::NoSubnet)?;
        active.last_slot = slot.number;
        let runtimes = Vec::from_iter(active.relays.runtimes());
        let runtime = runtimes[usize::from(slot.number) % runtimes.len()].clone();
        let tasks = active.tasks.clone();
        drop(locked);
        Link::create(slot, (user, is_sandboxed), ports, (runtime, tasks))
    }

    pub fn maintain(&self) -> Result<(), NetworkError> {
        let mut locked = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locked.as_mut().map_or(Ok(()), |active| active.nat.maintain())
    }
}
