//! The public addresses of a node.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::NodeRecord;

/// An address at which clients reach a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublicAddress {
    /// The address in DNS responses.
    pub advertised: IpAddr,
    /// The address that the node listens on. Behind 1:1 NAT it differs from the advertised one.
    pub local: IpAddr,
}

impl PublicAddress {
    /// An address that the machine holds.
    pub fn direct(address: IpAddr) -> Self {
        Self { advertised: address, local: address }
    }
}

impl NodeRecord {
    /// Every public address, the primary one first.
    pub fn public_addresses(&self) -> impl Iterator<Item = PublicAddress> + '_ {
        let only = self.addresses.is_empty().then(|| PublicAddress::direct(self.public));
        only.into_iter().chain(self.addresses.iter().copied())
    }

    /// The addresses that DNS responses list for this node.
    pub fn advertised(&self) -> Vec<IpAddr> {
        self.public_addresses().map(|address| address.advertised).collect()
    }

    /// Where a node of the cluster connects to reach a public address of this one.
    ///
    /// Many NAT gateways do not forward traffic from the inside, so the local address is used
    /// when it is known to be reachable: from the node itself, or because the mesh uses it.
    pub fn internal_route(&self, address: PublicAddress, is_same_node: bool) -> IpAddr {
        if is_same_node || address.local == self.mesh.ip() {
            address.local
        } else {
            address.advertised
        }
    }
}
