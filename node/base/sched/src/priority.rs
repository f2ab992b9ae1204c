//! The priority of a node as a whole, and of its apps.

use std::fs;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getpid, getsid};

use crate::cgroup::{self, NodeGroup};
use crate::sys;

/// Without a cgroup, apps get half the share of a normal process and the node's session twice.
const NICE_STEP: i32 = 3;
const APP_IO_LEVEL: u8 = 6;
/// Without privileges the kernel accepts one autogroup change in this time, machine-wide.
const AUTOGROUP_RATE_LIMIT: Duration = Duration::from_millis(100);
const AUTOGROUP_ATTEMPTS: u32 = 4;

static IS_PRIORITIZED: AtomicBool = AtomicBool::new(false);

/// Whether this process has called [`Priority::acquire`].
pub fn is_prioritized() -> bool {
    IS_PRIORITIZED.load(Ordering::Relaxed)
}

/// The node's CPU weight. Dropping it removes the cgroups that are no longer used.
#[derive(Debug)]
#[must_use = "the node leaves its cgroup when this is dropped"]
pub struct Priority {
    _group: Option<NodeGroup>,
}

impl Priority {
    /// Gives this process more CPU weight than its apps, as far as it is permitted to. Call it
    /// while the process has one thread.
    pub fn acquire() -> Self {
        IS_PRIORITIZED.store(true, Ordering::Relaxed);
        let group = NodeGroup::enter();
        match &group {
            Ok(group) => tracing::info!(cgroup = %group.path().display(), "raised the CPU weight"),
            Err(error) => {
                tracing::info!(%error, "no cgroup with a CPU weight; apps run at a lower priority");
                // The autogroup is the session's; unless we lead it, it is somebody's shell.
                if getsid(None) == Ok(getpid()) {
                    set_autogroup_nice(-NICE_STEP);
                }
            }
        }
        Self { _group: group.ok() }
    }
}

/// Places the calling process below the node with process id `node`. Call it between `setsid`
/// and `exec` of an app, before it enters its own cgroup and changes its user.
/// `has_cgroup` is whether it will enter a version 2 cgroup.
pub fn enter_app_class(node: u32, has_cgroup: bool) {
    sys::set_io_level(APP_IO_LEVEL);
    // An app must not use the limit that lets the node raise its threads.
    let _ =
        rustix::process::setrlimit(Resource::Nice, Rlimit { current: Some(0), maximum: Some(0) });
    if !cgroup::leave_node_group(node, has_cgroup) {
        // The nice value counts within a scheduling group, the autogroup's between sessions.
        // The app is alone in its session, so only one of the two takes effect.
        let _ = rustix::process::nice(NICE_STEP);
        set_autogroup_nice(NICE_STEP);
    }
}

fn set_autogroup_nice(nice: i32) {
    for _ in 0..AUTOGROUP_ATTEMPTS {
        match fs::write("/proc/self/autogroup", nice.to_string()) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                std::thread::sleep(AUTOGROUP_RATE_LIMIT);
            }
            // The kernel may have no autogroups, and a negative value needs a privilege.
            _ => return,
        }
    }
}
