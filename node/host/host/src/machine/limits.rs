//! The node's ceilings on threads, connections and buffers. Their defaults follow the machine.

use std::fs::read_to_string;
use std::path::Path;

pub use rung_budget::Usage;
use rung_transport::MeshLimits;
use serde::{Deserialize, Serialize};

use crate::machine::open_files;

const MEMORY_PER_CONNECTION: u64 = 256 << 10;
/// One app's share of this is 20,000 connections.
const MIN_DEFAULT_CONNECTIONS: u64 = 23_000;

/// The limits that the operator has set. `None` selects the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LimitSettings {
    pub data_threads: Option<u64>,
    pub max_connections: Option<u64>,
    pub max_streams: Option<u64>,
    pub buffer_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_memory_bytes: Option<u64>,
}

/// The limits in effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeLimits {
    /// Threads of each data plane. With 0, each derives the number from the CPUs.
    pub data_threads: usize,
    /// Client connections of the load balancer, and of the CDN edge.
    pub max_connections: usize,
    /// Streams of each class to and from other nodes.
    pub max_streams: u32,
    /// The part of `--buffer-memory` for the bodies of slow HTTP clients.
    pub http_buffer_bytes: u64,
    /// The rest of it, for the windows of mesh streams.
    pub mesh_buffer_bytes: u64,
    pub open_files: u64,
}

impl NodeLimits {
    pub fn new(settings: LimitSettings) -> Self {
        Self::for_machine(settings, usable_memory(), open_files::limit())
    }

    fn for_machine(settings: LimitSettings, memory: u64, open_files: u64) -> Self {
        let by_memory = (memory / MEMORY_PER_CONNECTION).max(MIN_DEFAULT_CONNECTIONS);
        let connections = settings.max_connections.unwrap_or(by_memory.min(open_files));
        // A relayed stream takes a file descriptor, and the stores must not run out of them.
        let default_streams = by_memory.max(connections).min(open_files - open_files / 8);
        let streams = settings.max_streams.unwrap_or(default_streams);
        let default_buffers = (memory / 4).clamp(256 << 20, 512 << 20).max(memory / 128);
        let buffers = settings.buffer_bytes.unwrap_or(default_buffers);
        Self {
            data_threads: settings.data_threads.unwrap_or(0) as usize,
            max_connections: connections as usize,
            max_streams: u32::try_from(streams).unwrap_or(u32::MAX),
            http_buffer_bytes: buffers / 2,
            mesh_buffer_bytes: buffers / 2,
            open_files,
        }
    }

    pub fn mesh(&self) -> MeshLimits {
        MeshLimits {
            threads: self.data_threads,
            max_streams: self.max_streams,
            buffer_bytes: self.mesh_buffer_bytes,
            ..MeshLimits::default()
        }
    }

    /// The configured number of threads, or `default` applied to the number of CPUs.
    pub fn threads_or(&self, default: impl FnOnce(usize) -> usize) -> usize {
        match self.data_threads {
            0 => default(std::thread::available_parallelism().map_or(1, usize::from)),
            threads => threads,
        }
    }

    /// The connection limit of a store's port, which is at least `min`.
    pub fn store_connections(&self, min: usize) -> usize {
        min.max(self.max_connections / 4)
    }
}

/// Describes the connection limit of a store's port.
pub fn store_usage(name: &'static str, used: usize, max: usize, refused: u64) -> Usage {
    Usage { refused, ..Usage::new(name, "--max-connections", used as u64, max as u64) }
}

/// The machine's memory, or the limit of this process's cgroup if that is lower.
pub fn usable_memory() -> u64 {
    let read = |path| read_to_string(path).unwrap_or_default();
    let total = rung_admin::host::memory(&read("/proc/meminfo")).map_or(0, |memory| memory.total);
    let limit = cgroup_limit(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"));
    limit.map_or(total, |limit| limit.min(total))
}

/// The lowest memory limit of the listed cgroups and their ancestors, in version 1 or 2.
fn cgroup_limit(mount: &Path, memberships: &str) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controller, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = if controller.is_empty() { "memory.max" } else { "memory.limit_in_bytes" };
        let paths =
            Path::new(group).ancestors().map(|it| mount.join(controller).join(it).join(file));
        paths.filter_map(|path| read_to_string(path).ok()?.trim().parse::<u64>().ok()).min()
    };
    memberships.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_memory_and_open_files() {
        let defaults = |gib: u64, files| {
            let limits = NodeLimits::for_machine(LimitSettings::default(), gib << 30, files);
            let buffer_mib = (limits.http_buffer_bytes + limits.mesh_buffer_bytes) >> 20;
            (limits.max_connections, limits.store_connections(10_000), buffer_mib)
        };
        assert_eq!(
            NodeLimits::for_machine(LimitSettings::default(), 1 << 34, 8000).max_streams,
            7000
        );
        assert_eq!(defaults(1, 1 << 20), (23_000, 10_000, 256));
        assert_eq!(defaults(16, 4096), (4096, 10_000, 512));
        assert_eq!(defaults(128, 1 << 20), (524_288, 131_072, 1024));
    }

    #[test]
    fn the_lowest_cgroup_limit_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, value) in [
            ("a/b/memory.max", "max\n"),
            ("a/memory.max", "700\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
        ] {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, value).unwrap();
        }
        assert_eq!(cgroup_limit(mount.path(), "0::/a/b\n"), Some(700));
        assert_eq!(cgroup_limit(mount.path(), "3:cpu:/x\n2:memory:/x\n"), Some(500));
        assert_eq!(cgroup_limit(mount.path(), "0::/\n"), None);
    }
}
