//! Room on the disk of a copy that no other copy could take over from.
//!
//! A primary with replicas stops when its disk is full, and another goes on. An only
//! copy could then not even be read: opening it writes. So it takes no more writes while
//! there is still room for what its node must write anyway.

use rung_consensus::Consensus;
use rung_proto::GroupId;
use tokio::time::timeout;

use crate::local::replicas::{LocalReplica, Storage};
use crate::supervisor::INTERVAL;

/// An only copy takes no more writes when its disk has less room than this, in bytes: a
/// checkpoint, the next segment of the node's log, and what a start needs, fit in it.
const ROOM: u64 = 64 << 20;
/// A Raft log retains a number of entries that can take this much. With less free disk space, it
/// retains only [`LOW_DISK_ENTRIES`], so that a compaction needs no further segments.
const LOW_DISK_BYTES: u64 = 1 << 30;
const LOW_DISK_ENTRIES: u64 = 16;
/// Below this, a replica that is down no longer holds back the log, and may need a snapshot.
const CRITICAL_DISK_BYTES: u64 = 3 * ROOM;

impl Storage {
    /// Measures the free disk space, and saves some if it is low.
    /// Returns whether a change of the free space matters even without writes.
    pub(crate) async fn keep_room(&self) -> bool {
        let storage = self.clone();
        // The panic hook has logged any panic.
        let left = tokio::task::spawn_blocking(move || storage.keep_room_for(None)).await;
        if let Ok(Some(left @ ..LOW_DISK_BYTES)) = left {
            for replica in self.replicas() {
                let Some(shard) = replica.shard else { continue };
                let trim = shard.group().trim_log(LOW_DISK_ENTRIES, left < CRITICAL_DISK_BYTES);
                // A busy group must not delay the next measurement.
                let _ = timeout(INTERVAL, trim).await;
            }
            return true;
        }
        let groups = Vec::from_iter(self.replicas.borrow().keys().copied());
        groups.into_iter().any(|group| is_only(&self.host.consensus, group))
    }

    /// `new` is a replica that is not registered yet. Returns the free disk space.
    pub(crate) fn keep_room_for(&self, new: Option<&LocalReplica>) -> Option<u64> {
        let disk = match rustix::fs::statvfs(self.host.data.path()) {
            Ok(disk) => disk,
            Err(error) => {
                tracing::debug!(%error, "cannot determine the free disk space");
                return None;
            }
        };
        let left = disk.f_bavail.saturating_mul(disk.f_frsize);
        let may_change =
            |it: &&LocalReplica| left < ROOM || it.shard.as_ref().is_some_and(|it| it.keeps_room());
        let replicas: Vec<_> =
            self.replicas.borrow().values().chain(new).filter(may_change).cloned().collect();
        for copy in replicas {
            let Some(shard) = &copy.shard else { continue };
            let keep = left < ROOM && is_only(&self.host.consensus, copy.record.group);
            if shard.keep_room(keep) {
                self.activity.send_replace(());
                let database = &copy.record.database;
                let takes = if keep {
                    "rejects writes: its disk is almost full"
                } else {
                    "accepts writes again"
                };
                tracing::warn!(database, left, "the only replica {takes}");
            }
        }
        Some(left)
    }
}

fn is_only(consensus: &Consensus, group: GroupId) -> bool {
    consensus.group(group).is_some_and(|group| group.status().borrow().voters.len() == 1)
}
