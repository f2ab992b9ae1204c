//! Postpones the SIGKILL with which the launcher and systemd end a slow shutdown.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::parent_id;

use rustix::process::{Signal, getppid, kill_process};

use crate::Process;

/// Set by a launcher that restarts its stop timeout at each [`EXTEND_SIGNAL`].
pub(crate) const EXTENDS_VARIABLE: &str = "RUNG_LAUNCHER_EXTENDS";
/// A process without a handler ignores it.
pub(crate) const EXTEND_SIGNAL: Signal = Signal::URG;
/// The unit's `TimeoutStopSec`, which covers the rest of a shutdown.
const EXTENSION: &[u8] = b"EXTEND_TIMEOUT_USEC=40000000";

impl Process {
    /// Restarts the stop timeouts of the launcher and of systemd. Returns false if one of them
    /// would kill this process regardless, such as a unit without `NotifyAccess=main`.
    pub fn extend_stop_timeout(&self) -> bool {
        let main = if self.has_launcher { parent_id() } else { std::process::id() };
        let is_unit = env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid.parse() == Ok(main));
        if is_unit && env::var_os("NOTIFY_SOCKET").is_none() {
            return false;
        }
        if !self.has_launcher {
            extend_unit_timeout();
            return true;
        }
        // systemd accepts notifications only from the unit's main process.
        env::var_os(EXTENDS_VARIABLE).is_some()
            && getppid().is_some_and(|launcher| kill_process(launcher, EXTEND_SIGNAL).is_ok())
    }
}

/// See `sd_notify(3)`.
pub(crate) fn extend_unit_timeout() {
    if let Some(Err(error)) = env::var_os("NOTIFY_SOCKET").map(|socket| notify(&socket)) {
        tracing::warn!(%error, "cannot extend the unit's stop timeout");
    }
}

fn notify(socket: &OsStr) -> io::Result<usize> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender.send_to_addr(EXTENSION, &address)
}
