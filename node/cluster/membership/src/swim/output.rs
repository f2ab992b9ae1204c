//! What the protocol gives to its caller.

use std::net::SocketAddr;

use bytes::Bytes;
use rung_proto::NodeId;

use crate::view::Event;

/// A node to join by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seed {
    pub node: NodeId,
    pub address: SocketAddr,
}

/// What the caller is to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// Send this datagram; it may get lost.
    Send { to: NodeId, address: SocketAddr, body: Bytes },
    /// Call the peer's [`Swim::exchange`](super::Swim::exchange) with this body and give what comes
    /// back to [`Swim::exchanged`](super::Swim::exchanged).
    Exchange { to: NodeId, address: SocketAddr, body: Bytes },
    /// Tell whoever watches.
    Event(Event),
}

/// What was counted since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Datagrams and states that were malformed or whose sender was not who it
    /// claimed to be.
    pub refused: u64,
    /// Suspicions that this node raised.
    pub suspicions: u64,
    /// Members that this node itself declared down.
    pub declared_down: u64,
    /// Exchanges that failed or were not answered.
    pub failed_exchanges: u64,
    /// How often this node was declared down while it was not.
    pub renewals: u64,
}
