//! Listen addresses: the node's own, and ports that roles declare.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::settings::Settings;

/// The ports of load balancers, which the URLs of other roles name too.
pub const HTTP_PORT: PortSpec = PortSpec::public(8080);
pub const HTTPS_PORT: PortSpec = PortSpec::public(8443);
const MESH: PortSpec = PortSpec::private(7400);
const ADMIN: PortSpec = PortSpec::private(7401);

/// The addresses that every node has, whatever its roles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Addresses {
    pub mesh: SocketAddr,
    pub admin: SocketAddr,
    pub public: IpAddr,
}

impl Addresses {
    pub fn of(settings: &Settings) -> Self {
        Self {
            mesh: MESH.address(settings),
            admin: ADMIN.address(settings),
            public: settings.public,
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

    /// A port on the `--public` address.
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
            Interface::Public => settings.public,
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
    fn an_alias_has_no_offset_and_is_not_opened_twice() {
        let alias = |number| PortSpec::public(8080).alias(number, &settings("10.0.0.1", 10));
        assert_eq!(alias(Some(80)), "192.0.2.1:80".parse().ok());
        assert_eq!(alias(Some(8090)), None);
        assert_eq!(alias(None), None);
    }
}
