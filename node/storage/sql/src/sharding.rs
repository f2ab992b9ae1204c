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
mod join;
mod keys;
mod mentions;
mod one_row;
mod parcel;
mod partial;
mod pushed;
mod restore;
mod rewrite;
mod route;
mod scratch;
mod shard_key;
mod share;
mod slots;

pub use advise::{Advice, Fate, Seen, advise};
pub(crate) use catalogs::keep_sequences_apart;
pub use catalogs::read_catalog;
pub(crate) use command::ShardCommand;
pub use drawn::Drawn;
pub use gather::{Gather, Gathering, SCHEMA_NOTICE, gathering};
pub use join::{JoinError, join_shards};
pub(crate) use keys::declare;
pub use keys::{Spread, comment_with, key_of, slot_of_key, spread_of};
pub(crate) use mentions::reached;
pub use mentions::relations_used;
pub use one_row::OneRow;
pub use parcel::PARCEL_HEAD;
pub use restore::{PendingRestore, RestoreStep};
pub use route::{Given, Route, key_change_refused, key_named, route};
pub use scratch::Scratch;
pub use shard_key::ShardKey;
pub(crate) use shard_key::slot_of_values;
pub use share::{Share, ShareReport};
pub(crate) use share::{log_change, shard_number};
pub use slots::{SLOTS, SlotSet};
pub(crate) use slots::{combined_slot, slot_of};

#[cfg(test)]
mod tests;
