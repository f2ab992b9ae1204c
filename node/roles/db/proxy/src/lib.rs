//! The proxy between authenticated clients and PostgreSQL's servers.
//!
//! `protocol` relays the messages of one session and tracks its state, without knowing the cluster.
//! `routing` chooses the server, pools sessions and moves them after a failover.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]
// An error is told to a client: its size does not matter beside that.
#![allow(clippy::result_large_err)]

mod protocol;
mod routing;

pub use protocol::{CatalogCache, parse_any};
pub use routing::{PostgresPlace, PostgresPlaces, ReadTargets, Shared, admit};
pub use routing::{serve_stream, server_header, shard_header};
