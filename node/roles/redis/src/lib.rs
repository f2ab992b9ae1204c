//! Durable Redis: a key space of `rung-resp`, replicated through a journal. See `DESIGN.md`.
//!
//! A [`Replica`] holds an app's keys in memory. On the shard's primary it executes commands and
//! logs their effects, and elsewhere it applies that log. A [`Server`] accepts the clients of a
//! node and relays each to the primary.
//!
//! This crate does not decide which nodes hold replicas, or which one is the primary.

mod backlog;
mod delivery;
mod follower;
mod gate;
mod leader;
mod link;
mod login;
mod pending;
mod primary;
mod receipts;
mod record;
mod relay;
mod replica;
mod scripts;
mod server;
mod term;

pub use backlog::BacklogError;
pub use follower::apply_any;
pub use link::parse_any;
pub use primary::{Link, Primary};
pub use replica::{Replica, ReplicaConfig};
pub use server::{App, Server, ServerConfig};

/// The cluster format from which subscriptions, the setting of keyspace notifications and pinned
/// reads survive a change of the primary.
const HAND_OVER_FORMAT: u32 = 22;

/// Why a replica stopped following or leading. It retries.
#[derive(Debug, thiserror::Error)]
enum ReplicaError {
    #[error(transparent)]
    Journal(#[from] rung_journal::JournalError),
    #[error("the log cannot be applied: {0}")]
    Effect(#[from] rung_cache::EffectError),
    #[error("a command has panicked")]
    Panicked,
}
