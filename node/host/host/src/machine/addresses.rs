//! Listen addresses: the node's own, and ports that roles declare.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rung_control_plane::state::PublicAddress;

use crate::machine::settings::Settings;

/// The ports of load balancers, which the URLs of other roles name too.
pub const HTTP_PORT: PortSpec = PortSpec::public(8080);
pub const HTTPS_PORT: PortSpec = PortSpec::public(8443);
/// The services of a Compose project reach the cache here.
pub const MEMCACHED_PORT: PortSpec = PortSpec::loopback(11211);
const MESH: PortSpec = PortSpec::private(7400);
const ADMIN: PortSpec = PortSpec::private(7401);

/// The addresses that every node has, whatever its roles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Addresses {
    /// Where other nodes reach the mesh and the admin port.
    pub mesh: SocketAddr,
    pub admin: SocketAddr,
    /// Where the node listens for them. These differ with `--advertise`.
    pub mesh_listener: SocketAddr,
    pub admin_listener: SocketAddr,
    pub public: IpAddr,
    /// The value of `NodeRecord::addresses`.
    pub recorded: Vec<PublicAddress>,
}

impl Addresses {
    pub fn of(settings: &Settings) -> Self {
        let (mesh_listener, admin_listener) = (MESH.address(settings), ADMIN.address(settings));
        let advertised = settings.advertise.unwrap_or(settings.bind);
        let is_plain = settings.second_public.is_none() && settings.translated.is_empty();
        Self {
            mesh: SocketAddr::new(advertised, mesh_listener.port()),
            admin: SocketAddr::new(advertised, admin_listener.port()),
            mesh_listener,
            admin_listener,
            public: settings.public,
            recorded: if is_plain { Vec::new() } else { settings.public_addresses() },
        }
    }
}

/// A port that a role declares as a constant. `--port-offset` is added to its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortSpec {
    number: u16,
    interface: Interface,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Interface {
    Loopback,
    Private,
    Public,
}

impl PortSpec {
    /// A port for the apps on this machine.
    pub const fn loopback(number: u16) -> Self {
        Self { number, interface: Interface::Loopback }
    }

    /// A port on the `--bind` address.
    pub const fn private(number: u16) -> Self {
        Self { number, interface: Interface::Private }
    }

    /// A port on the local address for the first `--public`. [`Settings::second_listener`] returns
    /// the same port for the other IP version.
    pub const fn public(number: u16) -> Self {
        Self { number, interface: Interface::Public }
    }

    /// The address of this port on a node with these settings.
    pub fn address(self, settings: &Settings) -> SocketAddr {
        // The largest offsets take memcached's port past 65535, where it wraps around.
        SocketAddr::new(self.ip(settings), self.number.wrapping_add(settings.port_offset))
    }

    /// The address of an additional port for the same service, such as 443 beside 8443. It has no
    /// offset, and is `None` if it is this port's own address.
    pub fn alias(self, number: Option<u16>, settings: &Settings) -> Option<SocketAddr> {
        let alias = SocketAddr::new(self.ip(settings), number?);
        (alias != self.address(settings)).then_some(alias)
    }

    fn ip(self, settings: &Settings) -> IpAddr {
        match self.interface {
            // Nodes that share a machine each bind a loopback address of their own.
            Interface::Loopback if !settings.bind.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            Interface::Loopback | Interface::Private => settings.bind,
            Interface::Public => settings.local_for(settings.public),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(bind: &str, port_offset: u16) -> Settings {
        let settings = serde_json::json!({
            "name": "n1", "dc": "east", "cluster": "c", "roles": "auto",
            "bind": bind, "public": "192.0.2.1", "port_offset": port_offset,
        });
        serde_json::from_value(settings).unwrap()
    }

    #[test]
    fn a_port_is_on_its_interface_and_moves_with_the_offset() {
        let at = |port: PortSpec, bind| port.address(&settings(bind, 10)).to_string();
        assert_eq!(at(PortSpec::loopback(5432), "10.0.0.1"), "127.0.0.1:5442");
        assert_eq!(at(PortSpec::loopback(5432), "127.0.0.11"), "127.0.0.11:5442");
        assert_eq!(at(PortSpec::private(5432), "10.0.0.1"), "10.0.0.1:5442");
        assert_eq!(at(PortSpec::public(8080), "10.0.0.1"), "192.0.2.1:8090");
    }

    #[test]
    fn behind_nat_ports_are_opened_on_local_addresses_and_others_are_advertised() {
        let mut nat = settings("10.0.0.1", 0);
        assert!(Addresses::of(&nat).recorded.is_empty());
        nat.advertise = Some(nat.public);
        nat.second_public = "2001:db8::1".parse().ok();
        nat.translated = vec![PublicAddress { advertised: nat.public, local: nat.bind }];
        let http = HTTP_PORT.address(&nat);
        assert_eq!(http.to_string(), "10.0.0.1:8080");
        assert_eq!(nat.second_listener(http), "[2001:db8::1]:8080".parse().ok());
        let addresses = Addresses::of(&nat);
        assert_eq!(addresses.mesh.to_string(), "192.0.2.1:7400");
        assert_eq!(addresses.mesh_listener.to_string(), "10.0.0.1:7400");
        assert_eq!(addresses.recorded.len(), 2);
    }

    #[test]
    fn an_alias_has_no_offset_and_is_not_opened_twice() {
        let alias = |number| PortSpec::public(8080).alias(number, &settings("10.0.0.1", 10));
        assert_eq!(alias(Some(80)), "192.0.2.1:80".parse().ok());
        assert_eq!(alias(Some(8090)), None);
        assert_eq!(alias(None), None);
    }
}
