//! CPU weights through cgroups, version 1 or 2.
//!
//! Below the cgroup it was started in, a node creates `rung-node-PID` with a higher weight.
//! Each app instance runs in a sibling with the default weight: `rung-app-PID` in version 1,
//! and in version 2 the cgroup in which the web role tracks its processes.

use std::fs;
use std::io;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

/// The node's weight as a multiple of the default. The data planes and PostgreSQL share it, so
/// it is moderate: a busy instance still gets a fifth of a CPU that the node saturates.
const NODE_WEIGHT: u32 = 4;
const NODE_PREFIX: &str = "rung-node-";
const APP_PREFIX: &str = "rung-app-";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Version {
    V1,
    V2,
}

impl Version {
    /// Moves the calling process. In version 1 it must have one thread: moving a single thread
    /// avoids a global kernel lock that takes milliseconds.
    fn enter(self, group: &Path) -> io::Result<()> {
        fs::write(group.join(if self == Self::V1 { "tasks" } else { "cgroup.procs" }), "0")
    }

    fn set_node_weight(self, parent: &Path, group: &Path) -> io::Result<()> {
        match self {
            Self::V1 => fs::write(group.join("cpu.shares"), (1024 * NODE_WEIGHT).to_string()),
            Self::V2 => {
                // Possible only now that the node has left the parent.
                if !distributes_cpu(parent) {
                    fs::write(parent.join("cgroup.subtree_control"), "+cpu")?;
                }
                fs::write(group.join("cpu.weight"), (100 * NODE_WEIGHT).to_string())
            }
        }
    }
}

/// The cgroup that this node created and runs in.
#[derive(Debug)]
pub(crate) struct NodeGroup {
    version: Version,
    parent: PathBuf,
    path: PathBuf,
}

impl NodeGroup {
    pub(crate) fn enter() -> io::Result<Self> {
        let (version, own) =
            cpu_cgroup().ok_or_else(|| io::Error::other("no cgroup file system is mounted"))?;
        let parent = parent_of_launcher_group(&own, parent_id()).unwrap_or(&own).to_owned();
        if version == Version::V2 && !distributes_cpu(&parent) && !is_delegated(&parent) {
            return Err(io::Error::other("the cgroup is not delegated (systemd: Delegate=yes)"));
        }
        remove_unused(&parent);
        let path = create(&parent, NODE_PREFIX)?;
        let group = Self { version, parent, path };
        version.enter(&group.path)?;
        version.set_node_weight(&group.parent, &group.path)?;
        Ok(group)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for NodeGroup {
    fn drop(&mut self) {
        // Whatever remains is removed by the next node, or by systemd with the unit.
        let _ = fs::write(self.parent.join("cgroup.procs"), "0");
        let _ = fs::remove_dir(&self.path);
        if self.version == Version::V1 {
            remove_unused(&self.parent);
        }
    }
}

/// Takes a new app process out of the weighted cgroup of `node`. Returns false if the node has
/// none or the process remains in it.
pub(crate) fn leave_node_group(node: u32, has_cgroup: bool) -> bool {
    let Some((version, own)) = cpu_cgroup() else { return false };
    let Some(parent) = parent_of_node_group(&own, node) else { return false };
    if version == Version::V2 {
        return has_cgroup;
    }
    remove_unused(parent);
    create(parent, APP_PREFIX).and_then(|group| version.enter(&group)).is_ok()
}

/// The version 2 cgroup that this process was started in; cgroups of apps belong below it.
pub fn unified_cgroup() -> Option<PathBuf> {
    let own = locate(Version::V2, &read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))?;
    let parent = parent_of_node_group(&own, std::process::id())
        .or_else(|| parent_of_launcher_group(&own, parent_id()));
    Some(parent.unwrap_or(&own).to_owned())
}

/// After an upgrade, the node is a child of the previous node's process, and starts in the leaf
/// that this process created for itself, here or in the web role.
fn parent_of_launcher_group(group: &Path, launcher: u32) -> Option<&Path> {
    parent_of_node_group(group, launcher)
        .or_else(|| group.parent().filter(|_| group.ends_with(format!("rung-{launcher}-node"))))
}

fn parent_of_node_group(group: &Path, node: u32) -> Option<&Path> {
    group.parent().filter(|_| group.ends_with(format!("{NODE_PREFIX}{node}")))
}

/// Creates the cgroup that is named after the calling process.
fn create(parent: &Path, prefix: &str) -> io::Result<PathBuf> {
    let path = parent.join(format!("{prefix}{}", std::process::id()));
    match fs::create_dir(&path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(path),
    }
}

/// Removes Rung's cgroups whose creator has exited. The kernel refuses to remove one that still
/// has processes.
fn remove_unused(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let pid = name.strip_prefix(NODE_PREFIX).or_else(|| name.strip_prefix(APP_PREFIX));
        let pid = pid.filter(|pid| pid.parse::<u32>().is_ok());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

fn distributes_cpu(group: &Path) -> bool {
    read(group.join("cgroup.subtree_control")).split_whitespace().any(|name| name == "cpu")
}

/// Whether systemd has handed this cgroup over to the service that runs in it.
fn is_delegated(group: &Path) -> bool {
    ["user.delegate", "trusted.delegate"].into_iter().any(|name| {
        let mut value = [0_u8; 1];
        rustix::fs::getxattr(group, name, &mut value[..]).is_ok() && value == *b"1"
    })
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// This process's cgroup in the hierarchy that has the CPU controller.
fn cpu_cgroup() -> Option<(Version, PathBuf)> {
    let (cgroups, mounts) = (read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
    let located = |version| Some((version, locate(version, &cgroups, &mounts)?));
    located(Version::V1).or_else(|| located(Version::V2))
}

/// Finds a process's cgroup directory from the contents of its `cgroup` and `mountinfo` files.
fn locate(version: Version, cgroups: &str, mounts: &str) -> Option<PathBuf> {
    let has_cpu = |list: &str| list.split(',').any(|name| name == "cpu");
    let own = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        match version {
            Version::V1 => has_cpu(controllers).then_some(path),
            Version::V2 => controllers.is_empty().then_some(path),
        }
    })?;
    mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut file_system = file_system.split(' ');
        let is_hierarchy = match (version, file_system.next()?) {
            (Version::V1, "cgroup") => has_cpu(file_system.nth(1)?),
            (version, kind) => version == Version::V2 && kind == "cgroup2",
        };
        let mut fields = mount.split(' ').skip(3);
        let (root, mount_point) = (fields.next()?, fields.next()?);
        let relative = Path::new(own).strip_prefix(root).ok()?;
        is_hierarchy.then(|| Path::new(mount_point).join(relative))
    })
}

