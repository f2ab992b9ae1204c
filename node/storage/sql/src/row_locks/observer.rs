//! The hook through which a mirror follows the rows that a connection changes.

use std::ffi::c_int;

use rusqlite::ToSql;
use rusqlite::types::{Assign, ValueRef};

pub(crate) trait RowObserver: Send + Sync {
    /// Receives the old or the new version of a row, with its values by position.
    fn record(&self, table: &str, rowid: i64, column: &dyn Fn(c_int) -> Option<KeyValue>);

    /// No further change will be reported.
    fn interrupt(&self, reason: Interruption);
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum KeyValue {
    Null,
    Integer(i64),
    /// The bits of an `f64`.
    Real(u64),
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl KeyValue {
    pub fn new(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(it) => Self::Integer(it),
            ValueRef::Real(it) => Self::Real(it.to_bits()),
            ValueRef::Text(it) => Self::Text(it.to_vec()),
            ValueRef::Blob(it) => Self::Blob(it.to_vec()),
        }
    }

    pub fn get(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(it) => ValueRef::Integer(*it),
            Self::Real(it) => ValueRef::Real(f64::from_bits(*it)),
            Self::Text(it) => ValueRef::Text(it),
            Self::Blob(it) => ValueRef::Blob(it),
        }
    }
}

impl ToSql for KeyValue {
    fn to_sql(&self, target: Assign) -> rusqlite::Result<()> {
        self.get().to_sql(target)
    }
}

/// The memory for the keys of one round.
pub(crate) const MAX_KEY_BYTES: usize = 256 << 20;

/// Why changes are not recorded anymore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Interruption {
    #[error("a schema change or VACUUM FULL intervened")]
    Schema,
    #[error("the primary changed or restarted")]
    Primary,
    #[error("the keys of the changed rows exceed {} MiB", MAX_KEY_BYTES >> 20)]
    TooManyChanges,
    #[error("it was canceled")]
    Canceled,
}
