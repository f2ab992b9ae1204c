//! Sends packets along the paths of a container's traffic. None of them leaves the machine.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::interfaces::Family;
use super::link::{Link, inside};
use super::{NetworkError, tool};

/// Reserved for documentation. Rung's table counts and drops the probe, after all other firewalls.
pub(super) const PROBE_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 213);
pub(super) const PROBE_PORT: u16 = 443;
const TIMEOUT: Duration = Duration::from_millis(1500);

const FROM_CONTAINERS: &str = r#"iifname "vrung*" accept"#;
const TO_CONTAINERS: &str = r#"oifname "vrung*" accept"#;

/// What is wrong with the network of a node's containers.
#[derive(Debug, thiserror::Error)]
pub enum NetworkFault {
    #[error("the firewall blocks requests to containers")]
    Inbound,
    #[error("the firewall does not forward the outbound connections of containers")]
    Outbound,
    #[error("cannot set up the network of containers: {0}")]
    Setup(#[from] NetworkError),
}

impl NetworkFault {
    /// What the operator should do. Blocks.
    pub fn remedy(&self) -> String {
        let rules = match self {
            Self::Inbound => [("input", FROM_CONTAINERS), ("output", TO_CONTAINERS)],
            Self::Outbound => [("forward", FROM_CONTAINERS), ("forward", TO_CONTAINERS)],
            Self::Setup(_) => return "correct that; the node retries automatically".to_owned(),
        };
        let listing = tool::read("nft", "--json list chains").unwrap_or_default();
        let listing: Value = serde_json::from_str(&listing).unwrap_or_default();
        let mut commands = Vec::new();
        for entry in listing["nftables"].as_array().into_iter().flatten() {
            let [family, table, name, hook, policy] = ["family", "table", "name", "hook", "policy"]
                .map(|key| entry["chain"][key].as_str().unwrap_or_default());
            // The chains of iptables have their exceptions.
            let is_iptables = family != "inet" && name == hook.to_uppercase();
            let missing =
                rules.iter().filter(|it| it.0 == hook && policy == "drop" && !is_iptables);
            commands.extend(missing.map(|it| format!("add rule {family} {table} {name} {}", it.1)));
        }
        if commands.is_empty() {
            let rules = rules.map(|(hook, rule)| format!("`{rule}` in the {hook} chain"));
            return format!("unless that is intended, allow {}", rules.join(" and "));
        }
        format!("run `nft '{}'`, and add the same to your saved rules", commands.join("; "))
    }
}

/// `link` has no process, and is open on [`PROBE_PORT`].
pub(super) fn run(link: &Link) -> Result<(), NetworkFault> {
    let address = link.address(PROBE_PORT);
    let (_listener, client) = inside(&link.namespace, || {
        let client = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        client.set_ttl_v4(2)?;
        client.set_nonblocking(true)?;
        Ok::<_, NetworkError>((TcpListener::bind(address)?, client))
    })?;
    TcpStream::connect_timeout(&address, TIMEOUT).map_err(|_| NetworkFault::Inbound)?;
    // Without a default route, apps from source cannot call out either.
    if Family::V4.ip(&format!("route get {PROBE_ADDRESS}")).is_err() {
        return Ok(());
    }
    let count = || tool::read("nft", "list counter inet rung probes");
    let before = count()?;
    // It never completes. The counter has the result.
    let _ = client.connect(&SocketAddr::from((PROBE_ADDRESS, PROBE_PORT)).into());
    for delay in [Duration::ZERO, TIMEOUT] {
        std::thread::sleep(delay);
        if count()? != before {
            return Ok(());
        }
    }
    Err(NetworkFault::Outbound)
}
