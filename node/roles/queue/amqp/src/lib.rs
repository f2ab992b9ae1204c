//! The clients of queues: AMQP 0-9-1, sessions, and the way of each to the broker that
//! leads its app's queues.
//!
//! A session lives on the node that its client is connected to, and outlives brokers.
//! It keeps what a broker has in memory alone, and what has no answer yet, and says both
//! again to the next one. So a failover drops no connection: the client notices a pause.
//!
//! This crate keeps no jobs and does not decide who leads; it is told by a
//! [`Directory`], and speaks with brokers over a [link](rung_queue::link).

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod connection;
mod directory;
mod instances;
mod leader;
mod login;
mod remote;
mod server;
mod session;
mod statistics;
mod users;
mod wire;

pub use directory::{Directory, Place};
pub use server::{Limits, Server, ServerConfig, ServerError};
pub use statistics::Counters;
pub use users::UserRecord;

/// What reads bytes of clients, and a session that does what they say, for the fuzzer.
pub fn parse_any(bytes: &[u8]) {
    wire::parse_any(bytes);
    session::drive_any(bytes);
}
