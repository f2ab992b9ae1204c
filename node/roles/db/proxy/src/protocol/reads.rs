//! Runs single queries on a replica, with a result that the primary could have returned.
//!
//! 1. After a query arrives, the primary reports a [`ReadIndex`]: its snapshot and WAL position.
//! 2. The replica replays that position, so it has every acknowledged commit, and runs the query.
//! 3. It lists the commits that it has and the snapshot lacks. The response is withheld until the
//!    primary shows them too, which it does once a quorum has them.
//!
//! The client has received nothing until then, so after any failure the primary runs the query.

mod index;
mod replica;

pub use index::{IndexSession, ReadIndex};
pub use replica::{ReplicaSession, session_defaults};

pub use crate::protocol::memory::routed::Read;

/// Why a request runs on the primary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum Reason {
    #[error("not a query")]
    NoQuery,
    #[error("transaction")]
    Transaction,
    #[error("batch or new prepared statement")]
    Protocol,
    #[error("session state")]
    Session,
    #[error("function or relation")]
    Name,
    #[error("schema changed")]
    Schema,
    #[error("query cache")]
    Cached,
    #[error("primary's share")]
    Share,
    #[error("no replica nearby")]
    NoReplica,
    #[error("replica busy")]
    Busy,
    #[error("replica lag")]
    Lag,
    #[error("server unavailable")]
    Unavailable,
    #[error("query failed")]
    Failed,
    #[error("large result")]
    Large,
}

impl From<std::io::Error> for Reason {
    fn from(_: std::io::Error) -> Self {
        Self::Unavailable
    }
}
