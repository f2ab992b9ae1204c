//! Copies keys between two Redis servers with pipelines of `DUMP` and `RESTORE`.
//!
//! It is separate from `ctl`, which is not optimized, because it does work for each key.

mod connection;
mod copy;
mod rebuild;
mod reply;
mod tls;
mod url;

pub use self::connection::{Connection, ServerInfo};
pub use self::copy::{Outcome, copy_database};
pub use self::reply::parse_any;
pub use self::tls::Verification;
pub use self::url::Url;

/// A failure that stops the copy.
#[derive(Debug, thiserror::Error)]
#[error("{server}: {cause}")]
pub struct Error {
    /// The name of the [`Connection`].
    pub server: String,
    pub cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error(transparent)]
    Network(#[from] std::io::Error),
    #[error("the response is too large, or not that of a Redis server")]
    Protocol,
    #[error("the TLS handshake failed: {0}")]
    Tls(std::io::Error),
    #[error("the CA file cannot be used: {0}")]
    Ca(#[from] rung_outbound::TrustError),
    #[error("it evicted {0} keys during the copy")]
    Evicted(u64),
    /// An error reply.
    #[error("{0}")]
    Rejected(String),
}
