//! The cgroups of one start of an app or of a database server.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rung_sched::blocking;
use serde::{Deserialize, Serialize};

use crate::hierarchy::{CONTROLLERS, Version};
use crate::limits::{self, Cause, Limit};
use crate::{MEMBERS, MIB, ResourceLimits, counter, number, read, remove, write};

/// A cgroup in the hierarchy of one controller.
#[derive(Clone, Debug)]
pub(crate) struct Cgroup {
    pub version: Version,
    pub dir: PathBuf,
}

impl Cgroup {
    /// The memory of it and its descendants that the kernel cannot free without swap.
    pub fn memory_bytes(&self) -> u64 {
        let keys = self.version.choose(
            "total_active_anon total_inactive_anon total_unevictable",
            "active_anon inactive_anon unevictable kernel_stack pagetables slab_unreclaimable sock",
        );
        let stat = read(self.dir.join("memory.stat"));
        keys.split(' ').filter_map(|key| counter(&stat, key)).sum()
    }

    pub fn number(&self, file: &str) -> Option<u64> {
        number(self.dir.join(file))
    }

    fn counter(&self, file: &str, key: &str) -> u64 {
        counter(&read(self.dir.join(file)), key).unwrap_or(0)
    }

    fn has_reached_memory(&self, limit: u64) -> bool {
        match self.version {
            // A huge page is refused shortly before the limit.
            Version::V1 => self
                .number("memory.max_usage_in_bytes")
                .is_none_or(|peak| peak >= limit.saturating_sub(2 * MIB)),
            Version::V2 => self.counter("memory.events", "oom") > 0,
        }
    }
}

/// The processes that were stopped for lack of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OomKills {
    pub count: u64,
    /// The limit that caused the latest one. `None` if the node ran out of memory.
    pub limit: Option<Limit>,
}

#[derive(Default, Debug)]
struct State {
    limits: ResourceLimits,
    unenforced: Vec<String>,
    kills: OomKills,
    /// The part of `kills` that the kernel has counted.
    kernel_kills: u64,
    is_removed: bool,
}

/// The cgroups of one start. There are none if the node may not create any.
#[derive(Clone, Serialize, Deserialize, Default, Debug)]
pub struct Groups {
    #[serde(default, rename = "group")]
    pub(crate) unified: Option<PathBuf>,
    #[serde(default, rename = "v1_groups", skip_serializing_if = "Vec::is_empty")]
    pub(crate) v1: Vec<PathBuf>,
    #[serde(skip)]
    pub(crate) controllers: Vec<(&'static str, Result<Cgroup, Arc<Cause>>)>,
    #[serde(skip)]
    state: Arc<Mutex<State>>,
}

impl Groups {
    /// The version 2 cgroup.
    pub fn unified(&self) -> Option<&Path> {
        self.unified.as_deref()
    }

    /// A warning for each limit that the processes run without.
    pub fn unenforced(&self) -> Vec<String> {
        self.state.lock().unenforced.clone()
    }

    pub(crate) fn limits(&self) -> ResourceLimits {
        self.state.lock().limits
    }

    /// Replaces the limits, and retries those that could not be set. Blocks.
    pub(crate) fn set_limits(&self, limits: ResourceLimits) {
        let before = self.limits();
        if before == limits && self.unenforced().is_empty() {
            return;
        }
        // First, because a lower limit can kill processes while it is written.
        self.state.lock().limits = limits;
        let mut unenforced = Vec::new();
        for name in CONTROLLERS {
            let of = |limits| Limit::all(limits).find(|limit| limit.controller() == name);
            let Some((_, cgroup)) = self.controllers.iter().find(|it| it.0 == name) else {
                continue;
            };
            if let (Some(_), Ok(cgroup)) = (of(before), cgroup) {
                limits::clear(name, cgroup.version, &cgroup.dir);
            }
            let Some(limit) = of(limits) else { continue };
            let write = |it: Cgroup| limit.write(it.version, &it.dir).map_err(Arc::new);
            unenforced.extend(cgroup.clone().and_then(write).err().map(|it| limit.warning(&it)));
        }
        self.state.lock().unenforced = unenforced;
    }

    /// One directory in each hierarchy.
    pub fn dirs(&self) -> impl Iterator<Item = &Path> {
        self.unified.iter().chain(&self.v1).map(PathBuf::as_path)
    }

