//! File handles, and the processes behind them.

use std::fs;
use std::path::Path;
use std::time::Duration;

/// `/proc` may block while a process is in `execve`, which in turn waits for this server.
const PROC_TIMEOUT: Duration = Duration::from_secs(2);
/// Linux has at most 2^22 thread IDs.
const THREAD_BITS: u32 = 23;

/// One `open` of a file: a serial number, the calling thread, and whether it may write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Handle(pub u64);

impl Handle {
    /// For a truncation by path.
    pub const INTERNAL: Self = Self(1);

    pub fn new(serial: u64, thread: u32, flags: i32) -> Self {
        let is_writer = flags & libc::O_ACCMODE != libc::O_RDONLY;
        Self((serial << THREAD_BITS | u64::from(thread)) << 1 | u64::from(is_writer))
    }

    pub fn is_writer(self) -> bool {
        self.0 & 1 == 1
    }

    /// Whether a `close` by the thread `closer` leaves the opening process still writing `name`.
    ///
    /// The kernel reports every `close` alike, and the last one only after it has returned. But a
    /// shell closes a duplicate before anything is written, and a child closes what it inherits.
    /// A `close` by the opening process after a write always counts as final.
    pub async fn outlives_close(self, closer: u32, name: String, is_empty: bool) -> bool {
        let opener = (self.0 >> 1) as u32 % (1 << THREAD_BITS);
        if opener == closer && !is_empty {
            return false;
        }
        let inspect = tokio::task::spawn_blocking(move || {
            let is_same_process = Path::new(&format!("/proc/{opener}/task/{closer}")).exists();
            (is_empty || !is_same_process) && is_writing(opener, &name)
        });
        !matches!(tokio::time::timeout(PROC_TIMEOUT, inspect).await, Ok(Ok(false)))
    }
}

/// Never follows a descriptor's link, which would send a request to this server.
fn is_writing(thread: u32, name: &str) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{thread}/fd")).into_iter().flatten();
    descriptors.flatten().any(|link| {
        let target = fs::read_link(link.path()).unwrap_or_default();
        let found = target.file_name().and_then(|it| it.to_str()).unwrap_or_default();
        (found == name || found.strip_suffix(" (deleted)") == Some(name))
            && link.metadata().is_ok_and(|it| !it.permissions().readonly())
    })
}
