//! Servers of PostgreSQL as children of a node.
//!
//! Which versions the machine has ([`installed`]), the files of one server ([`Home`]), and its
//! life from `initdb` to its end ([`ServerHandle`]).
//!
//! A server listens on a socket that only its own user and root
//! reach. The node has checked an app's password before, and relays its session over a
//! connection that cannot log in as the superuser ([`connect_as_app`]).
//!
//! This crate knows neither the cluster nor who may connect.
//!
//! Its four parts are `server`, `failover`, `backup` and `citus`. Each imports only those
//! before it, which `tests/layers.py` checks.

mod backup;
pub mod citus;
mod failover;
mod problem;
mod server;

pub use backup::archive::{ArchiveOptions, Archived, archive};
pub use backup::dump::{
    DumpRoles, Loaded, Origin, dump, found, fuzz_dump_roles, inspect, restore, restore_with,
};
pub use backup::loader::Loader;
pub use backup::moment::{Moments, moments, replay_archive};
pub use backup::offsite::{
    Cut, DownloadedBackup, OffsiteError, PositionProbe, SHARD_RETENTION_MARGIN_MS, ShardPoint,
    UploadOptions, UploadStatus, download, expire_cuts, fuzz_backup_listing, restorable_ranges,
    shard_folder, upload,
};
pub use backup::replayed::{DataDirectory, Replayed};
pub use backup::{import, upgrade};
pub use failover::actor::{NewDatabase, ServerConfig, ServerHandle};
pub use failover::coordinator::{CoordinatorConfig, Group, coordinator};
pub use failover::lease::Lease;
pub use failover::ledger::{Entry, Ledger, Place, Term};
pub use failover::life::LAST_CHANCE;
pub use failover::protocol::{Answer, Defect, Doing, Question, Report, RequestError, Sealed};
pub use failover::sealed::Acceptance;
pub use problem::Problem;
pub use server::access::connect_as_app;
pub use server::cancel::{cancel, may_cancel};
pub use server::cluster::{Cluster, Connection};
pub use server::home::Home;
pub use server::install::{Installation, OLDEST, installed};
#[cfg(any(debug_assertions, feature = "simulation"))]
pub use server::mistakes::{Mistake, mistake};
pub use server::probe::{PROBE, Probe};
pub use server::schema_version::{HAS_VERSION, INSTALL_SCHEMA_VERSION, VERSION};
pub use server::sessions::{sessions, terminate};
pub use server::settings::MAX_CONNECTIONS;
pub use server::settings::tuning::ServerSettings;
pub use server::socket::ServerSocket;
pub use server::sql::quoted;
pub use server::statistics::{current_settings, data_bytes, top_statements};
pub use server::when_woken::when_woken;
pub use server::{privileges, roles, wire, words};

/// The superuser of each server. No database of the cluster can have its name, which is also
/// that of its user.
pub(crate) const SUPERUSER: &str = "rung_node";
