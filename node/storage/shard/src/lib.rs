//! One copy of one shard of a database on a node: a file of SQLite, the Raft group
//! that replicates its pages, and the connections that execute statements on it.
//!
//! A [`Shard`] is what a node *starts* ([`Shard::open`]). While its group elects
//! this node, the copy is the primary: it takes writes ([`Shard::write`],
//! [`Shard::begin`], [`Shard::alone`]). Otherwise it *follows* by itself. Both
//! answer reads ([`Shard::read`], [`Shard::begin_read`]) and say their *position*
//! ([`Shard::position`]). [`Shard::hand_over`] *promotes* another copy and so
//! *demotes* this one. Nothing of SQLite but its connections shows in this.
//!
//! What leaves this crate, rows and errors alike, was read at a position that a
//! quorum has on its disks.
//!
//! This crate does not speak the wire protocol, does not translate SQL, does not
//! send statements to other nodes, and does not decide who holds copies.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod apply;
mod cancel;
mod capture;
mod config;
mod core;
mod directory;
mod error;
mod execute;
mod read;
mod replicate;
mod shard;
mod status;
mod token;
mod turn;

pub use apply::former::{Former, FormerError};
pub use cancel::Cancel;
pub use capture::writes::Writes;
#[cfg(any(debug_assertions, feature = "simulation"))]
pub use config::Faults;
pub use config::{First, Limits, ShardConfig};
pub use directory::{Copy, Database, Directory, ShardPlace};
pub use error::{HandOverError, ShardError};
pub use execute::draft::{Part, Trial};
pub use execute::interactive::{WriteTransaction, WriterHold};
pub use execute::job::Verdict;
pub use read::{ReadLevel, ReadTransaction};
pub use replicate::archive::{LoggedEntries, LoggedEntry};
pub use replicate::scrub::{ScrubPart, Unread};
pub use replicate::tenancy::{Eviction, Tenant};
pub use rung_pages::{Compaction, FileUsage};
pub use shard::Shard;
pub use status::{CopyState, ShardStatus, Stop};
pub use token::{Token, TokenError};
pub use turn::{Length, Turn};
