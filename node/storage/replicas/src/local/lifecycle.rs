//! Creates, opens, closes and deletes replicas. None of this is cancel safe; a replica's actor
//! runs one operation at a time, to completion.
//!
//! A replica lives in `db/GROUP/`: its SQLite files, and the file `copy` with its
//! [`ReplicaRecord`], so that a node can open it without reaching any other node.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rung_api::soft::CopyState;
use rung_consensus::{GroupConfig, OpenError};
use rung_control_plane::state::StoreKind;
use rung_proto::{Code, Failure, Generation, GroupId, encoding};
use rung_shard::{First, Shard, ShardConfig};
use tokio::time::Instant;

use crate::local::replicas::{LocalReplica, ReplicaRecord, Storage};
use crate::supervisor::work::blocking;

const RECORD_FILE: &str = "copy";
/// The delay before a failed operation is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(3);
/// A recovery may be copying the whole database, and no successor may start before it has ended.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(600);
/// Writes pause during a checkpoint, for a time proportional to its size. A queue writes most
/// pages only once, so smaller checkpoints cost it little additional I/O, unlike a database.
const QUEUE_CHECKPOINT_BYTES: u64 = 1 << 20;

fn not_removed(why: impl std::fmt::Display) -> Failure {
    Failure::new(Code::DiskFailed, "a replica of a database cannot be removed").because(why)
}

fn unless_missing(removed: io::Result<()>) -> Result<(), Failure> {
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(not_removed(error)),
        _ => Ok(()),
    }
}

impl Storage {
    pub(crate) fn dir(&self, group: GroupId) -> PathBuf {
        self.host.data.join(&format!("db/{}", group.0))
    }

    pub(crate) fn files(&self, group: GroupId) -> PathBuf {
        self.dir(group).join("files")
    }

    /// The records of the replicas on disk.
    pub(crate) async fn stored_records(&self) -> Result<Vec<ReplicaRecord>, Failure> {
        let data = Arc::clone(&self.host.data);
        let unreadable = |error: io::Error| {
            Failure::new(Code::DiskFailed, "the directory of the databases cannot be read")
                .because(error)
        };
        blocking(move || {
            let mut records = Vec::new();
            for entry in std::fs::read_dir(data.make_private_dir("db")?).map_err(unreadable)? {
                let path = entry.map_err(unreadable)?.path();
                // Without a record it never joined its group, and the next attempt empties it.
                let Ok(bytes) = std::fs::read(path.join(RECORD_FILE)) else { continue };
                match encoding::decode(&bytes) {
                    Ok(record) => records.push(record),
                    Err(error) => {
                        let path = path.display();
                        tracing::error!(%path, %error, "the record of a replica is damaged");
                    }
                }
            }
            Ok(records)
        })
        .await
    }

    /// Deletes the directories that have no record, which a crash during a
    /// restore, join or deletion leaves behind.
    pub(crate) async fn delete_leftovers(&self) -> Result<(), Failure> {
        let top = self.host.data.join("db");
        let unrecorded = blocking(move || {
            let entries = std::fs::read_dir(top).map_err(not_removed)?.flatten();
            let group = |entry: std::fs::DirEntry| {
                let has_record = entry.path().join(RECORD_FILE).try_exists().unwrap_or(true);
                entry.file_name().to_str()?.parse().ok().filter(|_| !has_record).map(GroupId)
            };
            Ok(entries.filter_map(group).collect::<Vec<_>>())
        });
        for group in unrecorded.await? {
            self.delete(group).await?;
        }
        Ok(())
    }

    /// Creates the group of a new shard, with this node as its only member.
    pub(crate) async fn found(&self, record: ReplicaRecord) -> Result<(), Failure> {
        self.empty(record.group).await?;
        // After an interrupted attempt, the replica would wait for a leader that does not exist.
        self.host.consensus.forget_removal(record.group).await.map_err(not_removed)?;
        let voters = [self.host.id].into();
        let opened = self.open_shard(&record, First::Create { voters }).await;
        // Unless the record is stored, the next start would not know of the only replica.
        let stored = self.store_record(&record).await;
        match (&stored, opened) {
            (Ok(()), opened) => self.put_opened(record, opened),
            (Err(_), opened) => {
                if let Ok(shard) = opened {
                    shard.close().await;
                }
                self.leave(record.group).await?;
            }
        }
        stored
    }

    /// Opens an empty replica, which the primary then adds to its group.
    pub(crate) async fn join(&self, record: ReplicaRecord) {
        let prepared = match self.empty(record.group).await {
            Ok(()) => self.store_record(&record).await,
            Err(failure) => Err(failure),
        };
        match prepared {
            Ok(()) => self.open(record).await,
            Err(failure) => self.put_failed(record, CopyState::Stopped, failure.to_string()),
        }
    }

    /// Opens a closed replica, or repeats a join that failed before its record was stored.
    pub(crate) async fn reopen(&self, record: ReplicaRecord) -> Result<(), Failure> {
        let path = self.dir(record.group).join(RECORD_FILE);
        // An unreadable record is not a missing one, and is no reason to empty the replica.
        match blocking(move || Ok(path.try_exists().unwrap_or(true))).await? {
            true => self.open(record).await,
            false => self.join(record).await,
        }
        Ok(())
    }

