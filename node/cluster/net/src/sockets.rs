//! The sockets of this network namespace, from `/proc`. Reading them blocks.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A line of `/proc/net/tcp`, `tcp6`, `udp` or `udp6`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Socket {
    pub local: SocketAddr,
    pub remote_port: u16,
    pub state: u8,
    pub inode: u64,
}

/// The states that matter here, from `include/net/tcp_states.h`.
pub const ESTABLISHED: u8 = 0x01;
pub const LISTEN: u8 = 0x0a;

/// Reads `/proc/net/tcp` or `/proc/net/tcp6`; lines that it cannot read are
/// left out. IPv4 addresses mapped into IPv6 are given as IPv4.
pub fn parse_sockets(bytes: &[u8]) -> Vec<Socket> {
    bytes.split(|b| *b == b'\n').skip(1).filter_map(parse_socket).collect()
}

fn parse_socket(line: &[u8]) -> Option<Socket> {
    let fields: Vec<&str> = std::str::from_utf8(line).ok()?.split_ascii_whitespace().collect();
    let (address, port) = fields.get(1)?.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let ip = match address.len() {
        // Each group of four bytes is printed as a number of the host's order.
        8 => IpAddr::V4(Ipv4Addr::from(word(address)?)),
        32 => {
            let mut bytes = [0; 16];
            for (index, target) in bytes.as_chunks_mut::<4>().0.iter_mut().enumerate() {
                target.copy_from_slice(&word(address.get(index * 8..index * 8 + 8)?)?);
            }
            Ipv6Addr::from(bytes).to_canonical()
        }
        _ => return None,
    };
    Some(Socket {
        local: SocketAddr::new(ip, port),
        remote_port: u16::from_str_radix(fields.get(2)?.split_once(':')?.1, 16).ok()?,
        state: u8::from_str_radix(fields.get(3)?, 16).ok()?,
        inode: fields.get(9)?.parse().ok()?,
    })
}

fn word(hex: &str) -> Option<[u8; 4]> {
    u32::from_str_radix(hex, 16).ok().map(u32::to_ne_bytes)
}

/// Every TCP socket of this network namespace.
pub fn sockets() -> Vec<Socket> {
    read_tables(["/proc/net/tcp", "/proc/net/tcp6"])
}

/// Every UDP socket of this network namespace.
pub fn udp_sockets() -> Vec<Socket> {
    read_tables(["/proc/net/udp", "/proc/net/udp6"])
}

fn read_tables(paths: [&str; 2]) -> Vec<Socket> {
    paths
        .into_iter()
        .filter_map(|path| fs::read(path).ok())
        .flat_map(|bytes| parse_sockets(&bytes))
        .collect()
}

/// The listening sockets. The kernel lists them first, so the connections are not read.
pub fn listeners() -> Vec<Socket> {
    let files = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(fs::File::open);
    let read = |file| {
        let lines = BufReader::new(file).lines().map_while(Result::ok).skip(1);
        lines.filter_map(|line| parse_socket(line.as_bytes())).take_while(|it| it.state == LISTEN)
    };
    files.flat_map(read).collect()
}

/// The inodes of the sockets among the first descriptors of a process.
pub fn inodes_of(pid: u32, max_descriptors: usize) -> impl Iterator<Item = u64> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    entries.take(max_descriptors).filter_map(|entry| {
        let target = fs::read_link(entry.ok()?.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    })
}
