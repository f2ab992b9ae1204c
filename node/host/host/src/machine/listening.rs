//! The choice of the local address that receives the traffic for each public address.
//!
//! A cloud machine usually does not hold its public address, because the provider translates it
//! (1:1 NAT). An address can also be absent because the machine is still booting. The settings
//! of the previous start distinguish the two: a node waits for an address that it held then.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use rung_api::{Finding, Severity};
use rung_control_plane::state::PublicAddress;
use rung_proto::{Code, Failure};

use crate::machine::findings::finding;
use crate::machine::settings::Settings;

/// Why a node cannot listen yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AddressError {
    #[error("this machine does not have the address {0}")]
    Missing(IpAddr),
    #[error("this machine no longer has the public address {0}")]
    Lost(IpAddr),
    #[error("this machine has no address that could receive the traffic for {0}")]
    NoRoute(IpAddr),
}

impl From<AddressError> for Failure {
    fn from(error: AddressError) -> Self {
        let next = match error {
            AddressError::Missing(_) => {
                "see `ip address`, and start the node with another --bind or --public-bind"
            }
            AddressError::Lost(_) => {
                "start the node with another --public; behind NAT, specify the local address with \
                 --public-bind"
            }
            AddressError::NoRoute(_) => {
                "see `ip route` and `ip -6 route`, or specify the local address with --public-bind"
            }
        };
        Failure::new(Code::Config, error.to_string()).next(next)
    }
}

/// The network configuration of a machine.
pub trait Interfaces {
    fn holds(&self, address: IpAddr) -> bool;

    /// The source address of packets to a destination, if there is a route.
    fn source_for(&self, destination: IpAddr) -> Option<IpAddr>;
}

/// This machine. No query sends a packet.
pub struct Kernel;

impl Interfaces for Kernel {
    /// Other errors than a missing address are reported by the role that listens there.
    fn holds(&self, address: IpAddr) -> bool {
        let bound = UdpSocket::bind((address, 0));
        !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
    }

