//! What a node remembers of its settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rung_admin::MetricsPort;
use rung_control_plane::state::{Pin, PublicAddress};
use rung_proto::format::first_format;
use rung_proto::{Code, Failure, Prefix, Role};
use serde::{Deserialize, Serialize};

use crate::machine::limits::LimitSettings;
use crate::machine::timing::{self, Timing};

/// What a node remembers in `node.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub name: String,
    pub dc: String,
    pub bind: IpAddr,
    /// The address at which other nodes reach `bind`, if it is translated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<IpAddr>,
    pub public: IpAddr,
    /// The public address of the other IP version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_public: Option<IpAddr>,
    /// The local addresses that `--public-bind` specified.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_bind: Vec<IpAddr>,
    /// The public addresses that are served on another local address. Each start computes them;
    /// see [`crate::machine::listening`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub translated: Vec<PublicAddress>,
    /// Further addresses of the load balancer, which another program moves between machines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floating: Vec<IpAddr>,
    /// How long the load balancer stays open after its health check has begun to fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_delay_ms: Option<u64>,
    pub port_offset: u16,
    pub cluster: String,
    /// What `--roles` said at the first start.
    pub roles: String,
    /// Ports on the public address that are open beside the usual ones.
    #[serde(default)]
    pub ports: Ports,
    /// Peers that begin their HTTP and HTTPS connections with a PROXY protocol header.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<Prefix>,
    /// The address of the operator port, if it is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin: Option<std::net::SocketAddr>,
    /// Where others may read metrics.
    #[serde(default)]
    pub metrics: MetricsPort,
    /// The base URL of an OpenTelemetry collector.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub otlp_endpoint: Option<String>,
    /// Whether others may reach the databases at the private address.
    #[serde(default)]
    pub listen_postgres: bool,
    /// SQL statements that take so many milliseconds are logged; none are without it.
    #[serde(default = "one_second")]
    pub slow_statement_ms: Option<u64>,
    /// Scrubs of databases begin so many milliseconds after the one before; none do
    /// without it.
    #[serde(default = "one_day")]
    pub scrub_every_ms: Option<u64>,
    /// MiB that each copy reads in a second of such a scrub.
    #[serde(default = "default_scrub_rate")]
    pub scrub_rate: u64,
    /// Maximum size of the CDN's disk tier. Zero disables it; `None` derives it from the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cdn_disk_bytes: Option<u64>,
    /// Milliseconds that a round trip between nodes may take.
    #[serde(default = "default_round_trip")]
    pub round_trip_ms: u64,
    /// Whether primaries on this node read under a lease. The default is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_leases: Option<bool>,
    #[serde(default)]
    pub limits: LimitSettings,
}

/// The ports of a real site, as its clients know them. `--port-offset` does not move them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Ports {
    pub http: Option<u16>,
    pub https: Option<u16>,
    pub dns: Option<u16>,
}

/// Parses the values of `--proxy-protocol`: addresses and networks, or `none`.
///
/// # Errors
/// When one of them is neither.
pub fn parse_proxy_protocol(values: &[String]) -> Result<Vec<Prefix>, Failure> {
    if values == ["none"] {
        return Ok(Vec::new());
    }
    let parse = |text: &str| match text.parse::<IpAddr>() {
        Ok(address) => Prefix::new(address, if address.is_ipv4() { 32 } else { 128 }),
        Err(_) => text.parse(),
    };
    let networks: Result<_, _> = values.iter().map(|text| parse(text.trim())).collect();
    networks.map_err(|error| {
        Failure::new(Code::Config, "--proxy-protocol is invalid")
            .because(error)
            .next("list the addresses or networks of the proxy, or use `none`")
    })
}

#[allow(clippy::unnecessary_wraps)] // as serde wants it
pub fn one_second() -> Option<u64> {
    Some(1000)
}

#[allow(clippy::unnecessary_wraps)] // as serde wants it
pub fn one_day() -> Option<u64> {
    Some(86_400_000)
}

pub fn default_scrub_rate() -> u64 {
    4
}

pub fn default_round_trip() -> u64 {
    timing::NEAR.as_millis() as u64
}

