//! An append-only log of opaque records in a replicated shard, for state that lives in memory.
//!
//! A [`Writer`] appends records, and bounds the log with snapshots that it stores piece by piece
//! between them. A [`Reader`] returns the newest complete snapshot merged with the log, and then
//! follows the log. `DESIGN.md` describes the stored format.
//!
//! This crate does not interpret records, and does not decide which node writes.

mod operations;
mod reader;
mod tables;
mod writer;

use rung_shard::ShardError;

pub use reader::{Batch, Entry, Reader};
pub use writer::{Limits, Piece, Writer};

/// Why a journal could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(transparent)]
    Shard(#[from] ShardError),
    #[error("the log could not be accessed: {0}")]
    Sqlite(#[from] rusqlite::Error),
    /// Another writer has appended, or the store was restored.
    #[error("the log no longer ends at this writer's last position")]
    Fenced,
    #[error("the log is damaged ({0}); restore the store from a backup")]
    Damaged(&'static str),
    #[error("the log has format {0}, which this version cannot read; upgrade this node")]
    Newer(i64),
}
