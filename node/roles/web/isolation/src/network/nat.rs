//! Forwards and translates the outbound traffic of containers, and nothing else.
//!
//! Every step is idempotent, because the nodes of one machine share the result.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use super::{INTERFACE_PREFIX, NetworkError, tool};

/// Each has 16 bits. None is a default of Docker, Podman or Kubernetes.
const SUBNETS: [Ipv4Addr; 3] =
    [Ipv4Addr::new(10, 213, 0, 0), Ipv4Addr::new(172, 16, 0, 0), Ipv4Addr::new(198, 19, 0, 0)];
/// The default networks of Podman and Docker, which may start after Rung or outlive it.
const ENGINE_SUBNETS: [Ipv4Addr; 3] =
    [Ipv4Addr::new(10, 88, 0, 0), Ipv4Addr::new(10, 89, 0, 0), Ipv4Addr::new(172, 17, 0, 0)];
const SUBNET_MASK: u32 = 0xffff_0000;
/// A unique local prefix of 48 bits.
pub(super) const IPV6_PREFIX: &str = "fd72:756e:6700";

/// The segment size is clamped for uplinks with a small MTU.
const RULES: &str = r#"
table inet rung
flush table inet rung
table inet rung {
    chain outbound {
        type nat hook postrouting priority 100;
        iifname "vrung*" oifname != "vrung*" masquerade
    }
    chain forwarded {
        type filter hook forward priority 0;
        iifname "vrung*" tcp flags syn tcp option maxseg size set rt mtu
        oifname "vrung*" ct state new drop
    }
}
"#;
/// ufw and Docker drop packets in these chains, which another table cannot override.
const EXCEPTIONS: [&str; 3] = ["INPUT -i vrung+", "FORWARD -i vrung+", "FORWARD -o vrung+"];

pub(super) struct Nat {
    pub subnet: Ipv4Addr,
    /// Whether the node has a default route for IPv6.
    pub has_ipv6: bool,
    /// The interfaces whose rule this process has added or removed, by IP version.
    settled: BTreeSet<(u8, String, bool)>,
}

impl Nat {
    pub fn install() -> Result<Self, NetworkError> {
        let candidates = match std::env::var("RUNG_CONTAINER_SUBNET") {
            Ok(text) => Vec::from_iter(text.strip_suffix("/16").and_then(|it| it.parse().ok())),
            Err(_) => SUBNETS.to_vec(),
        };
        let subnet = free_subnet(&candidates, &routes("route")).ok_or(NetworkError::NoSubnet)?;
        // Otherwise packets for a container that has exited would take the default route.
        tool::run("ip", &format!("route replace unreachable {subnet}/16 proto kernel"), "")?;
        tool::run("nft", "-f -", RULES)?;
        let mut nat = Self { subnet, has_ipv6: false, settled: BTreeSet::new() };
        nat.maintain().map(|()| nat)
    }

    pub fn maintain(&mut self) -> Result<(), NetworkError> {
        if uplinks("ipv4").is_empty() {
            return Ok(());
        }
        if tool::run("nft", "list chain inet rung outbound", "").is_err() {
            tracing::info!("restoring the NAT rules of containers");
            tool::run("nft", "-f -", RULES)?;
        }
        let any = format!("{:032} 00 ", 0);
        self.has_ipv6 |=
            routes("ipv6_route").lines().any(|it| it.starts_with(&any) && !it.ends_with(" lo"));
        let table = routes("route");
        let unused = ENGINE_SUBNETS.into_iter().filter_map(|it| free_subnet(&[it], &table));
        self.forward(4, &Vec::from_iter(unused.chain([self.subnet]).map(|it| format!("{it}/16"))))?;
        add_exceptions("iptables");
        if self.has_ipv6 {
            self.forward(6, &[format!("{IPV6_PREFIX}::/48")])?;
            enable_ipv6_forwarding()?;
            add_exceptions("ip6tables");
        }
        Ok(())
    }

