//! The locks that a statement needs. This crate only derives them; the shard grants them.
//!
//! A row is locked by the values of its unique keys, so a lock can also name a row that the
//! statement cannot see: a duplicate that is not committed yet, or a parent that is being deleted.

mod hook;
mod log;
pub(crate) mod observer;
mod table_keys;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use rusqlite::types::ValueRef;

pub(crate) use log::LockLog;
pub(crate) use table_keys::unique_keys;

/// A lock on a key value, a rowid or a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lock {
    /// A hash of what is locked. A collision costs only a wait.
    pub key: u64,
    /// A set of this type's constants.
    pub modes: u16,
}

impl Lock {
    /// `FOR KEY SHARE`, which a new child also takes on its parent.
    pub const KEY_SHARE: u16 = 1;
    pub const SHARE: u16 = 1 << 1;
    pub const NO_KEY_UPDATE: u16 = 1 << 2;
    pub const UPDATE: u16 = 1 << 3;
    /// A row with the key was inserted, updated or deleted.
    pub const WRITTEN: u16 = 1 << 4;
    /// The key is new.
    pub const INSERTED: u16 = 1 << 5;
    /// The statement has skipped the row or failed, which another writer may still change. It waits
    /// for the lock, but does not hold it.
    pub const PROBE: u16 = 1 << 6;
    /// The key no longer exists.
    pub const REMOVED: u16 = 1 << 7;
    /// A child no longer refers to the key.
    pub const DETACHED: u16 = 1 << 8;
    /// Becomes `KEY_SHARE` at commit, when a deferred foreign key is checked.
    pub const DEFERRED: u16 = 1 << 9;
    /// Some rows of the table are locked.
    pub const INTENT: u16 = 1 << 10;
    /// All rows of the table are locked.
    pub const TABLE: u16 = 1 << 11;
    /// A probe that decides whether an `INSERT` is a duplicate, so even a deadlock cannot waive it.
    pub const DECISIVE: u16 = 1 << 12;

    /// Whether a request for this lock must wait for a transaction that holds the key in `modes`.
    pub fn waits_for(self, modes: u16) -> bool {
        const WRITER: u16 = Lock::NO_KEY_UPDATE | Lock::UPDATE;
        const CONFLICTS: [(u16, u16); 8] = [
            (Lock::KEY_SHARE, Lock::UPDATE),
            (Lock::SHARE, WRITER),
            (Lock::NO_KEY_UPDATE, WRITER | Lock::SHARE),
            (Lock::UPDATE, WRITER | Lock::SHARE | Lock::KEY_SHARE),
            (Lock::INSERTED | Lock::PROBE, Lock::WRITTEN),
            (Lock::REMOVED, Lock::DETACHED),
            (Lock::INTENT, Lock::TABLE),
            (Lock::TABLE, Lock::TABLE | Lock::INTENT),
        ];
        CONFLICTS.iter().any(|(wanted, held)| self.modes & wanted != 0 && modes & held != 0)
    }

    pub fn is_probe(self) -> bool {
        self.modes & Self::PROBE != 0
    }

    /// Whether a deadlock may end this wait. The statement then fails or skips its row.
    pub fn is_waivable(self) -> bool {
        self.is_probe() && self.modes & Self::DECISIVE == 0
    }

    /// The lock that a deferred foreign key takes at commit.
    pub fn at_commit(self) -> Option<Self> {
        (self.modes == Self::DEFERRED).then_some(Self { modes: Self::KEY_SHARE, ..self })
    }
}

/// The rows that a statement has touched.
#[derive(Default, Debug)]
pub struct Footprint {
    pub locks: Vec<Lock>,
    /// A hash of the written rows' keys, in any order. On request it covers their values too.
    pub digest: u64,
    /// It is an `INSERT` that has skipped all its rows.
    pub is_skipped: bool,
    /// Its transaction has so many locks that it takes whole tables. It then overrides the locks
    /// of others instead of waiting for unrelated rows, and its digest is incomplete.
    pub is_escalated: bool,
    /// The maximum wait for the locks: `lock_timeout`, or zero for `NOWAIT`.
    pub timeout: Option<Duration>,
}

impl Footprint {
    /// Call this for the second execution of a statement that has waited. Probes block no writer,
    /// so a statement could otherwise wait for one writer after another.
    pub fn drop_probes(&mut self) {
        self.locks.retain(|lock| !lock.is_probe());
    }
}

/// Added to the modes in a call of `rung_lock`.
pub(crate) const NOWAIT: u16 = 1 << 15;

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The lock key for values of a table's columns, by column number. A null conflicts with nothing.
fn key_of<'v>(table: u64, values: impl Iterator<Item = (i64, ValueRef<'v>)>) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    table.hash(&mut hasher);
    for (column, value) in values {
        match value {
            ValueRef::Null => return None,
            ValueRef::Integer(number) => (column, number).hash(&mut hasher),
            // The sum turns -0 into 0.
            ValueRef::Real(number) => (column, (number + 0.0).to_bits()).hash(&mut hasher),
            ValueRef::Text(text) => (column, unpadded(text)).hash(&mut hasher),
            ValueRef::Blob(bytes) => (column, bytes).hash(&mut hasher),
        }
    }
    Some(hasher.finish())
}

/// Omits what equal values of `char(n)` and `numeric` may differ in: trailing spaces and zeros.
fn unpadded(text: &[u8]) -> &[u8] {
    let is_decimal = text.contains(&b'.') && text.iter().all(|it| b"-.0123456789".contains(it));
    let padding = if is_decimal { b'0' } else { b' ' };
    let text = &text[..text.iter().rposition(|it| *it != padding).map_or(0, |last| last + 1)];
    text.strip_suffix(b".").filter(|_| is_decimal).unwrap_or(text)
}
