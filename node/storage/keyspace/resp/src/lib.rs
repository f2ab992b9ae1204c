//! A key space that speaks Redis's protocol: commands, transactions, scripts and pub/sub over a
//! store of `rung-cache`. Replies and errors are those of Redis 7.
//!
//! It knows neither the mesh nor a log, and holds no lock. Its owner, the role `cache` or `redis`,
//! puts a [`State`] behind one, and drives a [`Session`] and a [`Connection`] for each client.
//! All buffered requests of a pipeline run under one lock, and their replies leave in one write.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod commands;
mod connection;
mod fuzzing;
mod protocol;
pub mod rdb;
mod read_ahead;
mod session;
mod state;

pub use commands::{DATABASES, OwnKey, Partition, subcommands, table};
pub use connection::{Connection, Transport};
pub use fuzzing::parse_any;
pub use protocol::{
    Args, Outcome, OwnArgs, Refusal, Reply, SLOTS, Span, frames, integer, is, slot, write_request,
};
pub use read_ahead::ReadAhead;
pub use session::{
    Commands, EVENTS, Input, Labels, Login, Session, SessionProgress, Step, Subscriber, Waiting,
    find_user,
};
pub use state::channels::{BROADCAST, Mailbox};
pub use state::copies::CHANNEL as INVALIDATION_CHANNEL;
pub use state::events::Classes as EventClasses;
pub use state::scripts::{FLUSH_CHANNEL, ScriptChange};
pub use state::subscribers::Topic;
pub use state::waiters::Waiter;
pub use state::{Checkpoint, Receipt, State, Tell, WriteHook, now};
