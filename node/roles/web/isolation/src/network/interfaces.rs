//! The network interfaces of the calling thread's namespace, and their kernel settings.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::{fs, io};

use serde::Deserialize;
use serde_json::Value;

use super::{INTERFACE_PREFIX, NetworkError, tool};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4 = 4,
    V6 = 6,
}

impl Family {
    pub fn name(self) -> String {
        format!("ipv{}", self as u8)
    }

    pub fn ip(self, arguments: &str) -> Result<String, NetworkError> {
        tool::read("ip", &format!("-{} {arguments}", self as u8))
    }

    /// Includes `all` and `default`.
    pub fn interfaces(self) -> BTreeSet<String> {
        let entries = fs::read_dir(self.path("")).into_iter().flatten();
        entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect()
    }

    pub fn get(self, interface: &str, key: &str) -> String {
        fs::read_to_string(self.path(interface) + key).unwrap_or_default().trim().to_owned()
    }

    pub fn is_set(self, interface: &str, key: &str) -> bool {
        self.get(interface, key) == "1"
    }

    /// Succeeds if the interface has disappeared.
    pub fn set(self, interface: &str, key: &str, value: &str) -> Result<(), NetworkError> {
        let differs = self.get(interface, key) != value;
        match differs.then(|| fs::write(self.path(interface) + key, value)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn path(self, interface: &str) -> String {
        format!("/proc/sys/net/{}/conf/{interface}/", self.name())
    }
}

/// The veths of the containers of all nodes on this machine.
pub(super) fn veths() -> BTreeSet<String> {
    Family::V4.interfaces().into_iter().filter(|it| it.starts_with(INTERFACE_PREFIX)).collect()
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Interface {
    #[serde(rename = "ifname")]
    pub name: String,
    flags: Vec<String>,
    master: String,
    linkinfo: Value,
    addr_info: Vec<Value>,
}

impl Interface {
    pub fn list() -> Result<Vec<Self>, NetworkError> {
        let listing = tool::read("ip", "-json -details address")?;
        serde_json::from_str(&listing).map_err(|error| NetworkError::Tool("ip", error.to_string()))
    }

    pub fn is_uplink(&self) -> bool {
        self.name != "lo" && !self.name.starts_with(INTERFACE_PREFIX)
    }

    pub fn is_up(&self) -> bool {
        self.flags.iter().any(|it| it == "UP")
    }

    pub fn is_bridge(&self) -> bool {
        self.linkinfo["info_kind"] == "bridge"
    }

    /// Whether it connects only containers and virtual machines.
    pub fn is_virtual_bridge(&self, all: &[Self]) -> bool {
        let mut ports = all.iter().filter(|it| it.master == self.name);
        self.is_bridge()
            && ports.all(|it| matches!(it.linkinfo["info_kind"].as_str(), Some("veth" | "tun")))
    }

    /// Those of global scope, with the lengths of their prefixes.
    pub fn ipv6_addresses(&self) -> impl Iterator<Item = (Ipv6Addr, u32)> {
        self.addr_info.iter().filter(|it| it["scope"] == "global").filter_map(|it| {
            Some((it["local"].as_str()?.parse().ok()?, it["prefixlen"].as_u64()? as u32))
        })
    }
}