    fn source_for(&self, destination: IpAddr) -> Option<IpAddr> {
        let any = if destination.is_ipv4() { IpAddr::from([0u8; 4]) } else { [0u8; 16].into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // Connecting a UDP socket only looks up the route.
        socket.connect((destination, 9)).ok()?;
        let source = socket.local_addr().ok()?.ip();
        let is_link_local = matches!(source, IpAddr::V6(v6) if v6.is_unicast_link_local());
        (!is_link_local).then_some(source)
    }
}

/// Computes [`Settings::translated`]. `previous` are the settings of the node's last start.
///
/// # Errors
/// When an address is absent. It may appear later.
pub fn translate(
    settings: &Settings,
    previous: Option<&Settings>,
    machine: &impl Interfaces,
) -> Result<Vec<PublicAddress>, AddressError> {
    let mut translated = Vec::new();
    for advertised in settings.advertised() {
        let before = previous.map(|it| it.public_addresses()).unwrap_or_default();
        let before = before.iter().find(|it| it.advertised == advertised).map(|it| it.local);
        let local = local_address(advertised, before, settings, machine)?;
        if local != advertised {
            translated.push(PublicAddress { advertised, local });
        }
    }
    Ok(translated)
}

fn local_address(
    public: IpAddr,
    before: Option<IpAddr>,
    settings: &Settings,
    machine: &impl Interfaces,
) -> Result<IpAddr, AddressError> {
    let same_version = |ip: &IpAddr| ip.is_ipv4() == public.is_ipv4();
    let chosen = settings.public_bind.iter().copied().find(same_version);
    if let Some(local) = chosen.or((public == settings.bind).then_some(public)) {
        return if machine.holds(local) { Ok(local) } else { Err(AddressError::Missing(local)) };
    }
    if machine.holds(public) {
        return Ok(public);
    }
    if before == Some(public) {
        return Err(AddressError::Lost(public));
    }
    let bind = Some(settings.bind).filter(|ip| same_version(ip) && !ip.is_unspecified());
    // Nodes that share a machine each have a loopback address of their own.
    let own_loopback =
        bind.filter(|ip| ip.is_ipv4() && ip.is_loopback() && *ip != Ipv4Addr::LOCALHOST);
    // The route is preferred to `--bind`, which may be on a VPN that NAT does not deliver to.
    let without_route = || match before {
        Some(local) => machine.holds(local).then_some(local),
        None => bind,
    };
    let local = own_loopback.or_else(|| machine.source_for(public)).or_else(without_route);
    local.ok_or(AddressError::NoRoute(public))
}

/// What `ctl doctor` reports about this node's translated addresses.
pub fn findings(settings: &Settings, machine: &impl Interfaces) -> Vec<Finding> {
    let describe = |&PublicAddress { advertised, local }: &PublicAddress| {
        let name = &settings.name;
        let message = format!("{name} listens on {local} for its public address {advertised}");
        let is_automatic = !settings.public_bind.contains(&local);
        let (severity, problem, next) = if is_automatic && machine.holds(advertised) {
            (Severity::Problem, ", which the machine now holds", "restart the node")
        } else if is_automatic && local.is_loopback() {
            let next = "restart the node with --public-bind and the address that NAT delivers to";
            (Severity::Warning, ", but other machines cannot reach a loopback address", next)
        } else {
            (Severity::Ok, " (NAT)", "")
        };
        finding(severity, "addresses", message + problem, next).on_node(name)
    };
    settings.translated.iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const PUBLIC: &str = "203.0.113.5";

    /// The addresses that a machine holds, and the source addresses of its default routes.
    struct Fake(&'static [&'static str], &'static [&'static str]);

    const CLOUD: Fake = Fake(&["10.8.0.1", "172.31.0.5", "2001:db8::5"], &["172.31.0.5"]);
    const BOOTING: Fake = Fake(&["10.8.0.1"], &[]);

    impl Interfaces for Fake {
        fn holds(&self, address: IpAddr) -> bool {
            address.is_loopback() || self.0.iter().any(|held| ip(held) == address)
        }

        fn source_for(&self, destination: IpAddr) -> Option<IpAddr> {
            self.1.iter().map(|it| ip(it)).find(|it| it.is_ipv4() == destination.is_ipv4())
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn settings(bind: &str, more: &Value) -> Settings {
        let mut fields = json!({
            "name": "n1", "dc": "east", "cluster": "c", "roles": "auto", "port_offset": 0,
            "bind": bind, "public": PUBLIC,
        });
        fields.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(fields).unwrap()
    }

    fn started(mut settings: Settings, machine: &Fake) -> Settings {
        settings.translated = translate(&settings, None, machine).unwrap();
        settings
    }

    fn locals(settings: &Settings) -> Vec<String> {
        settings.public_addresses().iter().map(|it| it.local.to_string()).collect()
    }

    #[test]
    fn an_address_behind_nat_is_served_on_the_default_route() {
        let on = |bind, machine| locals(&started(settings(bind, &json!({})), machine));
        for bind in ["127.0.0.1", "10.8.0.1", "172.31.0.5", "0.0.0.0"] {
            assert_eq!(on(bind, &CLOUD), ["172.31.0.5"], "{bind}");
        }
        assert_eq!(on("127.0.0.31", &CLOUD), ["127.0.0.31"]);
        assert_eq!(on("10.8.0.1", &BOOTING), ["10.8.0.1"]);
        assert_eq!(on("10.8.0.1", &Fake(&[PUBLIC], &["172.31.0.5"])), [PUBLIC]);
    }

    #[test]
    fn each_ip_version_has_its_own_local_address() {
        let both = json!({ "second_public": "2001:db8::5" });
        let both = started(settings("10.8.0.1", &both), &CLOUD);
        assert_eq!(locals(&both), ["172.31.0.5", "2001:db8::5"]);
        let chosen = json!({ "second_public": "2001:db8::5", "public_bind": ["10.8.0.1"] });
        let chosen = started(settings("127.0.0.1", &chosen), &CLOUD);
        assert_eq!(locals(&chosen), ["10.8.0.1", "2001:db8::5"]);
        let unrouted = settings("10.8.0.1", &json!({ "second_public": "2001:db8::6" }));
        let error = AddressError::NoRoute(ip("2001:db8::6"));
        assert_eq!(translate(&unrouted, None, &CLOUD), Err(error));
    }

    #[test]
    fn a_booting_machine_is_not_mistaken_for_one_behind_nat() {
        let direct = settings("10.8.0.1", &json!({}));
        assert_eq!(translate(&direct, Some(&direct), &CLOUD), Err(AddressError::Lost(ip(PUBLIC))));
        let nat = started(direct, &CLOUD);
        assert_eq!(translate(&nat, Some(&nat), &BOOTING), Err(AddressError::NoRoute(ip(PUBLIC))));
        assert_eq!(translate(&nat, Some(&nat), &CLOUD), Ok(nat.translated.clone()));
        let chosen = settings("10.8.0.1", &json!({ "public_bind": ["172.31.0.5"] }));
        let error = AddressError::Missing(ip("172.31.0.5"));
        assert_eq!(translate(&chosen, None, &BOOTING), Err(error));
    }

    #[test]
    fn doctor_reports_a_choice_that_cannot_work() {
        let severity = |settings: &Settings, machine| findings(settings, machine)[0].severity;
        let nat = started(settings("127.0.0.1", &json!({})), &CLOUD);
        assert_eq!(severity(&nat, &CLOUD), Severity::Ok);
        assert_eq!(severity(&nat, &Fake(&[PUBLIC], &[])), Severity::Problem);
        let loopback = started(settings("127.0.0.1", &json!({})), &BOOTING);
        assert_eq!(severity(&loopback, &BOOTING), Severity::Warning);
    }

    #[test]
    fn the_kernel_reports_its_addresses_and_routes() {
        assert!(Kernel.holds(ip("127.0.0.1")) && Kernel.holds(ip("0.0.0.0")));
        // Reserved for documentation.
        assert!(!Kernel.holds(ip(PUBLIC)));
        assert_eq!(Kernel.source_for(ip("127.0.0.1")), Some(ip("127.0.0.1")));
    }
}