    /// Gives a staged replica the name of its database. It stays open.
    pub(crate) async fn rename(&self, record: ReplicaRecord) -> Result<(), Failure> {
        // A join may have failed before it created the directory.
        self.private_dir(&format!("db/{}", record.group.0)).await?;
        self.store_record(&record).await?;
        if let Some(replica) = self.replica(record.group) {
            self.put(LocalReplica { record, ..replica });
        }
        Ok(())
    }

    pub(crate) fn put_failed(&self, record: ReplicaRecord, state: CopyState, why: String) {
        let (database, group) = (&record.database, record.group);
        let problem = Some((state, why.clone()));
        if self.replica(group).and_then(|former| former.problem) != problem {
            tracing::error!(role = "db", database, %group, why, "a replica is not serving");
        }
        let open_at = (state == CopyState::Stopped).then(|| Instant::now() + RETRY_DELAY);
        self.put(LocalReplica { record, shard: None, problem, open_at, sealed: None });
    }

    pub(crate) async fn store_record(&self, record: &ReplicaRecord) -> Result<(), Failure> {
        let name = format!("db/{}/{RECORD_FILE}", record.group.0);
        let (data, bytes) = (Arc::clone(&self.host.data), encoding::encode(record));
        blocking(move || data.write_private(&name, &bytes)).await
    }

    /// Deletes a closed replica's log and files.
    async fn delete(&self, group: GroupId) -> Result<(), Failure> {
        if self.host.consensus.has_replica(group) {
            self.host.consensus.remove(group).await.map_err(not_removed)?;
        }
        let dir = self.dir(group);
        blocking(move || {
            // The record goes first, so that a crash leaves nothing that would be opened.
            unless_missing(std::fs::remove_file(dir.join(RECORD_FILE)))?;
            unless_missing(std::fs::remove_dir_all(dir))
        })
        .await
    }

    /// Leaves an empty directory for a replica.
    pub(crate) async fn empty(&self, group: GroupId) -> Result<(), Failure> {
        self.delete(group).await?;
        self.private_dir(&format!("db/{}", group.0)).await.map(drop)
    }

    /// Creates a directory under the data directory, unless it exists.
    pub(crate) async fn private_dir(&self, name: &str) -> Result<PathBuf, Failure> {
        let (data, name) = (Arc::clone(&self.host.data), name.to_owned());
        blocking(move || data.make_private_dir(&name)).await
    }

    /// Closes and deletes a replica that its group no longer counts on.
    pub(crate) async fn leave(&self, group: GroupId) -> Result<(), Failure> {
        if let Some(shard) = self.replica(group).and_then(|replica| replica.shard) {
            shard.close().await;
        }
        let deleted = self.delete(group).await;
        // Only now: `ctl db rm` waits until no node reports a replica.
        self.replicas.send_if_modified(|all| all.remove(&group).is_some());
        deleted
    }

    async fn open(&self, record: ReplicaRecord) {
        let opened = self.open_shard(&record, First::Open).await;
        self.put_opened(record, opened);
    }

    /// Enables the features of a replica that depend on the cluster format.
    pub(crate) fn propagate_format(&self, replica: &LocalReplica) {
        if let Some(shard) = &replica.shard {
            shard.set_format(self.host.control.state().format);
        }
    }

    fn put_opened(&self, record: ReplicaRecord, opened: Result<Shard, OpenError>) {
        match opened {
            Ok(shard) => {
                let closed = LocalReplica::unopened(record);
                let replica = LocalReplica { shard: Some(shard), open_at: None, ..closed };
                // Before clients find it: a write to a full disk would stop it again.
                rung_sched::blocking(|| self.keep_room_for(Some(&replica)));
                self.propagate_format(&replica);
                self.put(replica);
            }
            Err(error @ OpenError::Damaged { .. }) => {
                self.put_failed(record, CopyState::Broken, error.to_string());
            }
            Err(error) => self.put_failed(record, CopyState::Stopped, error.to_string()),
        }
    }

    async fn open_shard(&self, record: &ReplicaRecord, first: First) -> Result<Shard, OpenError> {
        let timing = self.host.settings.timing();
        let name = format!("db/{}/{}", record.final_name(), record.shard);
        let mut group = GroupConfig::new(record.group, name);
        (group.heartbeat, group.election) = (timing.heartbeat(), timing.election());
        group.commit_delay = Some(rung_host::machine::timing::COMMIT_DELAY);
        group.max_payload = rung_consensus::MAX_PAYLOAD;
        let dir = self.dir(record.group).join("files");
        let mut config = ShardConfig::new(dir, group, self.host.id);
        config.generation = Generation(record.generation);
        config.number = u16::try_from(record.shard).unwrap_or(u16::MAX);
        let mut kinds = [StoreKind::Queue, StoreKind::Files, StoreKind::Redis].into_iter();
        let kind = kinds.find(|kind| record.final_name().starts_with(&kind.name_for("")));
        config.role = kind.unwrap_or(StoreKind::Database).role();
        if kind == Some(StoreKind::Queue) {
            config.limits.checkpoint_bytes = QUEUE_CHECKPOINT_BYTES;
        }
        // Only the primary of these stores serves clients.
        if matches!(kind, Some(StoreKind::Queue | StoreKind::Redis)) {
            config.group.batches_commits = true;
            config.group.commit_delay = Some(timing.shared_heartbeat());
        }
        Shard::open(config, &self.host.consensus, first).await
    }
}
