//! Database sessions that block others, run for long or send unsupported SQL.

use serde::{Deserialize, Serialize};

/// A statement that the embedded engine does not support, as one node has seen it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnsupportedStatement {
    pub database: String,
    /// With `?` for constants.
    pub text: String,
    /// The message of its error.
    pub reason: String,
    /// When it was last refused.
    pub at_ms: u64,
}

impl UnsupportedStatement {
    /// The first format in which nodes report them.
    pub const FORMAT: u32 = 22;
}

/// A session with an open transaction or a running statement.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SqlSession {
    /// The node that executes its statements.
    pub node: String,
    pub database: String,
    /// Its `pg_backend_pid()`.
    pub pid: i32,
    pub application: String,
    /// Whether it executes a statement, as opposed to waiting for its client.
    pub active: bool,
    /// The age of its transaction.
    pub age_ms: u64,
    /// The number of sessions that wait for it, directly or behind others.
    pub blocked: u32,
    /// Its current or last statement, with `?` for constants.
    pub text: String,
    /// The statement with which a blocker took the write lock. PostgreSQL does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locked_by: Option<String>,
}

impl SqlSession {
    /// A transaction that blocks no other is reported from this age on.
    pub const MIN_AGE_MS: u64 = 5_000;
    /// The maximum number that is reported for each server.
    pub const MAX_REPORTED: usize = 20;

    /// The statement that took the lock, unless that is [`Self::text`].
    pub fn earlier_statement(&self) -> Option<&str> {
        self.locked_by.as_deref().filter(|it| *it != self.text)
    }
}

/// Closes a session that `ctl db top` lists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TerminateRequest {
    pub pid: i32,
    /// Required if servers on several nodes list that process ID.
    #[serde(default)]
    pub node: Option<String>,
    #[serde(default)]
    pub dry_run: bool,
}
