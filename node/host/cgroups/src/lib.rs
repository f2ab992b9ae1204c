//! The cgroups of apps and PostgreSQL servers. A process cannot leave its cgroup, so the node
//! finds everything that an app has started, and the kernel applies resource limits to all of it.
//!
//! Each start gets a version 2 cgroup, `rung-PID-apps/rung-PID-N`. If a controller that it needs
//! is in a version 1 hierarchy, it also gets a cgroup there. Their shared parent has the node's
//! [`Budget`]. `docs/design/overload.md` explains the design.

mod budget;
mod groups;
mod guard;
mod hierarchy;
mod limits;
mod report;
mod victim;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, fs, io};

use parking_lot::Mutex;
pub use rung_bundle::ResourceLimits;
use rung_sched::blocking;

pub use budget::Budget;
use groups::Cgroup;
pub use groups::{Groups, OomKills};
pub use guard::Guard;
use hierarchy::{CONTROLLERS, Hierarchies, Version};
use limits::Cause;
pub use limits::{Limit, NOT_ENFORCED};

/// The `oom_score_adj` of apps and databases. The kernel kills them before the node, and chooses
/// between them by size alone.
pub const OOM_SCORE: &str = "200";
/// The processes and threads of one app, however large the machine is.
pub const MAX_APP_TASKS: u32 = 4096;

const MIB: u64 = 1 << 20;
/// File of a group that lists its processes; writing 0 to it moves the writer in.
const MEMBERS: &str = "cgroup.procs";
/// A cgroup is busy until the last threads of its killed processes have freed their memory.
const REMOVE_ATTEMPTS: u32 = 100;
const REMOVE_PAUSE: Duration = Duration::from_millis(10);
/// The CPU weight of the shared parent as a multiple of the default: half that of the node.
const SHARED_WEIGHT: u32 = 2;
/// The same of a database among the instances, which all wait for it.
const DATABASE_WEIGHT: u32 = 4;

static CGROUPS: OnceLock<Cgroups> = OnceLock::new();

/// What runs in a cgroup, with the name of its app or database.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Owner {
    /// A web or worker instance.
    App(String),
    /// A build, a command, or the temporary server of a restore.
    Run(String),
    Database(String),
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::App(name) => write!(f, "the app {name}"),
            Self::Run(name) => write!(f, "a build or job of {name}"),
            Self::Database(name) => write!(f, "the database {name}"),
        }
    }
}

#[derive(Debug)]
struct Member {
    id: u64,
    owner: Owner,
    groups: Groups,
}

/// Creates cgroups below the one that this process was started in.
#[derive(Debug, Default)]
pub struct Cgroups {
    hierarchies: Hierarchies,
    budget: OnceLock<Budget>,
    /// The starts within the budget. The [`Guard`] drops those that have ended.
    members: Mutex<Vec<Arc<Member>>>,
    next_id: AtomicU64,
}

