//! How much of a machine its apps and databases may use together.

use std::path::Path;

use crate::{MIB, number};

/// The memory and tasks (processes and threads) of all apps, runs and databases of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// What their processes may use.
    pub memory_bytes: u64,
    /// The page cache on top of that, which holds their code.
    pub cache_bytes: u64,
    pub tasks: u32,
}

impl Budget {
    /// What remains of a machine after the reserve for `rungd` and the system.
    pub(crate) fn of_machine(memory: u64, tasks: u32) -> Self {
        let reserve = (192 * MIB + memory / 16).min(memory / 3).min(4096 * MIB);
        let total = (memory - reserve) / MIB * MIB;
        let cache_bytes = cache_floor(total) / MIB * MIB;
        Self { memory_bytes: total - cache_bytes, cache_bytes, tasks: tasks - tasks / 4 }
    }

    /// Applies `--app-memory`, all of which is usable.
    pub(crate) fn with_memory(self, memory_bytes: u64) -> Self {
        Self { memory_bytes, cache_bytes: cache_floor(memory_bytes), ..self }
    }

    /// The kernel's limit.
    pub(crate) fn total_bytes(self) -> u64 {
        self.memory_bytes + self.cache_bytes
    }

    /// The tasks of one app or database. Two that leak still leave a fifth to the others.
    pub(crate) fn task_share(self) -> u32 {
        self.tasks / 5 * 2
    }
}

/// The part of a memory limit that must remain for the page cache, which holds programs' code.
pub(crate) fn cache_floor(limit: u64) -> u64 {
    (limit / 8).min(256 * MIB)
}

/// The lowest task limit of the kernel, of `cgroup` and of its ancestors, such as `TasksMax`.
pub(crate) fn max_tasks(cgroup: Option<&Path>) -> u32 {
    let kernel = ["threads-max", "pid_max"].map(|name| Path::new("/proc/sys/kernel").join(name));
    let cgroups = cgroup.into_iter().flat_map(Path::ancestors).map(|dir| dir.join("pids.max"));
    let lowest = cgroups.chain(kernel).filter_map(number).min();
    // The kernel's default of `pid_max`.
    lowest.and_then(|tasks| tasks.try_into().ok()).unwrap_or(32_768)
}
