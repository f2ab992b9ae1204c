//! Runs: processes that exit and are never restarted. Builds, release commands, cron jobs and
//! `ctl run` are runs.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Digest, Failure, InstanceId};

/// The value of the `Upgrade` header of `GET /api/v1/runs/ID/attach`.
pub const ATTACH_PROTOCOL: &str = "rung-run";
/// Maximum size of an encoded frame. On the wire, a frame is its length as a big-endian `u32`,
/// followed by an [`Input`] or an [`Output`] in [`crate::encoding`].
pub const MAX_FRAME_BYTES: usize = 1 << 20;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum RunKind {
    Build {
        platform: String,
    },
    Release,
    Cron {
        name: String,
    },
    Console,
    /// A console in a service of a Compose project.
    ServiceConsole {
        name: String,
    },
}

impl RunKind {
    pub fn is_console(&self) -> bool {
        matches!(self, Self::Console | Self::ServiceConsole { .. })
    }

    pub fn service(&self) -> Option<&str> {
        if let Self::ServiceConsole { name } = self { Some(name) } else { None }
    }
}

impl fmt::Display for RunKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RunKind::Build { .. } => f.write_str("the build"),
            RunKind::Release => f.write_str("the release command"),
            RunKind::Cron { name } => write!(f, "the cron job {name}"),
            RunKind::Console | RunKind::ServiceConsole { .. } => f.write_str("the command"),
        }
    }
}

/// How a run ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum RunOutcome {
    Exited {
        code: i32,
    },
    Signaled {
        signal: i32,
    },
    OutOfMemory,
    TimedOut,
    Canceled,
    /// Rung could not start it, or could not store the result of a build.
    Failed,
    /// Its node failed while it ran. It may or may not have done its work.
    Lost,
}

impl RunOutcome {
    pub fn is_success(&self) -> bool {
        *self == RunOutcome::Exited { code: 0 }
    }
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RunOutcome::Exited { code: 0 } => f.write_str("succeeded"),
            RunOutcome::Exited { code } => write!(f, "exited with status {code}"),
            RunOutcome::Signaled { signal } => write!(f, "was killed by signal {signal}"),
            RunOutcome::OutOfMemory => f.write_str("ran out of memory"),
            RunOutcome::TimedOut => f.write_str("exceeded its timeout"),
            RunOutcome::Canceled => f.write_str("was canceled"),
            RunOutcome::Failed => f.write_str("failed"),
            RunOutcome::Lost => f.write_str("was lost with its node"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunResult {
    pub outcome: RunOutcome,
    /// The cause of a failure, with the last lines of output. Empty after a success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The layers that a successful build has stored, the top one first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<Digest>,
}

impl RunResult {
    /// Marks the `detail` of a run that ran out of memory below its own limit, or without one.
    pub const NODE_OUT_OF_MEMORY: &str = "out of memory: the node has none left";

    /// What to do if the node ran out of memory. A higher `memory` would not help then.
    pub fn node_memory_remedy(&self) -> Option<&'static str> {
        let remedy = "make it use less memory, or add memory or swap to the node; \
                      `ctl top` shows what other apps use";
        self.detail.contains(Self::NODE_OUT_OF_MEMORY).then_some(remedy)
    }

    pub fn new(outcome: RunOutcome, detail: impl fmt::Display) -> Self {
        Self { outcome, detail: detail.to_string(), layers: Vec::new() }
    }
}

/// A run as its node reports it in soft state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunStatus {
    pub id: InstanceId,
    pub phase: RunPhase,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunPhase {
    Preparing,
    /// It waits for the leader to commit its start. Until then it can move to another node.
    Ready,
    Running,
    Ended(RunResult),
}

/// What the processes of an instance use now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    pub memory_bytes: u64,
    /// Thousandths of a CPU, since the previous sample.
    pub millicpus: u32,
    /// Processes and threads.
    pub processes: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}

/// The command of `ctl run`. It goes straight to the node, since arguments can be secrets.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Console {
    /// The program and its arguments. No shell interprets them.
    pub argv: Vec<String>,
    /// Requests a pseudo-terminal, with this `TERM` and size.
    pub terminal: Option<(String, WindowSize)>,
}

/// A frame from an attached client. Runs other than consoles ignore them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Input {
    /// The first frame. A console starts only after it, and is stopped when its client is gone.
    Start(Console),
    /// At most [`STDIN_WINDOW_BYTES`] may be unacknowledged, so that a process that does not read
    /// never delays a signal.
    Stdin(Bytes),
    StdinEof,
    Resize(WindowSize),
    /// A Linux signal number.
    Signal(i32),
}

/// See [`Input::Stdin`].
pub const STDIN_WINDOW_BYTES: usize = 256 << 10;

/// A frame to an attached client. Runs other than consoles first replay their recent output.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
    /// This many more bytes of standard input were written to the process.
    StdinAck(usize),
    /// The last frame.
    Ended(RunResult),
    /// The only frame, if the client cannot attach.
    Refused(Failure),
}

/// Encodes a frame with its length.
pub fn frame<T: Serialize>(message: &T) -> Vec<u8> {
    let body = crate::encoding::encode(message);
    [&u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes()[..], &body].concat()
}
