//! The parts of a Compose service that are stored encrypted, as JSON.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::manifest::Container;

/// The directory of a container in which the sources of its mounts are, until it starts.
pub const STAGING: &str = "/.rung-mounts";
/// Those of a container's root: Docker's default, without `MKNOD`, `NET_RAW` and `SETFCAP`.
pub const CAPABILITIES: [&str; 11] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

pub fn staged_volume(index: usize) -> String {
    format!("{STAGING}/volumes/{index}")
}

/// How a service runs, with the defaults of its image.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Execution {
    pub command: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub workdir: String,
    pub container: Container,
    pub options: ContainerOptions,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    pub hostname: Option<String>,
    /// Entries for `/etc/hosts`.
    pub hosts: Vec<(String, IpAddr)>,
    /// Names that resolve to the container itself.
    pub own_names: Vec<String>,
    /// Each comes after those that contain it.
    pub mounts: Vec<Mount>,
    /// Without the prefix `net.`.
    pub network_sysctls: BTreeMap<String, String>,
    pub dropped_capabilities: Vec<String>,
    pub no_new_privileges: bool,
    pub is_read_only: bool,
    /// It has no default route.
    pub is_internal: bool,
    /// Whether an init process is PID 1.
    pub init: bool,
    pub stdin_open: bool,
    pub completion: Completion,
}

/// What follows when a container exits with status 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Completion {
    #[default]
    Restart,
    /// It stays stopped, and counts as healthy.
    Allowed,
    /// The same, and until then it is not healthy.
    Expected,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mount {
    pub target: String,
    pub source: MountSource,
    pub is_read_only: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MountSource {
    /// One of the service's volumes. While it is empty, it gets the files at the path `seed`.
    Volume { index: usize, seed: Option<String> },
    /// A path in the service's layers.
    Image(String),
    /// With these mount options.
    Tmpfs(String),
    /// A file in memory.
    Text { content: String, mode: u32, uid: u32, gid: u32 },
}

/// The login that a project declares for a store. It is valid only in the project's containers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Login {
    pub user: String,
    pub password: Option<String>,
    /// The database or the virtual host.
    pub name: String,
}
