//! The PostgreSQL replicas of a node.
//!
//! `rung_postgres` runs one server and knows nothing of the cluster. This crate connects it to
//! the node: it runs the replicas that the control state places here, gives each a Raft group, a
//! lease and an archiver, and publishes where every database is. `DESIGN.md` has the reasons.

mod copies;
mod inspect;
mod member;
mod procedures;

use std::sync::Arc;

use bytes::Bytes;
use rung_control_plane::state::StoreKind;
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_proto::{Failure, encoding};
use rung_runtime::ChildSpec;
use rung_storage::Storage;
use rung_transport::{CallRefusal, IncomingCall};
use tokio::sync::watch;

pub use copies::{archives, backup};
pub use inspect::findings::findings;
pub use inspect::{roles, statements};
use member::handle::DIRECTORY;
pub use member::handle::Replicas;
pub use member::settings;
pub use procedures::{citus, import, migrate};

impl Replicas {
    /// Registers the mesh service and restores. No replica runs before [`Replicas::actor`] is started.
    ///
    /// # Errors
    /// When the service is registered already.
    pub fn new(host: &Arc<Host>, storage: &Storage) -> Result<Self, Failure> {
        let replicas = Self {
            claims: member::claims::Claims::default(),
            host: Arc::clone(host),
            imports: watch::Sender::default(),
            on_disk: watch::Sender::default(),
            scratch: member::scratch::ScratchSpace::new(host.data.join(DIRECTORY)),
            storage: storage.clone(),
            snapshots: watch::Sender::default(),
            places: watch::Sender::default(),
        };
        let here = replicas.clone();
        let handler = rung_runtime::service(move |call| serve(here.clone(), call));
        host.serve_calls(service::POSTGRES, "postgres", handler)?;
        storage
            .backups
            .register(StoreKind::Postgres, Arc::new(copies::offsite::Restorer(replicas.clone())));
        Ok(replicas)
    }

    /// The actor `postgres`, which supervises the replicas.
    pub fn actor(&self) -> ChildSpec {
        member::manager::spec(self)
    }

    /// The actor `postgres-upgrades`, which runs the jobs of major version upgrades.
    pub fn upgrade_actor(&self) -> ChildSpec {
        procedures::runner::spec(self)
    }
}

/// Serves a request from another node.
async fn serve(replicas: Replicas, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    if let Ok(statements::Request { statements: limit }) = encoding::decode(&call.body) {
        return Ok(Bytes::from(encoding::encode(&statements::here(&replicas, limit).await)));
    }
    if let Ok(roles::Request { roles_of }) = encoding::decode(&call.body) {
        let report = Box::pin(roles::here(&replicas, &roles_of)).await;
        return Ok(Bytes::from(encoding::encode(&report)));
    }
    if let Ok(request) = encoding::decode(&call.body) {
        return Ok(Box::pin(procedures::import::serve(&replicas, request)).await);
    }
    if let Ok(request) = encoding::decode(&call.body) {
        return Ok(Bytes::from(encoding::encode(&member::cuts::serve(&replicas, request).await)));
    }
    member::peers::serve(&replicas, &call.body).await
}
