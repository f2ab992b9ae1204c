//! The clients of the SQL database: the wire protocol, sessions, and the way of
//! each statement to a node that can execute it.
//!
//! A session lives on the node that its client is connected to. What it reads runs
//! on that node's copy, or on one nearby; what it writes runs at the primary,
//! through a [link](crate) of the mesh if that is another node. So a failover or a
//! promotion never drops a client's connection: a statement that is known not to
//! have run waits for the new primary, one whose outcome is unknown is called so
//! (08007), and an open transaction that has written is told to begin again
//! (40001).
//!
//! This crate does not translate SQL, does not replicate, and does not decide who
//! holds copies; it is told by a [`Directory`].

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]
// An error is told to a client: its size does not matter beside that.
#![allow(clippy::result_large_err)]

mod activity;
mod advisory;
mod backend;
mod heat;
mod kept;
mod limits;
mod link;
mod postgres;
mod rows;
mod server;
mod session;
mod spread;
mod statistics;
mod tls;
mod unfinished;
mod users;
mod wire;

pub use heat::{Heat, HotKey};
pub use limits::Limits;
pub use link::parse_link;
pub use postgres::{
    PoolLoad, PostgresPlace, PostgresPlaces, ReadTargets, server_header, shard_header,
};
pub use rung_shard::{Copy, Database, Directory, ShardPlace};
pub use server::{Server, ServerConfig, ServerError};
pub use session::Freshness;
pub use spread::{Kept, Operator, ShardKeeper};
pub use statistics::{
    Counters, Served, SlowStatement, StatementStatistics, Statistics, normal_form,
};
pub use tls::{ServerTls, TlsError};
pub use users::UserRecord;
pub use wire::{ParseVerifierError, ScramVerifier, parse_any};