impl Cgroups {
    /// Those of this process. The first call finds the hierarchies, and removes the empty cgroups
    /// of nodes that have exited.
    pub fn get() -> &'static Self {
        CGROUPS.get_or_init(|| blocking(Self::open))
    }

    fn open() -> Self {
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
        Self { hierarchies, ..Self::default() }
    }

    /// Removes this process's empty cgroups. Call it when the node stops.
    pub fn close() {
        let parents = CGROUPS.get().into_iter().flat_map(|it| it.hierarchies.parents());
        parents.for_each(|parent| remove_with_children(&shared_dir(parent)));
    }

    /// Sets the budget of all later starts, once. `app_memory` overrides the default. Blocks.
    pub fn set_budget(&self, machine_memory: u64, app_memory: Option<u64>) -> Budget {
        let pids = self.hierarchies.v1.get("pids").cloned().or_else(rung_sched::unified_cgroup);
        let default = Budget::of_machine(machine_memory, budget::max_tasks(pids.as_deref()));
        let budget = app_memory.map_or(default, |bytes| default.with_memory(bytes));
        let budget = *self.budget.get_or_init(|| budget);
        let (memory_mib, tasks) = (budget.memory_bytes / MIB, budget.tasks);
        match self.shared("memory").and(self.shared("pids")) {
            Ok(_) => tracing::info!(memory_mib, tasks, "set the budget of apps and databases"),
            Err(cause) => tracing::info!(%cause, "the budget of apps is not enforced"),
        }
        budget
    }

    /// The processes and threads that all instances and runs of one app may have.
    pub fn app_tasks(&self) -> u32 {
        self.budget.get().map_or(MAX_APP_TASKS, |it| it.task_share().min(MAX_APP_TASKS))
    }

    /// Creates the cgroups of one start. Limits that cannot be set are in [`Groups::unenforced`].
    pub fn make(&self, owner: Owner, limits: ResourceLimits) -> Groups {
        blocking(|| {
            let (mut groups, budget) = (Groups::default(), self.budget.get());
            if let Some(shared) = self.hierarchies.unified.as_deref().map(shared_dir) {
                groups.unified = fs::create_dir_all(&shared)
                    .and_then(|()| create(&shared))
                    .inspect_err(|error| tracing::warn!(%error, %owner, "cannot create a cgroup"))
                    .ok();
            }
            let is_database = matches!(owner, Owner::Database(_));
            for name in CONTROLLERS {
                // In version 1, `rung_sched` gives an app its CPU weight.
                let is_default =
                    name != "cpu" || is_database || !self.hierarchies.v1.contains_key(name);
                let is_limited = Limit::all(limits).any(|limit| limit.controller() == name);
                if is_limited || (is_default && budget.is_some()) {
                    let cgroup = self.attach(name, &mut groups).map_err(Arc::new);
                    groups.controllers.push((name, cgroup));
                }
            }
            if let Some(cgroup) = groups.cgroup("cpu").filter(|_| is_database) {
                set_weight(cgroup, DATABASE_WEIGHT);
            }
            if let (Some(cgroup), Some(budget)) = (groups.cgroup("pids"), budget) {
                let _ = Limit::Processes(budget.task_share()).write(cgroup.version, &cgroup.dir);
            }
            groups.set_limits(limits);
            if budget.is_some() {
                let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                self.members.lock().push(Arc::new(Member { id, owner, groups: groups.clone() }));
            }
            groups
        })
    }

    /// Changes the limits of the running servers of a database. Blocks.
    pub fn limit_database(&self, name: &str, limits: ResourceLimits) {
        let owner = Owner::Database(name.to_owned());
        let servers: Vec<_> =
            self.members.lock().iter().filter(|it| it.owner == owner).cloned().collect();
        for server in servers.iter().filter(|it| !it.groups.is_removed()) {
            server.groups.set_limits(limits);
        }
    }

    /// Prepares the parent of all starts in the hierarchy of `controller`. Each start repeats it,
    /// because another program may have removed the cgroup while it was empty.
    fn shared(&self, controller: &'static str) -> Result<Cgroup, Cause> {
        let (version, parent) = self.hierarchies.prepare(controller)?;
        let shared = Cgroup { version, dir: shared_dir(parent) };
        fs::create_dir_all(&shared.dir).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Cause::NoCgroup,
            _ => Cause::io(parent)(error),
        })?;
        let set = |file: &str, value: String| {
            let path = shared.dir.join(file);
            write(&path, &value).map_err(Cause::io(&path))
        };
        if version == Version::V2 {
            set("cgroup.subtree_control", format!("+{controller}"))?;
        }
        match (controller, self.budget.get()) {
            ("memory", Some(budget)) => {
                // Only version 1 before Linux 5.11 needs it.
                let _ = set("memory.use_hierarchy", "1".to_owned());
                let file = version.choose("memory.limit_in_bytes", "memory.max");
                set(file, budget.total_bytes().to_string())?;
            }
            ("pids", Some(budget)) => set("pids.max", budget.tasks.to_string())?,
            ("cpu", _) => set_weight(&shared, SHARED_WEIGHT),
            _ => {}
        }
        Ok(shared)
    }

    /// Returns the cgroup of a start that has `controller`, after creating it if necessary.
    fn attach(&self, controller: &'static str, groups: &mut Groups) -> Result<Cgroup, Cause> {
        let Cgroup { version, dir: parent } = self.shared(controller)?;
        // Several version 1 controllers may share a hierarchy.
        let existing = groups.dirs().find(|dir| dir.parent() == Some(parent.as_path()));
        let dir = match (existing.map(Path::to_owned), version) {
            (Some(dir), _) => dir,
            (None, Version::V2) => return Err(Cause::NoCgroup),
            (None, Version::V1) => {
                let dir = create(&parent).map_err(Cause::io(&parent))?;
                groups.v1.push(dir.clone());
                dir
            }
        };
        Ok(Cgroup { version, dir })
    }
}

fn shared_dir(parent: &Path) -> PathBuf {
    parent.join(format!("rung-{}-apps", std::process::id()))
}

fn set_weight(cgroup: &Cgroup, factor: u32) {
    let (file, default) = cgroup.version.choose(("cpu.shares", 1024), ("cpu.weight", 100));
    if rung_sched::is_prioritized() {
        let _ = write(&cgroup.dir.join(file), &(factor * default).to_string());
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
            remove_with_children(&entry.path());
        }
    }
}

fn remove_with_children(dir: &Path) {
    for child in fs::read_dir(dir).into_iter().flatten().flatten() {
        let _ = fs::remove_dir(child.path());
    }
    let _ = fs::remove_dir(dir);
}

/// The value of a file with one number. `None` also for `max`.
fn number(path: impl AsRef<Path>) -> Option<u64> {
    read(path).trim().parse().ok()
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
    text.lines().find_map(|line| {
        line.strip_prefix(key)?.strip_prefix([' ', '\t'])?.split_whitespace().next()?.parse().ok()
    })
}

#[cfg(test)]
mod tests;