    /// Lets replies pass from each interface to the containers. A routing rule, which a firewall
    /// reload leaves alone, prohibits all other forwarding unless the machine is a router anyway.
    fn forward(&mut self, version: u8, subnets: &[String]) -> Result<(), NetworkError> {
        let family = format!("ipv{version}");
        let is_router = setting(&family, "default", "forwarding") == "1";
        // systemd-networkd removes the rules of other protocols.
        let rule = |text: String| match tool::run(
            "ip",
            &format!("-{version} rule {text} protocol kernel"),
            "",
        ) {
            Err(NetworkError::Tool(_, why))
                if why.contains("File exists") || why.contains("No such file") =>
            {
                Ok(())
            }
            result => result,
        };
        for name in uplinks(&family) {
            let forwards = setting(&family, &name, "forwarding") == "1";
            let key = (version, name.clone(), is_router);
            if self.settled.contains(&key) && (forwards || version == 6) {
                continue;
            }
            if is_router {
                rule(format!("del pref 32001 iif {name} prohibit"))?;
            } else {
                for to in subnets {
                    rule(format!("add pref 32000 to {to} lookup main suppress_prefixlength 0"))?;
                }
                if !forwards {
                    rule(format!("add pref 32001 iif {name} prohibit"))?;
                }
            }
            if version == 4 {
                set(&family, &name, "forwarding", "1")?;
            }
            self.settled.remove(&(version, name, !is_router));
            self.settled.insert(key);
        }
        let present = interfaces(&family);
        self.settled.retain(|it| it.0 != version || present.contains(&it.1));
        // Turning the global switch off, as `sysctl --system` may, resets every interface.
        for name in present.iter().filter(|it| version == 4 && it.starts_with(INTERFACE_PREFIX)) {
            // Its container may have just exited.
            let _ = set(&family, name, "forwarding", "1");
        }
        Ok(())
    }
}

/// IPv6 has only a global switch, which would make the interfaces discard their advertised routes.
fn enable_ipv6_forwarding() -> Result<(), NetworkError> {
    if setting("ipv6", "all", "forwarding") == "1" {
        return Ok(());
    }
    let uplinks = uplinks("ipv6");
    for name in uplinks.iter().filter(|it| setting("ipv6", it, "accept_ra") == "1") {
        set("ipv6", name, "accept_ra", "2")?;
    }
    set("ipv6", "all", "forwarding", "1")?;
    let mut hosts = uplinks.iter().map(String::as_str).chain(["default"]);
    hosts.try_for_each(|name| set("ipv6", name, "forwarding", "0"))
}

/// Where the program is missing or unusable, so are the firewalls that depend on it.
fn add_exceptions(program: &'static str) {
    for rule in EXCEPTIONS {
        let run = |verb| tool::run(program, &format!("-w 5 {verb} {rule} -j ACCEPT"), "");
        if let Err(error) = run("-C").or_else(|_| run("-I")) {
            return tracing::debug!(%error, "no firewall exception for containers was added");
        }
    }
}

pub(super) fn interfaces(family: &str) -> BTreeSet<String> {
    let entries = fs::read_dir(format!("/proc/sys/net/{family}/conf")).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
}

fn uplinks(family: &str) -> BTreeSet<String> {
    let mut names = interfaces(family);
    names.retain(|it| {
        !it.starts_with(INTERFACE_PREFIX) && !matches!(&**it, "all" | "default" | "lo")
    });
    names
}

fn setting(family: &str, interface: &str, name: &str) -> String {
    let path = format!("/proc/sys/net/{family}/conf/{interface}/{name}");
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

pub(super) fn set(
    family: &str,
    interface: &str,
    name: &str,
    value: &str,
) -> Result<(), NetworkError> {
    Ok(fs::write(format!("/proc/sys/net/{family}/conf/{interface}/{name}"), value)?)
}

fn routes(table: &str) -> String {
    fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default()
}

/// The first candidate that overlaps no route. VPNs split the default route, so those shorter than
/// 8 bits do not count.
fn free_subnet(candidates: &[Ipv4Addr], routes: &str) -> Option<Ipv4Addr> {
    let used = Vec::from_iter(routes.lines().filter_map(|line| {
        let fields = Vec::from_iter(line.split_whitespace());
        let address = |at: usize| u32::from_str_radix(fields.get(at)?, 16).ok().map(u32::from_be);
        let (network, mask) = address(1).zip(address(7))?;
        let is_foreign = fields[0] != "*" && !fields[0].starts_with(INTERFACE_PREFIX);
        (is_foreign && mask.leading_ones() >= 8).then_some((network, mask & SUBNET_MASK))
    }));
    let is_free = |it: u32| {
        it & !SUBNET_MASK == 0 && used.iter().all(|(network, mask)| (it ^ network) & mask != 0)
    };
    candidates.iter().copied().find(|it| is_free(it.to_bits()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subnet_overlaps_no_route_of_another_network() {
        for (interface, network, bits, expected) in [
            ("eth0", [10, 0, 0, 0], 24, 0),
            ("tun0", [0, 0, 0, 0], 1, 0),
            ("vrung7", [10, 213, 0, 28], 30, 0),
            ("*", [10, 213, 0, 0], 16, 0),
            ("eth0", [10, 0, 0, 0], 8, 1),
            ("eth0", [10, 213, 9, 0], 24, 1),
        ] {
            let (network, mask) = (u32::from_ne_bytes(network), (u32::MAX << (32 - bits)).to_be());
            let route = format!("{interface}\t{network:08X}\t0\t1\t0\t0\t0\t{mask:08X}");
            assert_eq!(free_subnet(&SUBNETS, &route), Some(SUBNETS[expected]), "{route}");
        }
    }
}
