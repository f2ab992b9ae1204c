//! Chooses and stops a process when memory runs out.

use std::fs;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Limit, Member, Owner, counter};

/// How long a PostgreSQL session may take to exit after SIGTERM.
const TERM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the next victim is spared while this one frees its memory.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The memory of one start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub bytes: u64,
    /// Its recent average.
    pub baseline: u64,
}

/// The index of the one that has grown the most or, after a slow leak, of the largest. `None`
/// leaves the choice to the kernel, since the memory may be in a tmpfs or in another service.
pub(crate) fn choose(all: &[Candidate], budget: u64, is_budget_full: bool) -> Option<usize> {
    let max = |size: fn(&Candidate) -> u64| {
        let sizes = all.iter().map(size).enumerate().filter(|(_, size)| *size >= budget / 10);
        sizes.max_by_key(|(_, size)| *size).map(|(index, _)| index)
    };
    let largest = max(|it| it.bytes).filter(|_| is_budget_full);
    max(|it| it.bytes.saturating_sub(it.baseline)).or(largest)
}

/// A process that was signaled and has not exited yet.
#[derive(Debug)]
pub(crate) struct Victim {
    pid: u32,
    process: OwnedFd,
    since: Instant,
}

impl Victim {
    /// Stops the largest process of `member`.
    pub fn stop(member: &Member, limit: Option<Limit>) -> Option<Self> {
        let size = |pid: &u32| counter(&proc_file(*pid, "status"), "RssAnon:");
        let pid = member.groups.members()?.into_iter().max_by_key(size)?;
        let process = pidfd_open(Pid::from_raw(pid.try_into().ok()?)?, PidfdFlags::empty()).ok()?;
        // The ID may have been reused before the descriptor was opened.
        if !member.groups.members()?.contains(&pid) {
            return None;
        }
        let is_session =
            matches!(member.owner, Owner::Database(_)) && may_terminate(&proc_file(pid, "cmdline"));
        member.groups.count_kill(limit);
        let _ = pidfd_send_signal(&process, if is_session { Signal::TERM } else { Signal::KILL });
        Some(Self { pid, process, since: Instant::now() })
    }

    /// Whether to keep waiting for its memory. Escalates to SIGKILL.
    pub fn is_exiting(&self) -> bool {
        if self.since.elapsed() > TERM_TIMEOUT {
            let _ = pidfd_send_signal(&self.process, Signal::KILL);
        }
        let status = proc_file(self.pid, "status");
        let is_zombie = status.contains("\nState:\tZ") && counter(&status, "Threads:") <= Some(1);
        !status.is_empty() && !is_zombie && self.since.elapsed() < EXIT_TIMEOUT
    }
}

/// SIGTERM closes one session, whereas SIGKILL restarts the whole server. But a session that waits
/// for replicas would then make a commit visible that may still be lost.
pub(crate) fn may_terminate(title: &str) -> bool {
    title.starts_with("postgres: ") && !title.contains(" waiting for ")
}

/// A process chooses its own name, which need not be UTF-8.
fn proc_file(pid: u32, name: &str) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default()).into()
}
