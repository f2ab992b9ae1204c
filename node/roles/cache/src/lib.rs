//! The cache's server: shards the key spaces of apps across nodes, for clients of RESP2, RESP3 and
//! memcached's text protocol. See `DESIGN.md`.
//!
//! A thread for each CPU serves connections. `rung-resp` runs the commands on this node's keys.
//! Commands on the keys of other nodes travel there over the mesh, and run in a session there.
//!
//! This crate does not decide which apps and nodes there are.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod app;
#[cfg(test)]
mod complexity;
mod connection;
mod directory;
mod handover;
mod memcached;
mod mux;
mod peers;
mod server;
mod session;
mod socket;
mod subscribers;

pub use app::{AppFigures, AppRecord, Limits};
pub use directory::{Directories, Directory, Member, Scope};
pub use memcached::parse_any_text;
pub use mux::parse_any_link;
pub use peers::{CODE_REFUSED, Peer, Peers};
pub use rung_resp::{SLOTS, Tell, slot};
pub use server::{Answer, Server, ServerConfig, ServerError, Top, TopKey};
