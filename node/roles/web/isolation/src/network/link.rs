//! The namespaces of one container, and its veth. The kernel removes them with their last user.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::{io, thread};

use rung_net::sockets::{Socket, parse_sockets};
use rung_runtime::TaskSet;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::interfaces::Family;
use super::nat::IPV6_PREFIX;
use super::relay::{self, INBOUND_PORT, NAME_SUBNET, RELAY, Routes};
use super::{NetworkError, Slot, dns, tool};
use crate::container::namespaces;
use crate::sandbox::ports;

/// The TCP ports to which the node may connect.
#[derive(Clone, Copy)]
pub(crate) enum Ports {
    None,
    One(u16),
    All,
}

/// The network of a container.
pub struct Link {
    slot: Slot,
    users: File,
    pub(super) namespace: Arc<File>,
    /// Marks relayed connections as the app's, so that the sandbox applies to them.
    pub(super) label: u32,
    pub(super) runtime: Handle,
    /// The node's, so that a relay can finish after its container.
    pub(super) tasks: TaskSet,
    /// Dropping it closes the relays' listeners.
    pub(super) stop: watch::Sender<()>,
    relayed_port: OnceLock<u16>,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.slot.fmt(f)
    }
}

impl Link {
    pub(super) fn create(
        slot: Slot,
        (user, is_sandboxed): (u32, bool),
        open: Ports,
        (runtime, tasks): (Handle, TaskSet),
    ) -> Result<Self, NetworkError> {
        let (users, namespace) = namespaces::create(user).map_err(NetworkError::Namespace)?;
        let (name, gateway, address) = (slot.interface(), slot.gateway(), slot.address());
        let (index, [high, low]) =
            (ports::label(slot.number.into(), is_sandboxed), slot.number.to_be_bytes());
        // With a fixed MAC address, udev does not replace it while the container starts.
        // The table `local` precedes the policy routes of VPNs.
        let outer = format!(
            "link add {name} index {index} address 02:72:75:00:{high:02x}:{low:02x} up type veth \
             peer name eth0 netns {}\naddress add {gateway}/30 dev {name}\n\
             route add {address} dev {name} table local proto kernel\n",
            path_of(&namespace).display()
        );
        let mut inner = format!(
            "link set lo up\nlink set eth0 up\naddress add {address}/30 dev eth0\n\
             route add default via {gateway}\n"
        );
        let prefix = format!("{IPV6_PREFIX}:{:x}:", slot.number);
        tool::run("ip", "-batch -", &outer)?;
        Family::V4.set(&name, "forwarding", "1")?;
        if slot.has_ipv6 {
            // IPv6 may be on only for the uplink.
            Family::V6.set(&name, "disable_ipv6", "0")?;
            // Duplicate address detection would delay the first packets by a second.
            let outer = format!(
                "address add {prefix}:1/64 dev {name} nodad\n\
                 address add fe80::1/64 dev {name} nodad\n\
                 route add {prefix}:2 dev {name} table local proto kernel\n"
            );
            tool::run("ip", "-batch -", &outer)?;
            inner += &format!(
                "address add {prefix}:2/64 dev eth0 nodad\nroute add ::/0 via {prefix}:1\n"
            );
        }
        inside(&namespace, || {
            fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
            fs::write("/proc/sys/net/ipv4/ping_group_range", format!("0 {}", i32::MAX))?;
            Family::V6.set("eth0", "disable_ipv6", "0")?;
            tool::run("ip", "-batch -", &inner)?;
            tool::run("nft", "-f -", &rules(gateway, &prefix, open))
        })?;
        Ok(Self {
            slot,
            users,
            namespace: Arc::new(namespace),
            label: ports::label(user, is_sandboxed),
            runtime,
            tasks,
            stop: watch::Sender::new(()),
            relayed_port: OnceLock::new(),
        })
    }

    /// The user namespace and the network namespace, for a privileged child of this process.
    pub(crate) fn namespaces(&self) -> [PathBuf; 2] {
        [path_of(&self.users), path_of(&self.namespace)]
    }

