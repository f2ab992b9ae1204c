//! Continuous off-site backups of stores, and restores from them.
//!
//! One replica of each shard uploads an archive of it: bases, files of log entries, and markers
//! that record how far the archive is complete. `docs/design/backups.md` has the layout.

mod actor;
mod base;
mod hold;
mod index;
mod marker;
mod points;
mod restore;
mod retention;
mod round;
mod space;
mod spool;
mod uploader;

use std::path::PathBuf;
use std::sync::Arc;

use rung_backup::Target;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_host::machine::clock::now_ms;
use rung_pages::PagesError;
use rung_pages::archive::ArchiveError;
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_runtime::{Child, Context};
use rung_shard::Shard;

use self::hold::LogHold;
use self::index::StoreIndex;
use crate::local::replicas::{ReplicaRecord, Storage};
use crate::supervisor::Observed;
use crate::supervisor::work::{ScratchDir, blocking};

pub use crate::local::external::{ExternalData, ExternalSource, ExternalUploader};
pub use restore::{Rebuilt, ranges, rebuild};
pub use space::require_space;
pub(crate) use space::stored_bytes;

impl Storage {
    /// Registers the external data of a kind of store. Buckets are not backed up without it.
    pub fn register_external_data(&self, kind: StoreKind, data: Arc<dyn ExternalData>) {
        self.external_data.send_modify(|all| drop(all.insert(kind, data)));
    }

    pub(crate) fn register_restores(&self) {
        for kind in [StoreKind::Database, StoreKind::Queue, StoreKind::Redis] {
            self.backups.register(kind, Arc::new(restore::ShardRestore(self.clone())));
        }
    }

    pub(crate) async fn spool_dir(&self) -> Result<ScratchDir, Failure> {
        let spool = self.backups.spool();
        let created = move || std::fs::create_dir_all(&spool).map(|()| spool).map_err(disk_failure);
        ScratchDir::new_in(blocking(created).await?).await.map_err(disk_failure)
    }
}

/// The part of an open replica in the backup of its shard.
#[derive(Default)]
pub(crate) struct ReplicaBackup {
    hold: LogHold,
    uploader: Option<(Target, Child)>,
}

impl ReplicaBackup {
    /// Runs an uploader if that is this node's task. Returns the log index after which entries
    /// must be retained.
    pub fn reconcile<M: Send + 'static>(
        &mut self,
        storage: &Storage,
        (record, shard): (&ReplicaRecord, &Shard),
        now: &Observed,
        cx: &Context<M>,
    ) -> Option<u64> {
        let is_current = |store: &&DatabaseRecord| {
            let wanted = store.shards.get(&record.shard);
            !store.is_inactive() && wanted.is_some_and(|it| it.founded && it.group == record.group)
        };
        let store = now.state.databases.get(&record.database).filter(is_current);
        let Some((store, setup)) = store.zip(now.state.backup.as_ref()) else {
            *self = Self::default();
            return None;
        };
        let external = storage.external_data.borrow().get(&store.kind).cloned();
        let uploads = now.view.archiver(record.group) == Some(storage.host.id)
            && (external.is_some() || store.kind != StoreKind::Files);
        let target = storage.backups.target().borrow().clone().filter(|_| uploads);
        if self.uploader.as_ref().map(|(running, _)| running) != target.as_ref() {
            self.uploader = None;
            self.uploader = target.map(|target| {
                let source = uploader::Source {
                    storage: storage.clone(),
                    record: record.clone(),
                    shard: shard.clone(),
                    folder: target.repository.folder(&store.backup_folder()),
                    keep_ms: target.keep_ms,
                    external,
                };
                (target.clone(), cx.child(actor::spec(source, target)))
            });
        }
        let reports = now.reports.iter().flat_map(|node| &node.backups).filter(|it| {
            (&it.store, it.shard, it.revision) == (&record.database, record.shard, setup.revision)
        });
        let complete_ms = reports.filter_map(|report| report.complete_ms).max();
        let applied = shard.group().status().borrow().applied.map_or(0, |applied| applied.index);
        Some(self.hold.update(now_ms(), applied, complete_ms))
    }
}

/// Lists the archives of all shards of a store.
async fn list_store(folder: &Repository) -> Result<StoreIndex, Failure> {
    let mut store = StoreIndex::default();
    for name in folder.folders("").await? {
        if let Some(number) = index::shard_number(&name) {
            store.shards.insert(number, list_shard(folder, number).await?);
        }
    }
    Ok(store)
}

async fn list_shard(folder: &Repository, shard: u32) -> Result<index::ShardIndex, Failure> {
    let entries = folder.folder(&index::shard_folder(shard)).list("").await?;
    Ok(entries.into_iter().map(|entry| (entry.name, entry.size)).collect())
}

/// The free space of the file system that holds a path.
async fn free_bytes(path: PathBuf) -> Result<u64, Failure> {
    let disk = blocking(move || rustix::fs::statvfs(&path).map_err(|it| disk_failure(it.into())));
    disk.await.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
pub(crate) fn disk_failure(error: std::io::Error) -> Failure {
    let is_full = error.kind() == std::io::ErrorKind::StorageFull;
    let code = if is_full { Code::DiskFull } else { Code::DiskFailed };
    Failure::new(code, "a temporary file of a backup cannot be used")
        .because(error)
        .next("check the free space and the health of the node's disk")
}

fn archive_failure(error: ArchiveError) -> Failure {
    match error {
        ArchiveError::Io { source, .. } => disk_failure(source),
        ArchiveError::Pages(PagesError::DiskFull(_)) => {
            disk_failure(std::io::ErrorKind::StorageFull.into())
        }
        ArchiveError::Damaged { file, what, .. } => {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            Failure::new(Code::DataCorrupt, format!("the backup's file {name} is damaged"))
                .because(what)
                .next("restore an earlier time with --at")
        }
        other => Failure::new(Code::ArchiveUnusable, "the backup is unusable").because(other),
    }
}
