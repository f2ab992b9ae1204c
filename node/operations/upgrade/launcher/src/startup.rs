//! What a `rungd` process is: the node, the launcher, or a step on the way to a newer binary.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_proto::format::FORMAT;
use tokio::signal::unix::{SignalKind, signal};

use crate::store::{BinaryStore, Record, StoreError, marked_format};
use crate::supervisor::{LAUNCHER_VARIABLE, RESTART_EXIT_CODE, Supervisor};

/// Longer than a node's graceful shutdown, and shorter than the unit's `TimeoutStopSec`.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("cannot execute {}: {source}", path.display())]
pub struct RestartError {
    path: PathBuf,
    source: io::Error,
}

/// The process that runs the node.
#[derive(Clone, Debug)]
pub struct Process {
    /// The path of its binary when it started.
    pub(crate) binary: PathBuf,
    pub(crate) has_launcher: bool,
}

impl Process {
    /// Call it on the main thread, before other threads start and before the options are parsed,
    /// since they may be those of a newer binary. It returns only if this process is to run the
    /// node. It changes no file, because another node may hold the data directory.
    pub fn enter() -> Self {
        let arguments: Vec<OsString> = std::env::args_os().collect();
        let launcher = std::env::var(LAUNCHER_VARIABLE).ok().and_then(|pid| pid.parse().ok());
        let binary = std::env::current_exe().unwrap_or_default();
        let process = Self { binary, has_launcher: launcher == Some(parent_id()) };
        let Some(data_dir) = data_dir(&arguments).filter(|_| !process.has_launcher) else {
            return process;
        };
        if launcher == Some(std::process::id()) {
            std::process::exit(supervise(BinaryStore::new(&data_dir), process.binary, arguments));
        }
        if let Some(path) = process.replacement(&data_dir) {
            let error = same_command(&path).exec();
            tracing::error!(%error, binary = %path.display(), "cannot run the upgraded binary");
        }
        process
    }

    /// The confirmed binary, if it should run instead of this one.
    pub(crate) fn replacement(&self, data_dir: &Path) -> Option<PathBuf> {
        let store = BinaryStore::new(data_dir);
        let record = store.load().ok()?;
        let path = store.path(record.active.as_ref()?).canonicalize().ok()?;
        if path == self.binary {
            return None;
        }
        let is_too_old = marked_format(data_dir).is_some_and(|format| format > FORMAT);
        (is_too_old || record.installed.is_some_and(|it| it.matches(&self.binary))).then_some(path)
    }

    /// Updates the record for this start, and removes unused binaries. The caller holds the lock
    /// of the data directory. Afterwards, the record has a trial only if this process is on trial.
    ///
    /// # Errors
    /// When the record cannot be read or written.
    pub fn adopt_record(&self, store: &BinaryStore) -> Result<Record, StoreError> {
        let stored = store.load()?;
        let mut record = stored.clone();
        let runs =
            |sha256: &str| store.path(sha256).canonicalize().is_ok_and(|it| it == self.binary);
        if !record.trial.as_ref().is_some_and(|trial| self.has_launcher && runs(&trial.sha256)) {
            record.fail_trial("the node was stopped before the new binary was confirmed");
            if record.active.as_deref().is_some_and(|active| !runs(active)) {
                tracing::info!("the installed binary replaces the one from `ctl upgrade`");
                record = Record::default();
            }
        }
        if record != stored {
            store.save(&record)?;
        }
        store.prune(&record);
        Ok(record)
    }

    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Hands over to the binary in the record. Call it on the main thread, after the node has
    /// stopped. The process id that the operator or service manager knows stays valid.
    pub fn restart(&self) -> RestartError {
        if self.has_launcher {
            std::process::exit(RESTART_EXIT_CODE);
        }
        // Executing the same binary again releases all threads, sockets, locks and memory.
        let pid = std::process::id().to_string();
        let source = same_command(&self.binary).env(LAUNCHER_VARIABLE, pid).exec();
        RestartError { path: self.binary.clone(), source }
    }
}

/// This process's command line, for another binary.
fn same_command(binary: &Path) -> Command {
    let (mut command, mut arguments) = (Command::new(binary), std::env::args_os());
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    command
}

pub(crate) fn data_dir(arguments: &[OsString]) -> Option<PathBuf> {
    arguments.iter().enumerate().skip(1).find_map(|(index, argument)| {
        match argument.as_bytes().strip_prefix(b"--data")? {
            [] => arguments.get(index + 1).map(PathBuf::from),
            [b'=', path @ ..] => Some(PathBuf::from(OsStr::from_bytes(path))),
            _ => None,
        }
    })
}

/// Keeps the process running after SIGHUP, which administrators and logrotate send to daemons. A
/// process that logs to a terminal still exits with it. Call it within a runtime.
///
/// # Errors
/// When the handler cannot be installed.
pub fn ignore_hangup() -> io::Result<()> {
    // Tokio never removes a handler. Unlike `SIG_IGN`, apps do not inherit it.
    if io::stderr().is_terminal() { Ok(()) } else { signal(SignalKind::hangup()).map(drop) }
}

fn supervise(store: BinaryStore, installed: PathBuf, arguments: Vec<OsString>) -> i32 {
    let retry_delay = Duration::from_secs(1);
    let supervisor =
        Supervisor { store, installed, arguments, stop_timeout: STOP_TIMEOUT, retry_delay };
    let run = async {
        ignore_hangup()?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let stop = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        Ok(supervisor.run(stop).await)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(run)).unwrap_or_else(|error: io::Error| {
        tracing::error!(%error, "the launcher cannot start");
        1
    })
}
