//! The cgroups of app processes. A process cannot leave its cgroup, so the node finds everything
//! that an app has started, and the kernel applies resource limits to all of it.
//!
//! Each start gets a version 2 cgroup, `rung-PID-N`. If a controller that it needs is in a
//! version 1 hierarchy, it also gets a cgroup there.

mod hierarchy;
mod limits;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rung_bundle::ResourceLimits;
use rung_sched::blocking;
use serde::{Deserialize, Serialize};

use crate::bind_hook::{self, HookError};
use hierarchy::{Hierarchies, Version};
pub(crate) use limits::Limit;
use limits::LimitError;

/// File of a group that lists its processes; writing 0 to it moves the writer in.
const MEMBERS: &str = "cgroup.procs";
/// A cgroup is busy until the last threads of its killed processes have freed their memory.
const REMOVE_ATTEMPTS: u32 = 100;
const REMOVE_PAUSE: Duration = Duration::from_millis(10);

/// Creates cgroups below the one that this process was started in.
#[derive(Debug)]
pub(crate) struct Cgroups {
    hierarchies: Hierarchies,
}

impl Cgroups {
    /// Finds the hierarchies, and removes the empty cgroups of nodes that have exited.
    pub fn open() -> Self {
        blocking(|| {
            let mut hierarchies = Hierarchies::find();
            hierarchies.parents().for_each(remove_abandoned);
            match hierarchies.unified.as_deref().map(create) {
                Some(Ok(tried)) => remove(&tried),
                _ => {
                    tracing::info!(
                        "cgroups are unavailable; tracking app processes through /proc instead"
                    );
                    hierarchies.unified = None;
                }
            }
            hierarchies.vacate_unified();
            Self { hierarchies }
        })
    }

    /// Creates the cgroups of one start. Limits that cannot be set are in [`Groups::unenforced`].
    pub fn make(&self, limits: ResourceLimits) -> Groups {
        blocking(|| {
            let mut groups = Groups::default();
            if let Some(parent) = &self.hierarchies.unified {
                groups.unified = create(parent)
                    .inspect_err(
                        |error| tracing::warn!(%error, "cannot create a cgroup for an app"),
                    )
                    .ok();
            }
            for limit in Limit::all(limits) {
                if let Err(cause) = self.apply(limit, &mut groups) {
                    groups.unenforced.push(Arc::new(limit.error(cause)));
                }
            }
            groups
        })
    }

    fn apply(&self, limit: Limit, groups: &mut Groups) -> Result<(), limits::Cause> {
        let (version, parent) = self.hierarchies.prepare(limit.controller())?;
        // Several version 1 controllers may share a hierarchy.
        let existing = groups.dirs().find(|dir| dir.parent() == Some(parent));
        let dir = match (existing.map(Path::to_owned), version) {
            (Some(dir), _) => dir,
            (None, Version::V2) => return Err(limits::Cause::NoCgroup),
            (None, Version::V1) => {
                let dir = create(parent).map_err(|error| match error.kind() {
                    io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                        limits::Cause::NoCgroup
                    }
                    _ => limits::Cause::io(parent)(error),
                })?;
                groups.v1.push(dir.clone());
                dir
            }
        };
        limit.write(version, &dir)?;
        groups.limits.push(AppliedLimit { limit, version, dir });
        Ok(())
    }
}

#[derive(Clone, Debug)]
struct AppliedLimit {
    limit: Limit,
    version: Version,
    dir: PathBuf,
}

/// The cgroups of one start. There are none if the node may not create any.
#[derive(Clone, Serialize, Deserialize, Default, Debug)]
pub(crate) struct Groups {
    #[serde(default, rename = "group")]
    unified: Option<PathBuf>,
    #[serde(default, rename = "v1_groups", skip_serializing_if = "Vec::is_empty")]
    v1: Vec<PathBuf>,
    #[serde(skip)]
    limits: Vec<AppliedLimit>,
    #[serde(skip)]
    unenforced: Vec<Arc<LimitError>>,
    #[serde(skip)]
    hook_error: Option<Arc<HookError>>,
}

impl Groups {
    /// The version 2 cgroup.
    pub fn unified(&self) -> Option<&Path> {
        self.unified.as_deref()
    }

    /// A warning for each limit that the processes run without.
    pub fn unenforced(&self) -> impl Iterator<Item = String> {
        self.unenforced.iter().map(ToString::to_string)
    }

