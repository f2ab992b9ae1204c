//! Room on the disk of a copy that no other copy could take over from.
//!
//! A primary with replicas stops when its disk is full, and another goes on. An only
//! copy could then not even be read: opening it writes. So it takes no more writes while
//! there is still room for what its node must write anyway.

use rung_consensus::Consensus;
use rung_proto::GroupId;

use crate::replicas::{LocalReplica, Storage};

/// An only copy takes no more writes when its disk has less room than this, in bytes: a
/// checkpoint, the next segment of the node's log, and what a start needs, fit in it.
const ROOM: u64 = 64 << 20;

impl Storage {
    /// Looks how much room there is.
    pub(crate) fn keep_room(&self) {
        self.keep_room_for(None);
    }

    /// `new` is a replica that is not registered yet.
    pub(crate) fn keep_room_for(&self, new: Option<&LocalReplica>) {
        let disk = match rustix::fs::statvfs(self.host.data.path()) {
            Ok(disk) => disk,
            Err(error) => {
                tracing::debug!(%error, "cannot determine the free disk space");
                return;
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
    }
}

fn is_only(consensus: &Consensus, group: GroupId) -> bool {
    consensus.group(group).is_some_and(|group| group.status().borrow().voters.len() == 1)
}