    /// Starts the resolver and the relays inside the container. Blocks.
    pub(crate) fn serve(&self, routes: Routes) -> io::Result<()> {
        relay::start(self, self.slot.subnet, routes)
    }

    /// Blocks.
    pub(crate) fn remove_default_routes(&self) -> Result<(), NetworkError> {
        let ipv6 = if self.slot.has_ipv6 { "route del ::/0\n" } else { "" };
        inside(&self.namespace, || {
            tool::run("ip", "-batch -", &format!("route del default\n{ipv6}"))
        })
    }

    /// The addresses from which the container receives the load balancer's requests.
    pub(crate) fn proxy_addresses(&self) -> String {
        format!("127.0.0.1,::1,{0},::ffff:{0}", self.slot.gateway())
    }

    pub fn ip(&self) -> Ipv4Addr {
        self.slot.address()
    }

    /// Where the node reaches the container's web port.
    pub fn address(&self, port: u16) -> SocketAddr {
        (self.ip(), self.relayed_port.get().map_or(port, |_| INBOUND_PORT)).into()
    }

    /// Reverses [`Link::address`].
    pub fn server_port(&self, address: SocketAddr) -> u16 {
        self.relayed_port.get().copied().unwrap_or(address.port())
    }

    /// Makes [`Link::address`] lead to a server that listens only on loopback. Returns whether that
    /// is a change. Blocks.
    ///
    /// # Errors
    /// When the relay cannot listen.
    pub fn relay_to_loopback(&self, port: u16) -> io::Result<bool> {
        if self.relayed_port.get().is_none() {
            relay::start_inbound(self, port)?;
        }
        Ok(self.relayed_port.set(port).is_ok())
    }

    /// The container's TCP sockets. Blocks.
    pub fn sockets(&self) -> Vec<Socket> {
        let read = |name| {
            parse_sockets(&fs::read(format!("/proc/thread-self/net/{name}")).unwrap_or_default())
        };
        inside(&self.namespace, || io::Result::Ok(["tcp", "tcp6"].map(read).concat()))
            .unwrap_or_default()
    }
}

/// The container cannot change these, because it lacks `CAP_NET_ADMIN`.
fn rules(gateway: Ipv4Addr, ipv6_prefix: &str, open: Ports) -> String {
    let from_node = match open {
        Ports::None => String::new(),
        Ports::One(port) => {
            format!("ip saddr {gateway} tcp dport {{ {port}, {INBOUND_PORT} }} accept")
        }
        Ports::All => format!("ip saddr {gateway} meta l4proto tcp accept"),
    };
    let resolver = dns::RESOLVER.ip();
    format!(
        "table inet rung {{
            chain inbound {{
                type filter hook input priority 0; policy drop;
                ct state established,related accept
                iif lo accept
                meta l4proto ipv6-icmp accept
                {from_node}
            }}
            chain outbound {{
                type filter hook output priority 0;
                ip6 saddr != {ipv6_prefix}:2 oif eth0 meta l4proto != ipv6-icmp drop
            }}
            chain relayed {{
                type nat hook output priority -100;
                ip daddr {NAME_SUBNET}/16 meta l4proto tcp dnat ip to {RELAY}
                ip daddr {resolver} meta l4proto {{ tcp, udp }} th dport 53 dnat ip to {RELAY}
            }}
        }}\n"
    )
}

fn path_of(namespace: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()).into()
}

/// Runs `work` in a network namespace. Its sockets stay there.
pub(super) fn inside<T: Send, E: Send + From<io::Error>>(
    namespace: &File,
    work: impl FnOnce() -> Result<T, E> + Send,
) -> Result<T, E> {
    let work = || namespaces::join(namespace).map_err(E::from).and_then(|()| work());
    thread::scope(|scope| {
        let result = thread::Builder::new().spawn_scoped(scope, work)?.join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
