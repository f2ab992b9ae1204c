//! Sharding with the Citus extension.
//!
//! Citus knows shard N as a Unix socket with port 6000 + N, in a directory that is relative to the
//! server's data directory. That address is the same on every node and private to each replica.
//! An [`Endpoint`] relays it to the shard's primary, so Citus's catalog changes neither in a
//! failover nor in a restore.

mod advice;
mod barrier;
mod conversion;
mod dump;
mod endpoint;
mod guard;
mod inventory;
mod migration;
mod moves;
mod placement;
mod rehearsal;
mod schema;
mod session;
mod setup;
mod tables;
mod trial;
mod undo;

pub use advice::advise;
pub use barrier::QuorumBarrier;
pub use conversion::Conversion;
pub use dump::dump;
pub use endpoint::parse_any;
pub use endpoint::{Endpoint, Route, Router};
pub use placement::Placements;
pub use rehearsal::Rehearsal;
pub use schema::Schema;
pub use session::{Login, Session};

use crate::server::citus_settings::FIRST_PORT;
pub use crate::server::citus_settings::{add_settings, installed};

/// libpq needs an absolute path, and a server's working directory is its data directory.
const HOST: &str = "/proc/self/cwd/../link";

/// A string constant, whatever `standard_conforming_strings` is.
fn literal(text: &str) -> String {
    format!("E{}", crate::server::settings::quoted(text))
}

/// Replaces `$1` in a query with an array of tables, whose names are quoted for SQL.
fn with_tables(query: &str, tables: &[String]) -> String {
    let names: Vec<_> = tables.iter().map(|name| literal(name)).collect();
    // With the parentheses, because a name must not end up in a comment.
    query.replace("($1)", &format!("(ARRAY[{}]::regclass[])", names.join(", ")))
}

/// The arguments that name a shard in Citus's functions.
fn address(shard: u32) -> String {
    format!("'{HOST}', {}", FIRST_PORT + shard)
}
