//! The restore path that dumps, archives and off-site backups share: each produces an [`Image`],
//! and a [`Destination`] installs its files as the first replicas of new groups.

pub(crate) mod image;
pub(crate) mod migration;
mod replacement;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rung_api::RestoreDone;
use rung_pages::{Options, PageStore, PagesError, Position};
use rung_proto::{Code, Failure};
use rung_shard::{Cancel, ReadLevel};
use tokio::runtime::Handle;

use self::image::{COUNTER_GAP, Counters, Image};
use crate::backup::{self, local_copy, local_shard, sharded};
use crate::local::replicas::{LocalReplica, ReplicaRecord, Storage};
use crate::supervisor::work::blocking;

pub use replacement::Replacement;

const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Where the log of a restored group begins. New replicas therefore receive a snapshot.
const LOG_START: rung_consensus::Position = rung_consensus::Position { term: 1, index: 1 };

/// Replaces the contents of a database with a file of `ctl db backup`.
///
/// # Errors
/// When the file is unusable, this node has no replica, or the result cannot be replicated.
pub async fn restore(
    storage: &Storage,
    database: &str,
    path: PathBuf,
) -> Result<RestoreDone, Failure> {
    local_shard(storage, database)?;
    let (destination, scratch) = (Destination::new(storage, database)?, storage.spool_dir().await?);
    let copy = scratch.path().join("0.db");
    destination.install(blocking(move || image::from_dump(&path, copy)).await?).await
}

/// The store that a restore replaces.
pub(crate) struct Destination<'a> {
    storage: &'a Storage,
    store: &'a str,
    replacement: Replacement,
}

impl<'a> Destination<'a> {
    pub fn new(storage: &'a Storage, store: &'a str) -> Result<Self, Failure> {
        Ok(Self { storage, store, replacement: Replacement::new(storage, store)? })
    }

    pub fn for_step(storage: &'a Storage, store: &'a str) -> Result<Self, Failure> {
        Ok(Self { storage, store, replacement: Replacement::for_step(storage, store)? })
    }

    /// The shards that can be installed separately.
    pub fn shards(&self) -> BTreeSet<u32> {
        self.replacement.live().shards.keys().copied().collect()
    }

    /// Consumes the files of a checked image.
    pub async fn install(self, mut image: Image) -> Result<RestoreDone, Failure> {
        let (storage, database, shards) = (self.storage, self.store, self.shards());
        let mut replacement = self.replacement;
        let is_deferred = replacement.is_deferred();
        let is_sharded = !is_deferred && sharded::last_shard(storage, database)? > 0;
        let files = image.files().count();
        let counters = match live_counters(storage, database).await {
            Err(_) if is_deferred => Counters::unreadable(),
            counters => counters?,
        };
        let (bytes, image) = blocking(move || {
            image.succeed(counters, &shards)?;
            Ok((image.bytes()?, image))
        })
        .await?;
        let (staged, view) = (replacement.stage().await?, storage.host.view());
        let sources = image.files().cloned().zip(replacement.live().groups());
        for ((number, shard), (file, previous)) in staged.shards.iter().zip(sources) {
            let record = ReplicaRecord {
                database: staged.name.clone(),
                shard: *number,
                group: shard.group,
                generation: shard.generation,
                accepted: None,
            };
            // An archive is restored by sequence number, so these must not repeat either.
            let replicas = view.soft.keys().filter_map(|node| view.copy(*node, previous));
            let sequence =
                replicas.map(|it| it.sequence).max().unwrap_or(0) + u64::from(COUNTER_GAP);
            let (storage, runtime) = (storage.clone(), Handle::current());
            blocking(move || create_replica(&storage, record, &file, sequence, &runtime)).await?;
        }
        replacement.switch(bytes).await?;
        if is_deferred {
            tracing::info!(database, files, bytes, "staged a store from a backup");
            return Ok(RestoreDone { position: String::new(), from_archive: None });
        }
        // After the switch, a failed precondition would cause a second restore.
        let first = local_copy(storage, database, 0).map_err(|failure| {
            Failure::new(Code::OutcomeUnknown, "the restore is committed but was not confirmed")
                .because(failure.what)
                .next(format!("it finishes automatically; see `ctl db show {database}`"))
        })?;
        if is_sharded {
            sharded::wait_until_finished(&first, database).await?;
        }
        let position = first.position().to_string();
        tracing::warn!(database, position, files, bytes, "restored a database from a backup");
        Ok(RestoreDone { position, from_archive: None })
    }
}

/// Does what [`Destination::install`] does with an image, but within the image's directory.
pub(crate) async fn rehearse(mut image: Image) -> Result<(), Failure> {
    blocking(move || {
        image.succeed(Counters::default(), &[0].into())?;
        let dir = image.first.with_extension("replica");
        adopt(&image.first, &dir, 1, 1)?;
        PageStore::open(&dir, Options::default()).map(drop).map_err(not_installed)
    })
    .await
}

async fn live_counters(storage: &Storage, database: &str) -> Result<Counters, Failure> {
    let (shard, cancel) = (local_copy(storage, database, 0)?, Cancel::new());
    let failed = |why: &dyn std::fmt::Display| backup::failed("the database was not restored", why);
    let read = shard.read(ReadLevel::Linearizable, READ_TIMEOUT, &cancel, |executor, _| {
        Counters::read(executor.connection())
    });
    read.await.map_err(|error| failed(&error))?.0.map_err(|error| failed(&error))
}

/// Creates a group with this node as its only voter. It blocks, so it cannot be canceled halfway.
fn create_replica(
    storage: &Storage,
    record: ReplicaRecord,
    file: &Path,
    sequence: u64,
    runtime: &Handle,
) -> Result<(), Failure> {
    let (host, group) = (&storage.host, record.group);
    let create = || {
        runtime.block_on(storage.empty(group))?;
        // The record comes first, so that the files are found and deleted after a crash.
        runtime.block_on(storage.store_record(&record))?;
        adopt(file, &storage.files(group), record.generation, sequence)?;
        let voters = [host.id].into();
        let begun = host.consensus.begin_at(group, LOG_START, LOG_START.term, &voters);
        runtime.block_on(begun).map_err(|error| {
            Failure::new(Code::DiskFailed, "the restored Raft group was not created").because(error)
        })
    };
    if let Err(failure) = create() {
        return runtime.block_on(storage.leave(group)).and(Err(failure));
    }
    // The manager starts an actor for it, which opens it.
    storage.put(LocalReplica::unopened(record));
    Ok(())
}

fn adopt(file: &Path, dir: &Path, generation: u64, sequence: u64) -> Result<(), Failure> {
    let position = Position { generation, epoch: LOG_START.term, sequence, hash: [0; 32] };
    PageStore::adopt(file, dir, position, LOG_START.index).map_err(not_installed)
}

fn not_installed(error: PagesError) -> Failure {
    let (code, next) = match error {
        PagesError::DiskFull(_) => (Code::DiskFull, "free up space on the node"),
        PagesError::Damaged { .. } => (Code::DataCorrupt, "restore another backup"),
        _ => (Code::DiskFailed, "check the health of the node's disk"),
    };
    Failure::new(code, "the restored database cannot be installed").because(error).next(next)
}
