//! Finds the process that listens on an address. Everything here reads `/proc`, and blocks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::{fmt, fs};

use rung_net::sockets::{self, Socket, inodes_of};
use rung_proto::Role;

/// Servers open their listeners first, so these have low descriptors.
const MAX_DESCRIPTORS: usize = 4096;

/// The owner of a listening socket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortOwner {
    inode: u64,
    /// Its name and PID. Only root can inspect the processes of other users.
    process: Option<(String, u32)>,
}

impl PortOwner {
    /// The owner of the TCP listener that prevents binding `address`.
    pub fn of_tcp(address: SocketAddr) -> Option<Self> {
        conflict(&sockets::listeners(), address).map(Self::of_inode)
    }

    pub fn of_udp(address: SocketAddr) -> Option<Self> {
        conflict(&sockets::udp_sockets(), address).map(Self::of_inode)
    }

    /// The owner of a role's address. Processes are not searched again while `known` still has it.
    pub(crate) fn find(role: Role, address: SocketAddr, known: Option<Self>) -> Option<Self> {
        let inode = role_conflict(&sockets::listeners(), role, address)?;
        let is_current = |known: &Self| {
            known.inode == inode && known.process.as_ref().is_none_or(|it| holds(it.1, inode))
        };
        Some(known.filter(is_current).unwrap_or_else(|| Self::of_inode(inode)))
    }

    /// Those of the addresses on which another process listens.
    pub fn neighbors(addresses: Vec<(Role, SocketAddr)>) -> Vec<(Role, SocketAddr, Self)> {
        let tcp = sockets::listeners();
        let in_use = |(role, address)| Some((role, address, role_conflict(&tcp, role, address)?));
        let in_use: Vec<_> = addresses.into_iter().filter_map(in_use).collect();
        let own: BTreeSet<u64> = inodes_of(std::process::id(), usize::MAX).collect();
        let foreign = in_use.into_iter().filter(|(_, _, inode)| !own.contains(inode));
        foreign.map(|(role, address, inode)| (role, address, Self::of_inode(inode))).collect()
    }

    fn of_inode(inode: u64) -> Self {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut pids = entries.filter_map(|it| it.file_name().to_str()?.parse::<u32>().ok());
        let process = pids
            .find(|pid| holds(*pid, inode))
            .and_then(|pid| Some((printable(&fs::read(format!("/proc/{pid}/comm")).ok()?), pid)));
        Self { inode, process }
    }
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.process {
            Some((name, pid)) => write!(f, "{name} (PID {pid})"),
            None => f.write_str("another process (`sudo ss -ltnup` shows it)"),
        }
    }
}

fn holds(pid: u32, inode: u64) -> bool {
    inodes_of(pid, MAX_DESCRIPTORS).any(|it| it == inode)
}

/// A process chooses its own name.
fn printable(name: &[u8]) -> String {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b" -_.:/".contains(&byte);
    name.trim_ascii().iter().map(|&it| if is_safe(it) { char::from(it) } else { '?' }).collect()
}

fn role_conflict(tcp: &[Socket], role: Role, address: SocketAddr) -> Option<u64> {
    match conflict(tcp, address) {
        None if role == Role::Dns => conflict(&sockets::udp_sockets(), address),
        found => found,
    }
}

/// The inode of a socket whose address overlaps `address`. IPv4 sockets are listed first.
fn conflict(sockets: &[Socket], address: SocketAddr) -> Option<u64> {
    let covers = |wide: SocketAddr, other: SocketAddr| {
        wide.ip() == other.ip() || wide.ip().is_unspecified() && (wide.is_ipv6() || other.is_ipv4())
    };
    let mut on_port = sockets.iter().filter(|it| it.local.port() == address.port());
    on_port.find(|it| covers(it.local, address) || covers(address, it.local)).map(|it| it.inode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_conflicts_and_another_address_does_not() {
        let conflicts = |local: &str, wanted: &str| {
            let local = local.parse().unwrap();
            let socket = Socket { local, remote_port: 0, state: sockets::LISTEN, inode: 1 };
            conflict(&[socket], wanted.parse().unwrap()).is_some()
        };
        assert!(conflicts("0.0.0.0:80", "192.0.2.1:80"));
        assert!(conflicts("[::]:80", "192.0.2.1:80"));
        assert!(conflicts("127.0.0.53:53", "0.0.0.0:53"));
        assert!(!conflicts("127.0.0.53:53", "192.0.2.1:53"));
        assert!(!conflicts("0.0.0.0:80", "[2001:db8::1]:80"));
        assert!(!conflicts("0.0.0.0:81", "192.0.2.1:80"));
    }

    #[test]
    fn a_name_has_no_escapes_or_quotes() {
        assert_eq!(printable(b"a\x1b[2J\"b\n"), "a??2J?b");
    }
}
