//! The configuration of the engine and of each bucket.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rung_proto::{GroupId, NodeId};
use rung_shard::Directory;
use rung_transport::{Mesh, StreamKind};
use tokio::runtime::Handle;
use tokio::sync::watch;

const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct FilesConfig {
    pub node: NodeId,
    pub dc: String,
    pub mesh: Mesh,
    pub service: u16,
    pub stream_kind: StreamKind,
    /// The directory for the blobs of all buckets. It must lie outside the replicas' directories,
    /// which are deleted when a replica is rebuilt.
    pub root: PathBuf,
    /// The placement of the stores, by their names `files/APP`.
    pub directory: watch::Receiver<Arc<Directory>>,
    /// Runs transfers, requests from other nodes and file work. It should not be the core runtime.
    pub runtime: Handle,
    pub limits: Limits,
}

#[derive(Clone, Debug)]
pub struct Limits {
    /// How long an operation waits for a primary or for a replica with its data.
    pub request_timeout: Duration,
    /// How long a read waits for a silent peer before it tries the next one.
    pub peer_timeout: Duration,
    /// How long a blob is retained after its last reference, or without ever getting one.
    pub unreferenced: Duration,
    /// Replaces `unreferenced` while disk space is low.
    pub unreferenced_when_full: Duration,
    /// How long an unfinished multipart upload is retained.
    pub unfinished_upload: Duration,
    pub collect_interval: Duration,
    /// How many files a collection checks, unless it keeps finding garbage.
    pub collect_files: usize,
    /// The interval of the check for missing blobs.
    pub repair_interval: Duration,
    /// The pause between two scrubs.
    pub scrub_interval: Duration,
    pub scrub_bytes_per_second: u64,
    /// Blobs are refused if they would leave fewer bytes free, and a primary with fewer refuses
    /// every write that grows a bucket. The Raft log shares the disk.
    pub keep_free: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(20),
            peer_timeout: Duration::from_secs(3),
            unreferenced: DAY,
            unreferenced_when_full: Duration::from_secs(60),
            unfinished_upload: 7 * DAY,
            collect_interval: Duration::from_secs(600),
            collect_files: 20_000,
            repair_interval: Duration::from_millis(500),
            scrub_interval: 7 * DAY,
            scrub_bytes_per_second: 8 << 20,
            keep_free: 512 << 20,
        }
    }
}

/// What the control state specifies for one bucket. `identity` and `group` must come from the same
/// version of that state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BucketSettings {
    /// Distinguishes buckets of the same name, and survives a forced recovery: the creation time
    /// of the store.
    pub identity: u64,
    /// The current group of the store's shard. A replica of any other group is ignored.
    pub group: GroupId,
    pub quota: Option<u64>,
    /// Suspends garbage collection. Set it during a forced recovery, and for as long as its
    /// unreplicated writes exist.
    pub hold: bool,
    /// Whether off-site backups are on; see [`crate::Files::set_offsite_through`].
    pub offsite: bool,
}
