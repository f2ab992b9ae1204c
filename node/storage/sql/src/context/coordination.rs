//! What a session adds to a statement that it coordinates with other shards.

use std::collections::BTreeSet;

use rusqlite::ToSql;
use rusqlite::types::{Assign, ValueRef};
use serde::{Deserialize, Serialize};

/// Marks a statement whose session coordinates it with the other shards.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Coordination {
    /// Unique values, by constraint OID, that exist on other shards: an INSERT skips their rows.
    pub skip: BTreeSet<(u32, Vec<Datum>)>,
    /// An upsert runs on the shard of the row that it conflicts with, not on that of its key.
    pub is_redirected: bool,
    /// An upsert writes nothing, and reports the arbiter values of the rows that it proposes.
    pub is_trial: bool,
}

/// A value in its stored form.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Datum {
    Null,
    Integer(i64),
    Text(String),
    Real { bits: u64 },
    Blob { bytes: Vec<u8> },
}

impl From<ValueRef<'_>> for Datum {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Text(text) => Self::Text(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Real(number) => Self::Real { bits: number.to_bits() },
            ValueRef::Blob(bytes) => Self::Blob { bytes: bytes.to_vec() },
        }
    }
}

impl Datum {
    pub(crate) fn value(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(number) => ValueRef::Integer(*number),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Real { bits } => ValueRef::Real(f64::from_bits(*bits)),
            Self::Blob { bytes } => ValueRef::Blob(bytes),
        }
    }
}

impl ToSql for Datum {
    fn to_sql(&self, target: Assign) -> rusqlite::Result<()> {
        self.value().to_sql(target)
    }
}
