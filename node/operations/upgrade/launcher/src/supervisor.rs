//! The launcher's loop: runs the node as a child process, and ends trials that fail.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use crate::stop_timeout::{EXTEND_SIGNAL, EXTENDS_VARIABLE, extend_unit_timeout};
use crate::store::{BinaryStore, Record, Trial};

/// Holds the process id of the launcher.
pub(crate) const LAUNCHER_VARIABLE: &str = "RUNG_LAUNCHER_PID";
/// With this exit code, a node requests that the launcher start the binary in the record.
pub(crate) const RESTART_EXIT_CODE: i32 = 75;
/// A binary that crashed may leave processes that hold its ports or locks for a moment.
const RESTORE_RETRIES: u32 = 3;
const RESTORE_WINDOW: Duration = Duration::from_secs(30);
const BUSY_RETRIES: u32 = 100;

pub(crate) struct Supervisor {
    pub store: BinaryStore,
    /// The binary to run while the record names none.
    pub installed: PathBuf,
    /// The command line, including the program's name.
    pub arguments: Vec<OsString>,
    /// The time between SIGTERM, or the node's last extension, and SIGKILL.
    pub stop_timeout: Duration,
    pub retry_delay: Duration,
}

/// Why a child is no longer running.
enum End {
    Exited(ExitStatus),
    NotStarted(io::Error),
    TrialExpired,
    /// The launcher was told to stop.
    Stopped(i32),
}

impl Supervisor {
    /// Returns the exit code of the node, once it exits for a reason other than an upgrade.
    pub(crate) async fn run(&self, stop: impl Future<Output = ()>) -> i32 {
        let mut stop = pin!(stop);
        let (mut attempted, mut retries) = (None, 0);
        loop {
            let record = self.record();
            // Its failure may not have been recorded, for example on a full disk.
            let trial = record.trial.filter(|trial| attempted.as_ref() != Some(trial));
            let sha256 = trial.as_ref().map(|trial| &trial.sha256).or(record.active.as_ref());
            let path = sha256.map_or_else(|| self.installed.clone(), |it| self.store.path(it));
            let started = Instant::now();
            let end = self.run_child(&path, trial.as_ref(), stop.as_mut()).await;
            let code = match &end {
                End::Stopped(code) => return *code,
                End::Exited(status) => exit_code(*status),
                End::NotStarted(_) => 1,
                End::TrialExpired => RESTART_EXIT_CODE,
            };
            if let Some(trial) = trial.filter(|trial| !self.is_confirmed(trial)) {
                self.record_failure(&trial, &end);
                (attempted, retries) = (Some(trial), RESTORE_RETRIES);
            } else if code == RESTART_EXIT_CODE {
                retries = 0;
            } else if code == 1 && retries > 0 && started.elapsed() < RESTORE_WINDOW {
                retries -= 1;
                sleep(self.retry_delay).await;
            } else {
                return code;
            }
        }
    }

    fn record(&self) -> Record {
        self.store.load().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the upgrade record");
            Record::default()
        })
    }

    fn is_confirmed(&self, trial: &Trial) -> bool {
        self.record().active.as_ref() == Some(&trial.sha256)
    }

    fn record_failure(&self, trial: &Trial, end: &End) {
        let reason = match end {
            End::Exited(status) => format!("the new binary exited ({status}); see the node's log"),
            End::NotStarted(error) => format!("the new binary did not start: {error}"),
            End::TrialExpired | End::Stopped(_) => {
                let seconds = trial.timeout_ms / 1000;
                format!("the new binary was not confirmed as healthy within {seconds} s")
            }
        };
        let mut record = self.record();
        record.fail_trial(&reason);
        let reason = record.outcome.as_ref().and_then(|outcome| outcome.failure.as_deref());
        tracing::warn!(reason, "restoring the previous binary");
        if let Err(error) = self.store.save(&record) {
            tracing::error!(%error, "cannot record the failed upgrade");
        }
    }

    async fn run_child(
        &self,
        path: &Path,
        trial: Option<&Trial>,
        stop: Pin<&mut impl Future<Output = ()>>,
    ) -> End {
        tracing::info!(binary = %path.display(), on_trial = trial.is_some(), "starting the node");
        let mut child = match spawn(&mut self.command(path)).await {
            Ok(child) => child,
            Err(error) => {
                tracing::error!(%error, binary = %path.display(), "cannot start the node");
                return End::NotStarted(error);
            }
        };
        let expired = async {
            if let Some(trial) = trial {
                sleep(Duration::from_millis(trial.timeout_ms)).await;
                if !self.is_confirmed(trial) {
                    return;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = stop => End::Stopped(self.terminate(&mut child).await),
            status = child.wait() => status.map_or_else(End::NotStarted, End::Exited),
            () = expired => {
                self.terminate(&mut child).await;
                End::TrialExpired
            }
        }
    }

    #[allow(unsafe_code)]
    fn command(&self, path: &Path) -> Command {
        let mut command = Command::new(path);
        if let Some((name, arguments)) = self.arguments.split_first() {
            command.arg0(name).args(arguments);
        }
        command.env(LAUNCHER_VARIABLE, std::process::id().to_string()).env(EXTENDS_VARIABLE, "1");
        // Killing the process that the operator started must still kill the node.
        let bind = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
        // SAFETY: between fork and exec, the closure makes one system call and allocates nothing.
        unsafe { command.pre_exec(bind) };
        command
    }

    /// Stops a child, by force if necessary, and returns the exit code for the launcher.
    async fn terminate(&self, child: &mut Child) -> i32 {
        let Ok(status) = self.await_exit(child).await else {
            tracing::warn!("the node did not stop in time and is killed");
            let _ = child.kill().await;
            return 1;
        };
        let is_clean = status.code() == Some(RESTART_EXIT_CODE)
            || status.signal() == Some(Signal::TERM.as_raw());
        if is_clean { 0 } else { exit_code(status) }
    }

    /// Sends SIGTERM, and waits for as long as the node extends the timeout.
    async fn await_exit(&self, child: &mut Child) -> io::Result<ExitStatus> {
        let mut extensions = signal(SignalKind::from_raw(EXTEND_SIGNAL.as_raw()))?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        // It may have exited already.
        let send = |signal| {
            let _ = pid.map(|pid| kill_process(pid, signal));
        };
        send(Signal::TERM);
        loop {
            tokio::select! {
                status = timeout(self.stop_timeout, child.wait()) => return status?,
                _ = extensions.recv() => extend_unit_timeout(),
                _ = interrupt.recv() => send(Signal::INT),
            }
        }
    }
}

/// A signal is reported as a shell would report it.
fn exit_code(status: ExitStatus) -> i32 {
    status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1)
}

/// Starts a binary that may have been written just now. Until it executes its own program, a
/// process that another thread forked meanwhile holds the file open for writing.
pub(crate) async fn spawn(command: &mut Command) -> io::Result<Child> {
    for _ in 0..BUSY_RETRIES {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                sleep(Duration::from_millis(20)).await;
            }
            spawned => return spawned,
        }
    }
    command.spawn()
}