#[cfg(test)]
mod tests {
    use super::Version::{V1, V2};
    use super::*;

    const UNIFIED: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";
    const HYBRID: &str = "4 2 0:7 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset\n\
                          5 2 0:9 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                          6 2 0:8 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
    const CONTAINER: &str = "9 8 0:26 /docker/1 /sys/fs/cgroup ro - cgroup2 cgroup rw\n";

    #[test]
    fn the_cgroup_is_found_below_its_mount() {
        let hybrid = "5:cpuset:/b\n4:cpu,cpuacct:/a\n0::/\n";
        let cases = [
            (V2, "0::/system.slice/rungd.service\n", UNIFIED, Some("system.slice/rungd.service")),
            (V1, "0::/a\n", UNIFIED, None),
            (V1, hybrid, HYBRID, Some("cpu/a")),
            (V2, hybrid, HYBRID, Some("unified")),
            (V2, "0::/docker/1/app", CONTAINER, Some("app")),
            (V2, "0::/elsewhere", CONTAINER, None),
            (V2, "4:cpu:/a\n", UNIFIED, None),
            (V2, "0::/a", "", None),
        ];
        for (version, cgroups, mounts, expected) in cases {
            let expected = expected.map(|path| Path::new("/sys/fs/cgroup").join(path));
            assert_eq!(locate(version, cgroups, mounts), expected, "{version:?} {cgroups}");
        }
    }

    #[test]
    fn version_2_enables_the_controller_only_where_it_is_missing() {
        for (before, after) in [("", "+cpu"), ("cpuset io", "+cpu"), ("cpu io", "cpu io")] {
            let parent = tempfile::tempdir().unwrap();
            let control = parent.path().join("cgroup.subtree_control");
            fs::write(&control, before).unwrap();
            assert!(!is_delegated(parent.path()));
            let group = create(parent.path(), NODE_PREFIX).unwrap();
            V2.set_node_weight(parent.path(), &group).unwrap();
            assert_eq!([read(control), read(group.join("cpu.weight"))], [after, "400"]);
            assert_eq!(parent_of_node_group(&group, std::process::id()), Some(parent.path()));
            assert_eq!(parent_of_node_group(&group, 0), None);
        }
    }

    #[test]
    fn a_node_leaves_the_leaf_of_its_launcher() {
        for (leaf, expected) in [("rung-node-7", true), ("rung-7-node", true), ("rung-7-1", false)]
        {
            let group = Path::new("/unit").join(leaf);
            assert_eq!(parent_of_launcher_group(&group, 7), expected.then_some(Path::new("/unit")));
            assert_eq!(parent_of_launcher_group(&group, 8), None);
        }
    }

    #[test]
    fn only_cgroups_of_exited_rung_processes_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        // Above the largest process id.
        let stale = ["rung-node-5000000", "rung-app-5000000"];
        let live = format!("rung-node-{}", std::process::id());
        let kept = [live.as_str(), "rung-node-backup", "other-5000000"];
        let path = |name| parent.path().join(name);
        stale.iter().chain(&kept).for_each(|name| fs::create_dir(path(*name)).unwrap());
        remove_unused(parent.path());
        assert_eq!(stale.map(|name| path(name).exists()), [false; 2]);
        assert_eq!(kept.map(|name| path(name).exists()), [true; 3]);
    }
}
