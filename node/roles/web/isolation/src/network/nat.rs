//! Applies and undoes the changes to the machine that carry the traffic of containers.
//!
//! Every step starts from the kernel's state, because the nodes of one machine share the result.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::check::PROBE_ADDRESS;
use super::forwarding::Forwarding;
use super::interfaces::{self, Family, Interface};
use super::{INTERFACE_PREFIX, NetworkError, firewall, tool};

/// Each has 16 bits. None is a default of Docker, Podman or Kubernetes.
const SUBNETS: [Ipv4Addr; 3] =
    [Ipv4Addr::new(10, 213, 0, 0), Ipv4Addr::new(172, 16, 0, 0), Ipv4Addr::new(198, 19, 0, 0)];
/// A unique local prefix of 48 bits.
pub(super) const IPV6_PREFIX: &str = "fd72:756e:6700";
const LIST_TABLE: &str = "--stateless list table inet rung";
const DELETE_TABLE: &str = "table inet rung\ndelete table inet rung\n";
/// A failing `firewall-cmd` takes seconds, during which no container can start.
const FIREWALLD_RETRY_DELAY: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Nat {
    /// Whether the node had a default route for IPv6 at the last [`Nat::apply`].
    pub has_ipv6: bool,
    /// For IPv4 and IPv6.
    guarded: [BTreeSet<String>; 2],
    /// The table as it was loaded, and as `nft` then listed it.
    table: (String, String),
    firewalld_failed: Option<Instant>,
}

impl Nat {
    pub fn apply(&mut self, subnet: Ipv4Addr) -> Result<(), NetworkError> {
        let (mut subnets, own) = (reserved_subnets()?, format!("{subnet}/16"));
        if !subnets.contains(&own) {
            // Otherwise packets for a container that has exited would take the default route.
            Family::V4.ip(&format!("route replace unreachable {own} proto kernel"))?;
            subnets.push(own);
        }
        self.has_ipv6 = has_ipv6_route();
        let interfaces = Interface::list()?;
        let v4 = Forwarding::plan(Family::V4, &interfaces, &self.guarded[0], true)?;
        let v6 = Forwarding::plan(Family::V6, &interfaces, &self.guarded[1], self.has_ipv6)?;
        self.guarded = [v4.guarded.clone(), v6.guarded.clone()];
        // With `br_netfilter`, the frames within a bridge pass the same hook.
        let bridges = interfaces.iter().filter(|it| it.is_bridge());
        let bridged = bridges.map(|it| format!("iifname {0:?} oifname {0:?} accept", it.name));
        let script = table(&[bridged.collect(), v4.filter(), v6.filter()].concat().join("\n"));
        let loaded = tool::read("nft", LIST_TABLE).unwrap_or_default();
        if script != self.table.0 || loaded != self.table.1 {
            tool::run("nft", "-f -", &script)?;
            self.table = (script, tool::read("nft", LIST_TABLE)?);
        }
        v4.enable(&subnets)?;
        v6.enable(&[format!("{IPV6_PREFIX}::/48")])?;
        self.update_firewalls(true);
        // Turning the global switch off, as `sysctl --system` may, resets every interface.
        interfaces::veths().iter().try_for_each(|it| Family::V4.set(it, "forwarding", "1"))
    }

    /// Also removes what a killed node or an earlier version has left.
    pub fn undo(&mut self) -> Result<(), NetworkError> {
        let subnets = reserved_subnets()?;
        if subnets.is_empty() && tool::read("nft", LIST_TABLE).is_err() {
            return Ok(());
        }
        let interfaces = Interface::list()?;
        for (family, guarded) in [Family::V4, Family::V6].into_iter().zip(&self.guarded) {
            Forwarding::plan(family, &interfaces, guarded, false)?.undo()?;
        }
        *self = Self::default();
        self.update_firewalls(false);
        tool::run("nft", "-f -", DELETE_TABLE)?;
        for subnet in subnets {
            Family::V4.ip(&format!("route del unreachable {subnet} proto kernel"))?;
        }
        Ok(())
    }