impl Settings {
    /// The public addresses, the primary one first.
    pub fn advertised(&self) -> impl Iterator<Item = IpAddr> + use<> {
        std::iter::once(self.public).chain(self.second_public)
    }

    /// The public addresses with their local ones.
    pub fn public_addresses(&self) -> Vec<PublicAddress> {
        let pair = |advertised| PublicAddress { advertised, local: self.local_for(advertised) };
        self.advertised().map(pair).collect()
    }

    /// The local address that receives the traffic for a public address.
    pub fn local_for(&self, public: IpAddr) -> IpAddr {
        self.translated.iter().find(|it| it.advertised == public).map_or(public, |it| it.local)
    }

    /// Where to open a public port for the other IP version, if the node has both.
    pub fn second_listener(&self, first: SocketAddr) -> Option<SocketAddr> {
        self.second_public.map(|public| SocketAddr::new(self.local_for(public), first.port()))
    }

    pub fn shutdown_delay(&self) -> Duration {
        Duration::from_millis(self.shutdown_delay_ms.unwrap_or(0))
    }

    pub fn timing(&self) -> Timing {
        Timing::new(Duration::from_millis(self.round_trip_ms))
    }
}

/// Refuses what would not do in a URL, a file name or a table.
///
/// # Errors
/// What would.
pub fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    let good = (1..=63).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-');
    if good {
        return Ok(());
    }
    Err(Failure::new(Code::Config, format!("{name:?} is not a valid {what}"))
        .next("use 1 to 63 characters (a-z, 0-9 and -), without a leading or trailing -"))
}

/// Parses the size of the CDN's disk tier: `None` for `auto`, and zero for `off`.
///
/// # Errors
/// When `given` is none of these.
pub fn parse_cdn_disk(given: &str) -> Result<Option<u64>, Failure> {
    match (given, rung_bundle::size_in_bytes(given)) {
        ("auto", _) => Ok(None),
        ("off", _) => Ok(Some(0)),
        (_, Some(size)) => Ok(Some(size)),
        _ => Err(Failure::new(Code::Config, format!("{given:?} is not a size for --cdn-disk"))
            .next("use a size such as 500MB, 50GB or 2TB, or auto, or off")),
    }
}

/// What `--roles` pins: nothing for `auto`, otherwise every role, one way or the other.
/// Roles that not every cluster knows are left out unless they are named; where they are
/// known, they are excluded like the others.
///
/// # Errors
/// When a word names no role.
pub fn parse_pins(roles: &str) -> Result<BTreeMap<Role, Pin>, Failure> {
    if roles == "auto" {
        return Ok(BTreeMap::new());
    }
    let mut pins: BTreeMap<Role, Pin> =
        Role::known_in(first_format()).map(|role| (role, Pin::Exclude)).collect();
    for word in roles.split(',') {
        let role: Role = word
            .trim()
            .parse()
            .map_err(|error| Failure::new(Code::Config, "--roles is invalid").because(error))?;
        pins.insert(role, Pin::Include);
    }
    Ok(pins)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_given_by_hand_exclude_the_others() {
        assert!(parse_pins("auto").unwrap().is_empty());
        let pins = parse_pins("lb,dns").unwrap();
        assert_eq!(pins[&Role::Lb], Pin::Include);
        assert_eq!(pins[&Role::Web], Pin::Exclude);
        assert!(parse_pins("lb,shard").is_err());
    }

    #[test]
    fn disk_sizes_have_a_unit() {
        assert_eq!(parse_cdn_disk("auto").unwrap(), None);
        assert_eq!(parse_cdn_disk("off").unwrap(), Some(0));
        for (text, bytes) in [("50GB", 50 << 30), ("+1MB", 1 << 20), ("2TB", 2 << 40)] {
            assert_eq!(parse_cdn_disk(text).unwrap(), Some(bytes));
        }
        for wrong in ["", "50", "GB", "-1GB", "1.5GB", "99999999999TB"] {
            assert!(parse_cdn_disk(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn names_that_would_break_a_url_are_refused() {
        for name in ["", "-a", "a-", "A", "a b", "ä", &"x".repeat(64)] {
            assert!(check_name("name", name).is_err(), "{name:?}");
        }
        assert!(check_name("name", "n1").is_ok());
    }
}
