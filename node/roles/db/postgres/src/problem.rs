//! The error of a server, its files and its programs.

use std::fmt::Display;
use std::io;
use std::process::ExitStatus;

/// `psql` exits with this after an error in its script, and with 2 if it loses the server.
const SCRIPT_FAILED: i32 = 3;

/// Why a server does not run, or a request to it has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Problem {
    /// An operation on a file, a pipe or a process failed.
    #[error("{what}: {why}")]
    Io { what: String, kind: io::ErrorKind, why: String },
    /// A program exited with an error. `log` has its last lines.
    #[error("{program} failed ({status}): {log}")]
    Program { program: String, status: ExitStatus, log: String },
    /// The server or the archiver has exited or stalled.
    #[error("{what}: {log}")]
    Stopped { what: String, log: String },
    /// The server rejected a statement, with this message.
    #[error("{0}")]
    Sql(String),
    /// A connection, a task or another node failed.
    #[error("{0}")]
    Interrupted(String),
    #[error("{0}")]
    Timeout(String),
    /// The server or its group is not in the required state. A later attempt may succeed.
    #[error("{0}")]
    Unavailable(&'static str),
    /// Files or WAL are missing or invalid.
    #[error("{0}")]
    Damaged(String),
    /// The machine lacks a package, a user or a permission.
    #[error("{0}")]
    Machine(String),
    /// The request cannot succeed as it is.
    #[error("{0}")]
    Refused(String),
    /// The server or a program returned something that it should not.
    #[error("{0}")]
    Unexpected(String),
    #[error("{what}: {cause}")]
    Context { what: String, cause: Box<Self> },
}

impl Problem {
    pub fn io(what: impl Display, error: io::Error) -> Self {
        Self::Io { what: what.to_string(), kind: error.kind(), why: error.to_string() }
    }

    pub fn interrupted(error: impl Display) -> Self {
        Self::Interrupted(error.to_string())
    }

    #[must_use]
    pub fn context(self, what: impl Display) -> Self {
        Self::Context { what: what.to_string(), cause: Box::new(self) }
    }

    /// The log of a `psql` whose script has failed, so that another attempt would fail too.
    pub(crate) fn script_error(&self) -> Option<&str> {
        match self {
            Self::Program { status, log, .. } if status.code() == Some(SCRIPT_FAILED) => Some(log),
            _ => None,
        }
    }
}