    /// Attaches the [`bind_hook`]. Most apps do not need it, so a failure is only recorded.
    pub fn redirect_listeners(&mut self, target: SocketAddr, fixed_port: Option<u16>) {
        self.hook_error = bind_hook::attach(self.unified(), target, fixed_port).err().map(Arc::new);
    }

    /// Why [`Groups::redirect_listeners`] failed.
    pub fn hook_error(&self) -> Option<&HookError> {
        self.hook_error.as_deref()
    }

    fn dirs(&self) -> impl Iterator<Item = &Path> {
        self.unified.iter().chain(&self.v1).map(PathBuf::as_path)
    }

    /// Moves the calling process, which must have one thread, into all of them.
    pub fn enter(&self) -> io::Result<()> {
        self.unified.iter().try_for_each(|dir| fs::write(dir.join(MEMBERS), "0"))?;
        // Moving a single thread avoids a global kernel lock that takes milliseconds.
        self.v1.iter().try_for_each(|dir| fs::write(dir.join("tasks"), "0"))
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
            if let Some(applied) = self.applied("pids") {
                let _ = Limit::Processes(0).write(applied.version, &applied.dir);
            }
            if let Some(dir) = &self.unified {
                let _ = write(&dir.join("cgroup.kill"), "1");
            }
        });
    }

    /// Removes the cgroups, which must be empty.
    pub fn remove(&self) {
        self.dirs().for_each(|dir| blocking(|| remove(dir)));
    }

    /// The CPU time of all current and former processes.
    pub fn cpu_time(&self) -> Option<Duration> {
        counter(&read(self.unified()?.join("cpu.stat")), "usage_usec").map(Duration::from_micros)
    }

    /// Memory in use without the page cache. Known only with a memory limit.
    pub fn memory_bytes(&self) -> Option<u64> {
        let applied = self.applied("memory")?;
        let stat = read(applied.dir.join("memory.stat"));
        let anonymous = counter(&stat, applied.version.choose("rss", "anon"))?;
        Some(anonymous.saturating_add(counter(&stat, "shmem").unwrap_or(0)))
    }

    /// The memory limit and the number of out-of-memory kills, if there were any. The count is
    /// lost when the cgroups are removed.
    pub fn oom_kills(&self) -> Option<(Limit, u64)> {
        let applied = self.applied("memory")?;
        let file = applied.version.choose("memory.oom_control", "memory.events");
        let count = counter(&read(applied.dir.join(file)), "oom_kill")?;
        (count > 0).then_some((applied.limit, count))
    }

    /// The process limit, if it has made a `fork` fail.
    pub fn reached_process_limit(&self) -> Option<Limit> {
        let applied = self.applied("pids")?;
        (counter(&read(applied.dir.join("pids.events")), "max")? > 0).then_some(applied.limit)
    }

    fn applied(&self, controller: &str) -> Option<&AppliedLimit> {
        self.limits.iter().find(|applied| applied.limit.controller() == controller)
    }
}

fn create(parent: &Path) -> io::Result<PathBuf> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    // An earlier process with this ID may have left some.
    for _ in 0..1000 {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = parent.join(format!("rung-{}-{number}", std::process::id()));
        match fs::create_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => return result.map(|()| dir),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

fn remove(dir: &Path) {
    for attempt in 1..=REMOVE_ATTEMPTS {
        let Err(error) = fs::remove_dir(dir) else { return };
        match error.kind() {
            io::ErrorKind::NotFound => return,
            io::ErrorKind::ResourceBusy if attempt < REMOVE_ATTEMPTS => {
                std::thread::sleep(REMOVE_PAUSE);
            }
            _ => return tracing::warn!(%error, group = %dir.display(), "cannot remove a cgroup"),
        }
    }
}

/// Removes the cgroups `rung-PID-*` whose node has exited. It may have been killed before it
/// recorded them. The kernel refuses to remove one that still has processes.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let parts = name.to_str().and_then(|name| name.strip_prefix("rung-")?.split_once('-'));
        let node = parts.and_then(|(pid, _)| pid.parse::<u32>().ok());
        if node.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Writes an interface file. A missing one is reported as `NotFound`.
fn write(path: &Path, value: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).truncate(true).open(path)?;
    io::Write::write_all(&mut file, value.as_bytes())
}

/// A value from a file with `KEY VALUE` lines.
fn counter(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests;
