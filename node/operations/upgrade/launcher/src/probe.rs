//! Checks that a binary runs on this machine, before any node is stopped for it.

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rung_proto::format::{FORMAT, OLDEST_LIVE};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;
use tokio::time::timeout;

use crate::store::{BinaryStore, marked_format};
use crate::supervisor::spawn;

/// With this argument, `rungd` prints its [`BuildInfo`] as JSON and exits.
pub const PROBE_ARGUMENT: &str = "--build-info";
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_OUTPUT_BYTES: u64 = 4096;
const MAX_MESSAGE_CHARS: usize = 300;
/// The exit code for an unknown option.
const USAGE_EXIT_CODE: i32 = 2;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BuildInfo {
    pub version: String,
    /// The newest cluster format that the binary supports.
    pub format: u32,
}

impl BuildInfo {
    /// The response of this binary to [`PROBE_ARGUMENT`].
    pub fn own_json() -> String {
        let own = Self { version: env!("CARGO_PKG_VERSION").to_owned(), format: FORMAT };
        serde_json::to_string(&own).unwrap_or_default()
    }
}

/// An older node shows this as one line of at most 300 characters.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`ctl upgrade` needs cluster format {OLDEST_LIVE}, and this cluster has {0}; finish an upgrade \
     to 0.8 first, or stop every node, replace rungd and start them again; nothing was changed"
)]
pub struct OldCluster(u32);

/// Refuses the probe of a binary that `ctl upgrade` has stored in a data directory of an old
/// format. The node that probes it only checks that the binary is not older than itself.
///
/// # Errors
/// When the binary cannot run beside the other nodes of that cluster.
pub fn check_staged(binary: &Path) -> Result<(), OldCluster> {
    match BinaryStore::data_dir_of(binary).and_then(marked_format) {
        Some(format) if format < OLDEST_LIVE => Err(OldCluster(format)),
        _ => Ok(()),
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error(
        "it cannot be executed: {0}; check its platform, and whether the disk is mounted noexec"
    )]
    Spawn(io::Error),
    #[error("it did not report its version within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("it does not run on this machine ({status}): {message}")]
    Failed { status: ExitStatus, message: String },
    #[error("it is not rungd, or it is older than the cluster's format; downgrades are refused")]
    Unrecognized,
    #[error(
        "it supports formats up to {supported} and the cluster uses {required}; downgrades are \
         refused"
    )]
    TooOld { supported: u32, required: u32 },
}

/// Runs a binary and checks that it supports the cluster's format.
///
/// # Errors
/// When a node could not run it.
pub async fn probe(path: &Path, cluster_format: u32) -> Result<BuildInfo, ProbeError> {
    let mut command = Command::new(path);
    command.arg(PROBE_ARGUMENT).stdin(Stdio::null()).kill_on_drop(true);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = spawn(&mut command).await.map_err(ProbeError::Spawn)?;
    let (stdout, stderr) = (read(child.stdout.take()), read(child.stderr.take()));
    let finished = timeout(TIMEOUT, async { tokio::join!(stdout, stderr, child.wait()) }).await;
    let (stdout, stderr, status) = finished.map_err(|_| ProbeError::Timeout)?;
    let status = status.map_err(ProbeError::Spawn)?;
    if !status.success() && status.code() != Some(USAGE_EXIT_CODE) {
        let stderr = String::from_utf8_lossy(&stderr);
        let line = stderr.lines().next().unwrap_or("no output");
        let message = line.chars().take(MAX_MESSAGE_CHARS).collect();
        return Err(ProbeError::Failed { status, message });
    }
    let info: BuildInfo = serde_json::from_slice(&stdout).map_err(|_| ProbeError::Unrecognized)?;
    if info.format < cluster_format {
        return Err(ProbeError::TooOld { supported: info.format, required: cluster_format });
    }
    Ok(info)
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // Truncated output fails to parse.
        let _ = pipe.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await;
    }
    bytes
}
