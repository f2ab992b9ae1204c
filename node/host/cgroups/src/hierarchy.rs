//! Finds the cgroup hierarchy that has each controller, on version 1, hybrid and version 2 hosts.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::limits::Cause;
use super::{MEMBERS, read, write};

pub(super) const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Version {
    V1,
    V2,
}

impl Version {
    pub fn choose<T>(self, v1: T, v2: T) -> T {
        if self == Self::V1 { v1 } else { v2 }
    }
}

/// The cgroups that the node was started in. Those of apps are below them.
#[derive(Debug, Default)]
pub(super) struct Hierarchies {
    /// `None` if the node may not create version 2 cgroups.
    pub unified: Option<PathBuf>,
    /// By controller.
    pub v1: BTreeMap<&'static str, PathBuf>,
}

impl Hierarchies {
    pub fn find() -> Self {
        // Moving a process requires write access to the cgroup that it leaves.
        let unified = rung_sched::unified_cgroup().filter(|dir| {
            rustix::fs::access(dir.join(MEMBERS), rustix::fs::Access::WRITE_OK).is_ok()
        });
        let (cgroups, mounts) = (read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
        let locate = |name| Some((name, locate_v1(name, &cgroups, &mounts, std::process::id())?));
        Self { unified, v1: CONTROLLERS.into_iter().filter_map(locate).collect() }
    }

    pub fn parents(&self) -> impl Iterator<Item = &Path> {
        self.unified.iter().chain(self.v1.values()).map(PathBuf::as_path)
    }

    /// Moves the node into a leaf if it is the only process of its version 2 cgroup, which can
    /// then pass controllers to its children. A node with a raised CPU weight is in one already.
    pub fn vacate_unified(&self) {
        let Some(parent) = &self.unified else { return };
        let pid = std::process::id().to_string();
        let has_controllers = CONTROLLERS.iter().any(|name| is_available(parent, name));
        if !has_controllers || read(parent.join(MEMBERS)).trim() != pid {
            return;
        }
        let leaf = parent.join(format!("rung-{pid}-node"));
        let moved = fs::create_dir_all(&leaf).and_then(|()| fs::write(leaf.join(MEMBERS), pid));
        if let Err(error) = moved {
            tracing::info!(%error, "the node cannot move into a cgroup of its own");
        }
    }

    /// Returns the cgroup whose children have `controller`, after enabling it if necessary.
    pub fn prepare(&self, controller: &'static str) -> Result<(Version, &Path), Cause> {
        if let Some(parent) = self.v1.get(controller) {
            return Ok((Version::V1, parent));
        }
        let parent = self.unified.as_deref().ok_or(Cause::NoCgroup)?;
        let control = parent.join("cgroup.subtree_control");
        if read(&control).split_whitespace().any(|name| name == controller) {
            return Ok((Version::V2, parent));
        }
        if !is_available(parent, controller) {
            return Err(Cause::NoController(controller));
        }
        // The kernel would accept `cpu` and `pids` here, but then refuse processes in all
        // children. Only the root cgroup, which has no type, may have both.
        if parent.join("cgroup.type").exists() && !read(parent.join(MEMBERS)).trim().is_empty() {
            return Err(Cause::SharedCgroup(parent.to_owned()));
        }
        write(&control, &format!("+{controller}")).map_err(Cause::io(&control))?;
        Ok((Version::V2, parent))
    }
}

fn is_available(group: &Path, controller: &str) -> bool {
    read(group.join("cgroup.controllers")).split_whitespace().any(|name| name == controller)
}

/// Finds the version 1 cgroup that process `node` was started in, from the contents of its
/// `cgroup` and `mountinfo` files.
pub(super) fn locate_v1(
    controller: &str,
    cgroups: &str,
    mounts: &str,
    node: u32,
) -> Option<PathBuf> {
    let is_listed = |list: &str| list.split(',').any(|name| name == controller);
    let own = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        is_listed(controllers).then_some(Path::new(path))
    })?;
    // Apps must not share the CPU weight of the cgroup that the node has moved into.
    let own = if own.ends_with(format!("rung-node-{node}")) { own.parent()? } else { own };
    mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - cgroup ")?;
        let mut fields = mount.split(' ').skip(3);
        let (root, mount_point) = (fields.next()?, fields.next()?);
        let relative = own.strip_prefix(root).ok()?;
        is_listed(file_system.split(' ').nth(1)?).then(|| Path::new(mount_point).join(relative))
    })
}