    /// A failure stops no container, because it may need no exception.
    fn update_firewalls(&mut self, is_needed: bool) {
        if let Err(error) = firewall::update_iptables(is_needed) {
            tracing::warn!(%error, "cannot update the exceptions for containers in iptables");
        }
        if self.firewalld_failed.is_none_or(|it| it.elapsed() > FIREWALLD_RETRY_DELAY)
            && let Err(error) = firewall::update_firewalld(is_needed)
        {
            tracing::warn!(%error, "cannot update the zone of containers in firewalld");
            self.firewalld_failed = is_needed.then(Instant::now);
        }
    }
}

/// The segment size is clamped for uplinks with a small MTU. NAT skips invalid and untracked
/// packets, which would leave with a private address. In postrouting, the node's own neighbor
/// discovery has a veth as both interfaces.
fn table(guards: &str) -> String {
    format!(
        r#"{DELETE_TABLE}table inet rung {{
            counter probes {{}}
            chain forwarded {{
                type filter hook forward priority 0;
                iifname "vrung*" tcp flags syn tcp option maxseg size set rt mtu
                oifname "vrung*" ct state established,related accept
                oifname "vrung*" drop
                iifname "vrung*" accept
                {guards}
            }}
            chain outbound {{
                type nat hook postrouting priority 100;
                iifname "vrung*" oifname != "vrung*" masquerade
            }}
            chain translated {{
                type filter hook postrouting priority 200;
                iifname "vrung*" ip daddr {PROBE_ADDRESS} ip ttl 1 counter name probes drop
                iifname "vrung*" ct status snat accept
                iifname "vrung*" oifname != "vrung*" drop
            }}
        }}
        "#
    )
}

pub(super) fn has_ipv6_route() -> bool {
    let routes = fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
    let any = format!("{:032} 00 ", 0);
    routes.lines().any(|it| it.starts_with(&any) && !it.ends_with(" lo"))
}

/// The subnets of all nodes on this machine.
fn reserved_subnets() -> Result<Vec<String>, NetworkError> {
    // Without `table all`, this fails until the main table has a route.
    let routes = Family::V4.ip("route show table all type unreachable proto kernel")?;
    let subnets = routes.lines().filter_map(|it| it.split_whitespace().next_back());
    Ok(subnets.filter(|it| it.ends_with("/16")).map(String::from).collect())
}

pub(super) fn choose_subnet() -> Result<Ipv4Addr, NetworkError> {
    let candidates = match std::env::var("RUNG_CONTAINER_SUBNET") {
        Ok(text) => Vec::from_iter(text.strip_suffix("/16").and_then(|it| it.parse().ok())),
        Err(_) => SUBNETS.to_vec(),
    };
    // Those of a VPN's table are avoided if possible.
    let all = Family::V4.ip("route show table all")?;
    let main = Vec::from_iter(all.lines().filter(|it| !it.contains(" table "))).join("\n");
    [all, main].iter().find_map(|it| free_subnet(&candidates, it)).ok_or(NetworkError::NoSubnet)
}

/// The first candidate that overlaps no unicast route. VPNs split the default route, so those
/// shorter than 8 bits do not count.
fn free_subnet(candidates: &[Ipv4Addr], routes: &str) -> Option<Ipv4Addr> {
    let foreign = routes.lines().filter(|it| !it.contains(INTERFACE_PREFIX));
    let used = Vec::from_iter(foreign.filter_map(|line| {
        let destination = line.split(' ').next()?;
        let (network, bits) = destination.split_once('/').unwrap_or((destination, "32"));
        let bits = bits.parse::<u32>().ok().filter(|it| *it >= 8)?;
        Some((network.parse::<Ipv4Addr>().ok()?.to_bits(), bits.min(16)))
    }));
    let is_free = |it: u32| {
        it.trailing_zeros() >= 16
            && used.iter().all(|&(network, bits)| (it ^ network).leading_zeros() < bits)
    };
    candidates.iter().copied().find(|it| is_free(it.to_bits()))
}

#[test]
fn the_subnet_overlaps_no_route_of_another_network() {
    for (route, expected) in [
        ("10.0.0.0/24 dev eth0", 0),
        ("0.0.0.0/1 dev tun0", 0),
        ("10.213.0.28/30 dev vrung7", 0),
        ("unreachable 10.213.0.0/16 proto kernel", 0),
        ("10.0.0.0/8 via 192.0.2.1 dev eth0", 1),
        ("10.213.9.1 dev wg0 table 52", 1),
    ] {
        assert_eq!(free_subnet(&SUBNETS, route), Some(SUBNETS[expected]), "{route}");
    }
}
