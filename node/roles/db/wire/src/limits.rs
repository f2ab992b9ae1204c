//! Bounds of everything that clients can make grow.

use std::time::Duration;

/// Bounds of everything that clients can make grow.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Connections at a time. A tenth of them are there beside these, for users who have
    /// few, so that one app cannot keep the others out.
    pub connections: usize,
    /// Connections from other machines that have not proved who they are.
    pub strangers: usize,
    /// For encryption, password and settings.
    pub startup: Duration,
    /// The longest time that a client takes no byte of what it asked for.
    pub slow_client: Duration,
    /// The longest time of a statement that has no `statement_timeout`.
    pub statement: Duration,
    /// How long what is not done yet waits for a primary.
    pub primary_wait: Duration,
    /// Bytes of one result, and of all results at a time, that go to files.
    pub spool_per_result: u64,
    pub spool_total: u64,
    /// Bytes of all messages over 1 MiB that are being received at a time.
    pub large_messages: usize,
    /// Bytes of answers that are kept, as their queries say.
    pub kept_answers: usize,
    /// Statements that take so long are logged; none are without it.
    pub slow_statement: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            strangers: 1_000,
            startup: Duration::from_secs(10),
            slow_client: Duration::from_secs(60),
            statement: Duration::from_secs(3600),
            primary_wait: Duration::from_secs(10),
            spool_per_result: 1 << 30,
            spool_total: 4 << 30,
            large_messages: 2 * crate::MAX_MESSAGE,
            kept_answers: 64 << 20,
            slow_statement: Some(Duration::from_secs(1)),
        }
    }
}
