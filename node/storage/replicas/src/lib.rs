//! The care of copies: which shards this node holds, and everything that becomes of them.
//!
//! A *database* of the control state, whatever uses it, has shards; a shard has a group of
//! nodes with a copy each. [`Storage`] makes this node hold those copies that the state
//! wants: it founds groups, joins and leaves them, takes the steps that a primary owes to
//! its group, notices that a primary has died, brings copies from one generation to the
//! next, compares them, archives them, backs them up and restores them.
//!
//! Whoever executes something on a shard finds it by the [`Directory`]: the copy here, and
//! the node that has the primary. What this node says of its copies is in its soft state.
//!
//! The actor `storage` supervises a `replica:NAME` for each replica. `DESIGN.md` has the layers.
//!
//! This crate serves no clients, and does not decide where copies belong.

mod backup;
mod embedded;
mod local;
mod report;
mod sqlite;
pub mod supervisor;

use std::sync::Arc;

use bytes::Bytes;
use rung_backup::Backups;
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_proto::{Code, Failure, encoding};
use rung_runtime::{ChildSpec, service as handler};
use rung_transport::{CallRefusal, IncomingCall};

pub use backup::archive::{content as archive_content, restore as restore_archive};
pub use backup::offsite;
pub use backup::restore::{Replacement, restore};
pub use backup::{FetchShard, back_up, export_shard, local_shard};
pub use embedded::suspicion::is_gone;
pub use local::leases::allow_read_leases;
pub use local::replicas::{LocalReplica, ReplicaRecord, Storage};
pub use report::findings;
pub use report::metrics;
pub use report::status;
pub use report::usage;
pub use rung_shard::Directory;
pub use sqlite::compactor;
pub use sqlite::move_fence::BLOCKING_FENCE;
pub use sqlite::scrub::start as start_scrub;
pub use sqlite::tail::everywhere as tails;
pub use supervisor::work::{Panicked, ScratchDir, Uninterrupted, blocking};

impl Storage {
    /// The storage of a node. Nothing is opened before its [`Storage::tasks`] run.
    ///
    /// # Errors
    /// When there is one already.
    pub fn start(host: &Arc<Host>, backups: &Backups) -> Result<Self, Failure> {
        let storage = Self::new(host, backups);
        storage.register_restores();
        let here = storage.clone();
        host.serve_calls(
            service::TAILS,
            "tails",
            handler(move |call: IncomingCall| tell_tails(here.clone(), call)),
        )?;
        let here = storage.clone();
        host.serve_calls(
            service::DATABASE_SCRUB,
            "database-scrub",
            handler(move |call: IncomingCall| {
                let here = here.clone();
                async move { sqlite::scrub::serve(&here, call).await }
            }),
        )?;
        Ok(storage)
    }

    /// The actors that manage the replicas. They serve both `db` and `queue`, so they start before
    /// the roles and stop after them.
    pub fn tasks(&self) -> Vec<ChildSpec> {
        vec![embedded::manager::spec(self), embedded::suspicion::spec(self)]
    }
}

/// Tells of the tails here.
async fn tell_tails(storage: Storage, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    let question: sqlite::tail::everywhere::Question =
        encoding::decode(&call.body).map_err(|error| {
            Failure::new(Code::Usage, "a request from another node cannot be decoded")
                .because(error)
        })?;
    let answered =
        tokio::task::spawn_blocking(move || sqlite::tail::everywhere::answer(&storage, &question));
    let answer = answered.await.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    Ok(Bytes::from(encoding::encode(&answer?)))
}
