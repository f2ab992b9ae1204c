//! Servers of PostgreSQL as children of a node.
//!
//! Which versions the machine has ([`installed`]), the files of one server ([`Home`]), its
//! life from `initdb` to its end ([`ServerHandle`]), and the sessions of clients on it
//! ([`log_in`], [`Relay`]). A server listens on a socket that only its own user and root
//! reach. The node has checked an app's password before, and relays its session over a
//! connection that cannot log in as the superuser ([`connect_as_app`]).
//!
//! This crate knows neither the cluster nor who may connect.

mod access;
mod account;
mod archive;
mod backoff;
pub mod citus;
mod cluster;
mod coordinator;
mod dump;
mod extensions;
mod feedback;
mod former;
mod gate;
mod home;
mod install;
mod lease;
mod ledger;
mod life;
mod memory;
#[cfg(feature = "simulation")]
mod mistakes;
mod moment;
mod offsite;
mod probe;
mod process;
mod protocol;
pub mod reads;
mod rejoin;
mod relay;
mod replayed;
mod running;
mod sealed;
mod server;
mod session;
mod settings;
pub mod sharded;
mod socket;
mod spared;
mod sql;
mod statistics;
mod step;
mod timelines;
mod told;
mod traces;
pub mod upgrade;
mod when_woken;
mod wire;

pub use access::connect_as_app;
pub use archive::{ArchiveOptions, Archived, archive};
pub use cluster::{Cluster, Connection};
pub use coordinator::{CoordinatorConfig, Group, coordinator};
pub use dump::{dump, found, restore};
pub use home::Home;
pub use install::{Installation, OLDEST, installed};
pub use lease::Lease;
pub use ledger::{Entry, Ledger, Place, Term};
pub use memory::pins::inspect_session;
pub use memory::pooled::{ServerState, StatefulNames};
#[cfg(feature = "simulation")]
pub use mistakes::{Mistake, mistake};
pub use moment::{Moments, moments, replay_archive};
pub use offsite::{
    Cut, DownloadedBackup, OffsiteError, PositionProbe, SHARD_RETENTION_MARGIN_MS, ShardPoint,
    UploadOptions, UploadStatus, download, expire_cuts, fuzz_backup_listing, restorable_ranges,
    shard_folder, upload,
};
pub use probe::Probe;
pub use protocol::{Answer, Doing, Question, Report, RequestError, Sealed};
pub use relay::{End, Relay, Turn};
pub use replayed::{DataDirectory, Replayed};
pub use sealed::Acceptance;
pub use server::{NewDatabase, ServerConfig, ServerHandle};
pub use session::{Begun, cancel, go_on, log_in, may_cancel, stateful_names};
pub use settings::MAX_CONNECTIONS;
pub use settings::tuning::ServerSettings;
pub use socket::ServerSocket;
pub use spared::{Found, Keep, Shelf};
pub use statistics::{current_settings, data_bytes, has_stateful_functions, top_statements};
pub use told::Told;
pub use traces::Tie;
pub use when_woken::when_woken;
pub use wire::{CancelKey, ReservedSetting, Startup, error_code, is_one_request, parse_any};

/// The superuser of each server. No database of the cluster can have its name, which is also
/// that of its user.
pub(crate) const SUPERUSER: &str = "rung_node";

/// Why a server does not run, in words for people.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Problem(pub String);

impl Problem {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }

    /// What failed, and why.
    pub(crate) fn because(what: impl std::fmt::Display, why: impl std::fmt::Display) -> Self {
        Self(format!("{what}: {why}"))
    }
}
