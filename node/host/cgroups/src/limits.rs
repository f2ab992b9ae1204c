//! The cgroup interface files that set each resource limit.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use rung_bundle::ResourceLimits;

use super::hierarchy::Version;
use super::write;

/// The start of the warning about a limit that cannot be set.
pub const NOT_ENFORCED: &str = "limit not enforced: ";

/// With the kernel's default of 100 ms, a throttled app occupies every CPU in long bursts, which
/// shows in its neighbors' tail latency.
const CPU_PERIOD_MICROS: u64 = 10_000;
/// The kernel's minimum. A small limit gets a longer period instead.
const MIN_CPU_QUOTA_MICROS: u64 = 1000;

/// One limit. It is displayed as it is written in `rung.toml`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    MemoryBytes(u64),
    Millicpus(u32),
    Processes(u32),
}

/// Why this node cannot enforce a limit. The process runs without it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("the node may not create cgroups; run it as root or with systemd's Delegate=yes")]
    NoCgroup,
    #[error("the node's cgroup has no {0} controller; enable it in the kernel and delegate it")]
    NoController(&'static str),
    #[error(
        "the node shares the cgroup {0} with other processes; run it as a systemd service with \
         Delegate=yes"
    )]
    SharedCgroup(PathBuf),
    #[error("cannot write {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

impl Cause {
    pub fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }
}

impl Limit {
    /// The limits that are set.
    pub(super) fn all(limits: ResourceLimits) -> impl Iterator<Item = Self> {
        let ResourceLimits { memory_bytes, millicpus, processes } = limits;
        let memory = memory_bytes.map(Self::MemoryBytes);
        [memory, millicpus.map(Self::Millicpus), processes.map(Self::Processes)]
            .into_iter()
            .flatten()
    }

    pub(super) fn controller(self) -> &'static str {
        match self {
            Self::MemoryBytes(_) => "memory",
            Self::Millicpus(_) => "cpu",
            Self::Processes(_) => "pids",
        }
    }

    pub(super) fn warning(self, cause: &Cause) -> String {
        format!("{NOT_ENFORCED}{self}: {cause}")
    }

    /// Sets it on the cgroup `dir`.
    pub(super) fn write(self, version: Version, dir: &Path) -> Result<(), Cause> {
        let set = |file: &str, value: &dyn fmt::Display| {
            let path = dir.join(file);
            write(&path, &value.to_string()).map_err(Cause::io(&path))
        };
        // The swap files are missing if the kernel has no swap accounting.
        match (self, version) {
            (Self::MemoryBytes(bytes), Version::V1) => {
                set("memory.limit_in_bytes", &bytes)?;
                match dir.join("memory.memsw.limit_in_bytes").exists() {
                    true => set("memory.memsw.limit_in_bytes", &bytes),
                    false => set("memory.swappiness", &0),
                }
            }
            (Self::MemoryBytes(bytes), Version::V2) => {
                set("memory.max", &bytes)?;
                match dir.join("memory.swap.max").exists() {
                    true => set("memory.swap.max", &0),
                    false => Ok(()),
                }
            }
            (Self::Millicpus(millicpus), Version::V1) => {
                let (quota, period) = cpu_bandwidth(millicpus);
                set("cpu.cfs_period_us", &period)?;
                set("cpu.cfs_quota_us", &quota)
            }
            (Self::Millicpus(millicpus), Version::V2) => {
                let (quota, period) = cpu_bandwidth(millicpus);
                set("cpu.max", &format!("{quota} {period}"))
            }
            (Self::Processes(count), _) => set("pids.max", &count),
        }
    }
}

/// Lifts the limit of a controller. Version 1 refuses a memory limit above that with swap, so
/// this also precedes a change.
pub(super) fn clear(controller: &str, version: Version, dir: &Path) {
    let (files, unlimited): (&[&str], _) = match (controller, version) {
        ("memory", Version::V1) => {
            (&["memory.memsw.limit_in_bytes", "memory.limit_in_bytes"], "-1")
        }
        ("memory", Version::V2) => (&["memory.swap.max", "memory.max"], "max"),
        ("cpu", Version::V1) => (&["cpu.cfs_quota_us"], "-1"),
        ("cpu", Version::V2) => (&["cpu.max"], "max"),
        _ => (&["pids.max"], "max"),
    };
    for file in files {
        let _ = write(&dir.join(file), unlimited);
    }
}

/// The quota and the period of a CPU limit, in microseconds.
pub(super) fn cpu_bandwidth(millicpus: u32) -> (u64, u64) {
    let millicpus = u64::from(millicpus.max(1));
    let quota = (millicpus * CPU_PERIOD_MICROS / 1000).max(MIN_CPU_QUOTA_MICROS);
    (quota, quota * 1000 / millicpus)
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::MemoryBytes(bytes) => {
                let units = [("GB", 1 << 30), ("MB", 1 << 20)];
                let exact = units.into_iter().find(|(_, size)| bytes.is_multiple_of(*size));
                let (unit, size) = exact.unwrap_or(("KB", 1 << 10));
                write!(f, "memory = \"{}{unit}\"", bytes / size)
            }
            Self::Millicpus(millicpus) => write!(f, "cpu = {}", f64::from(millicpus) / 1000.0),
            Self::Processes(count) => write!(f, "processes = {count}"),
        }
    }
}
