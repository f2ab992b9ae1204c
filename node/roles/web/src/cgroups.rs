//! Control groups: what an app starts cannot leave the group that it was started in, so
//! that all of it is found again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rung_sched::blocking;

/// File of a group that lists its processes; writing 0 to it moves the writer in.
const MEMBERS: &str = "cgroup.procs";

/// Makes groups below this process's own.
#[derive(Debug)]
pub(crate) struct Cgroups {
    /// `None` where this process may not make any.
    parent: Option<PathBuf>,
    next: AtomicU64,
}

impl Cgroups {
    /// Finds out whether this process may make groups.
    pub fn open() -> Self {
        let own = rung_sched::unified_cgroup();
        // Whoever moves a process must be able to write to the group that it leaves.
        let parent = own.filter(|dir| {
            rustix::fs::access(dir.join(MEMBERS), rustix::fs::Access::WRITE_OK).is_ok()
        });
        let groups = Self { parent, next: AtomicU64::new(0) };
        match groups.make() {
            Some(tried) => remove(&tried),
            None => {
                tracing::info!("there are no control groups; what apps start is found by marks");
                return Self { parent: None, ..groups };
            }
        }
        groups
    }

    /// A new, empty group.
    pub fn make(&self) -> Option<PathBuf> {
        let parent = self.parent.as_ref()?;
        // Another process that had our number may have left a few.
        for _ in 0..1000 {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let dir = parent.join(format!("rung-{}-{number}", std::process::id()));
            match blocking(|| fs::create_dir(&dir)) {
                Ok(()) => return Some(dir),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    tracing::warn!(%error, dir = %dir.display(), "no control group for an app");
                    return None;
                }
            }
        }
        None
    }
}

/// Moves the calling process into a group.
pub(crate) fn enter(group: &Path) -> io::Result<()> {
    fs::write(group.join(MEMBERS), "0")
}

/// The processes of a group.
pub(crate) fn members(group: &Path) -> Vec<u32> {
    let text = fs::read_to_string(group.join(MEMBERS)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Ends all processes of a group at once, where the kernel can (5.14).
pub(crate) fn kill(group: &Path) {
    // On older ones the caller ends them one by one.
    let _ = blocking(|| fs::write(group.join("cgroup.kill"), "1"));
}

/// Removes a group that nothing is in.
pub(crate) fn remove(group: &Path) {
    match blocking(|| fs::remove_dir(group)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, group = %group.display(), "a control group is left");
        }
        _ => {}
    }
}
