//! Redirects the TCP listeners of a web process to `$HOST` and `$PORT`.
//!
//! Many apps listen on `0.0.0.0` or on a fixed port. A BPF program on the instance's cgroup
//! rewrites the address in `bind`, so they run unchanged and are reachable only through Rung.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use crate::bpf::{self, Field, Hook, Rule};

/// Offsets in the kernel's `struct bpf_sock_addr`.
const USER_IP4: i16 = 4;
const USER_IP6: i16 = 8;
const USER_PORT: i16 = 24;
const SOCKET_TYPE: i16 = 32;

/// Why listeners cannot be redirected on this node.
#[derive(Debug, thiserror::Error)]
pub enum HookError {
    #[error("it cannot create version 2 cgroups")]
    NoCgroup,
    #[error("it cannot attach a BPF program, which requires root: {0}")]
    Bpf(#[from] io::Error),
}

/// Attaches the hook to a version 2 cgroup, until that is removed. Wildcard addresses become the
/// IP address of `target`, and `fixed_port` becomes its port.
pub(crate) fn attach(
    cgroup: Option<&Path>,
    target: SocketAddr,
    fixed_port: Option<u16>,
) -> Result<(), HookError> {
    let cgroup = cgroup.ok_or(HookError::NoCgroup)?;
    let (host4, host6) = match target.ip() {
        IpAddr::V4(host) => (host, host.to_ipv6_mapped()),
        IpAddr::V6(host) => (Ipv4Addr::LOCALHOST, host),
    };
    let (any, localhost) = (Ipv4Addr::UNSPECIFIED, Ipv4Addr::LOCALHOST);
    let v4 =
        Addresses { host: host4.into(), wildcards: &[any.into()], localhosts: &[localhost.into()] };
    let v6 = Addresses {
        host: host6.into(),
        wildcards: &[Ipv6Addr::UNSPECIFIED.into(), any.to_ipv6_mapped().into()],
        localhosts: &[Ipv6Addr::LOCALHOST.into(), localhost.to_ipv6_mapped().into()],
    };
    rung_sched::blocking(|| {
        bpf::attach(cgroup, Hook::Bind4, &bpf::compile(&v4.rules(target.port(), fixed_port)))?;
        Ok(bpf::attach(cgroup, Hook::Bind6, &bpf::compile(&v6.rules(target.port(), fixed_port)))?)
    })
}

/// The addresses of one IP version.
struct Addresses<'a> {
    host: IpAddr,
    wildcards: &'a [IpAddr],
    localhosts: &'a [IpAddr],
}

impl Addresses<'_> {
    fn rules(&self, assigned_port: u16, fixed_port: Option<u16>) -> Vec<Rule> {
        let tcp = || vec![Field { offset: SOCKET_TYPE, value: libc::SOCK_STREAM.cast_unsigned() }];
        // Clients bind port 0 before they connect, and could reach no other host from loopback.
        let mut rules = vec![Rule { when: port(0), set: Vec::new() }];
        if let Some(fixed) = fixed_port {
            let local = self.wildcards.iter().chain(self.localhosts).chain([&self.host]);
            rules.extend(local.map(|ip| Rule {
                when: [tcp(), address(*ip), port(fixed)].concat(),
                set: [address(self.host), port(assigned_port)].concat(),
            }));
        }
        rules.extend(
            self.wildcards
                .iter()
                .map(|ip| Rule { when: [tcp(), address(*ip)].concat(), set: address(self.host) }),
        );
        rules
    }
}

fn port(port: u16) -> Vec<Field> {
    vec![Field { offset: USER_PORT, value: port.to_be().into() }]
}

fn address(ip: IpAddr) -> Vec<Field> {
    let (start, octets) = match ip {
        IpAddr::V4(ip) => (USER_IP4, ip.octets().to_vec()),
        IpAddr::V6(ip) => (USER_IP6, ip.octets().to_vec()),
    };
    let words = octets.as_chunks().0.iter().map(|word| u32::from_ne_bytes(*word));
    words.zip((start..).step_by(4)).map(|(value, offset)| Field { offset, value }).collect()
}