    /// The files to which a process with one thread writes 0 to enter them.
    pub fn entry_files(&self) -> impl Iterator<Item = PathBuf> {
        // Moving a single thread avoids a global kernel lock that takes milliseconds.
        let v1 = self.v1.iter().map(|dir| dir.join("tasks"));
        self.unified.iter().map(|dir| dir.join(MEMBERS)).chain(v1)
    }

    /// Moves the calling process, which must have one thread, into all of them.
    ///
    /// # Errors
    /// When one was removed, or the process lacks the permission.
    pub fn enter(&self) -> io::Result<()> {
        self.entry_files().try_for_each(|file| fs::write(file, "0"))
    }

    /// The IDs of their processes, or `None` without a cgroup.
    pub fn members(&self) -> Option<Vec<u32>> {
        let text = read(self.dirs().next()?.join(MEMBERS));
        Some(text.lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// Kills all processes at once, where the kernel can (5.14). On older kernels the caller
    /// kills them one by one, so a fork bomb is first kept from replacing them.
    pub fn kill(&self) {
        blocking(|| {
            if let Some(cgroup) = self.cgroup("pids") {
                let _ = Limit::Processes(0).write(cgroup.version, &cgroup.dir);
            }
            if let Some(dir) = &self.unified {
                let _ = write(&dir.join("cgroup.kill"), "1");
            }
        });
    }

    /// Removes the cgroups, which must be empty.
    pub fn remove(&self) {
        if self.dirs().next().is_some() {
            blocking(|| {
                // The kernel's counter disappears with the cgroup.
                self.oom_kills();
                self.dirs().for_each(remove);
            });
        }
        self.state.lock().is_removed = true;
    }

    /// Whether they were removed, possibly through a record of their paths. Blocks.
    pub(crate) fn is_removed(&self) -> bool {
        let is_removed = self.state.lock().is_removed;
        is_removed || self.dirs().next().is_some_and(|dir| !dir.exists())
    }

    /// The CPU time of all current and former processes.
    pub fn cpu_time(&self) -> Option<Duration> {
        counter(&read(self.unified()?.join("cpu.stat")), "usage_usec").map(Duration::from_micros)
    }

    /// Memory in use without the page cache.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.cgroup("memory").map(Cgroup::memory_bytes)
    }

    /// The out-of-memory kills by the kernel and by the [`crate::Guard`], if there were any.
    pub fn oom_kills(&self) -> Option<OomKills> {
        let cgroup = self.cgroup("memory")?;
        let file = cgroup.version.choose("memory.oom_control", "memory.events");
        let count = cgroup.counter(file, "oom_kill");
        let own = self.limits().memory_bytes;
        let own = own.filter(|limit| count > 0 && cgroup.has_reached_memory(*limit));
        let mut state = self.state.lock();
        if count > state.kernel_kills {
            state.kills.count += count - state.kernel_kills;
            state.kills.limit = own.map(Limit::MemoryBytes);
            state.kernel_kills = count;
        }
        (state.kills.count > 0).then_some(state.kills)
    }

    pub(crate) fn count_kill(&self, limit: Option<Limit>) {
        let mut state = self.state.lock();
        state.kills = OomKills { count: state.kills.count + 1, limit };
    }

    /// The process limit, if it has made a `fork` fail.
    pub fn reached_process_limit(&self) -> Option<Limit> {
        let (limit, cgroup) = (self.limits().processes?, self.cgroup("pids")?);
        // The counter includes failures at the node's budget, which other apps have caused.
        // Kernels before 6.1 record no peak.
        let is_own = || match cgroup.number("pids.peak") {
            Some(peak) => peak >= u64::from(limit),
            None => {
                let used = cgroup.number("../pids.current").unwrap_or(0);
                cgroup.number("../pids.max").is_none_or(|max| used < max / 10 * 9)
            }
        };
        (cgroup.counter("pids.events", "max") > 0 && is_own()).then_some(Limit::Processes(limit))
    }

    pub(crate) fn cgroup(&self, controller: &str) -> Option<&Cgroup> {
        self.controllers.iter().find(|it| it.0 == controller)?.1.as_ref().ok()
    }
}
