//! Databases whose rows are spread over several files by a key.
//!
//! A value of the key belongs to one of [`SLOTS`] slots, and each slot to one file, its
//! shard. Shard 0 has the tables without a key as well. Which slots a file has stands in
//! the file ([`Share`]), so that every transaction sees it as it sees the rows: whoever
//! comes to the wrong file is told so, and nothing else must be agreed on.
//!
//! Which column a table is spread by, its comment says: `shard key: customer_id`. A comment
//! `shard: reference` has the other files follow a small table.

mod advise;
mod catalogs;
mod command;
mod constants;
pub mod coordination;
mod drawn;
mod gather;
mod hook;
mod join;
mod mentions;
mod one_row;
mod parcel;
mod partial;
mod pushed;
mod restore;
mod rewrite;
mod route;
mod scratch;
mod share;

pub use advise::{Advice, Fate, Seen, advise};

pub use catalogs::read_catalog;

pub use crate::catalog::shard_keys::{Spread, comment_with, key_of, slot_of_key, spread_of};
pub use crate::executor::SCHEMA_NOTICE;
pub use drawn::Drawn;
pub use gather::{Gather, Gathering, gathering};
pub use join::{JoinError, join_shards};

pub use crate::catalog::shard_key::ShardKey;
use crate::catalog_store::shard::log_change;
pub use crate::values::slots::{SLOTS, SlotSet};
pub use mentions::relations_used;
pub use one_row::OneRow;
pub use parcel::PARCEL_HEAD;
pub use restore::{PendingRestore, RestoreStep};
pub use route::{Given, Route, key_change_refused, key_named, route};
pub use scratch::Scratch;
pub use share::{Share, ShareReport};

#[cfg(test)]
pub(crate) mod tests;
