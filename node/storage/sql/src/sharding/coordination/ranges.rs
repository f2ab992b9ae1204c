//! Ranges of serial values that a shard may write without asking the others.
//!
//! A shard reserves `(low, high]` of a unique key: no other shard has a row with such a value.
//! The range lies ahead of the shard's sequence, within the values that only this shard generates.
//! `low` rises before rows with such values leave, and before another shard commits one.

use rusqlite::params;
use serde::{Deserialize, Serialize};

use crate::analyze::quoted;
use crate::catalog_store::shard::first_value;
use crate::sharding::{Share, key_of, share};
use crate::{Executor, SqlError};

/// How far ahead of the sequence values are reserved.
const WINDOW: i64 = 1 << 20;
/// Values that are released beyond the requested one, so that ascending ids need few releases.
const RELEASE_AHEAD: i64 = 1024;

/// Values of a unique key that a shard wants to reserve: `(after, up_to]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeWanted {
    pub oid: u32,
    after: i64,
    up_to: i64,
    /// The catalog version that it is valid for.
    version: u64,
}

impl Executor {
    /// The reserved range of a unique key.
    pub(super) fn reserved(&self, oid: u32) -> Result<Option<(i64, i64)>, SqlError> {
        let bound = |name: &str| share::meta(self.connection(), &format!("range/{oid}/{name}"));
        Ok(bound("low")?.zip(bound("high")?))
    }

    fn set_bound(&self, oid: u32, name: &str, value: i64) -> Result<(), SqlError> {
        share::set_meta(self.connection(), &format!("range/{oid}/{name}"), value)
    }

    pub(super) fn ranges_wanted(&mut self, share: &Share) -> Result<Vec<RangeWanted>, SqlError> {
        let mut wanted = Vec::new();
        if share.slots.is_empty() || super::is_whole(share) {
            return Ok(wanted);
        }
        let catalog = self.catalog()?;
        let number = share::sequence_number(self.connection(), share.shard)?;
        for key in self.unique_keys()? {
            let sequence = key.serial.as_ref().and_then(|(_, name)| catalog.sequences.get(name));
            let Some(sequence) = sequence else { continue };
            // Shard 0 reserves in the lower half of the type's values, the others in the upper.
            let first = |number| first_value(number, &sequence.data_type);
            let (bottom, top) = match number {
                0 => (0, first(0) / 2 - 1),
                _ if first(number) < first(0) / 2 => continue,
                _ => (first(number), first(number - 1) - 1),
            };
            let query = "SELECT last_value FROM _rung_sequences WHERE oid = ?1";
            let last = self.select_integer(query, [sequence.oid])?;
            let Some(last) = last.filter(|last| (bottom..=top).contains(last)) else { continue };
            let after = self.reserved(key.oid)?.map_or(bottom - 1, |(_, high)| high);
            if after < top.min(last + WINDOW / 2) {
                let (up_to, version) = (top.min(last + WINDOW), catalog.version);
                wanted.push(RangeWanted { oid: key.oid, after, up_to, version });
            }
        }
        Ok(wanted)
    }

    pub(super) fn highest(&mut self, range: &RangeWanted) -> Result<Option<i64>, SqlError> {
        let key = self.unique_key(range.oid)?;
        let Some((key, (position, _))) =
            key.as_ref().and_then(|it| Some((it, it.serial.as_ref()?)))
        else {
            // The schema differs here, so nothing can be promised.
            return Ok(Some(range.up_to));
        };
        let (column, table) = (&key.expressions[*position], quoted(&key.table.name));
        let query =
            format!("SELECT max({column}) FROM {table} WHERE {column} > ? AND {column} <= ?");
        self.select_integer(&query, [range.after, range.up_to])
    }

    pub(super) fn reserve(
        &mut self,
        range: &RangeWanted,
        highest: Option<i64>,
    ) -> Result<(), SqlError> {
        if self.catalog()?.version != range.version {
            return Ok(());
        }
        let low = match self.reserved(range.oid)? {
            Some((low, high)) if high == range.after => low,
            Some(_) => return Ok(()),
            None => range.after,
        };
        self.set_bound(range.oid, "low", highest.map_or(low, |highest| highest.max(low)))?;
        self.set_bound(range.oid, "high", range.up_to)
    }

    pub(super) fn release_range(&self, oid: u32, value: i64) -> Result<(), SqlError> {
        match self.reserved(oid)? {
            Some((low, _)) if low < value => {
                self.set_bound(oid, "low", value.saturating_add(RELEASE_AHEAD))
            }
            _ => Ok(()),
        }
    }

    /// Releases the values of rows that are about to leave with their slots.
    pub(in crate::sharding) fn release_slots(
        &mut self,
        first: u16,
        last: u16,
    ) -> Result<(), SqlError> {
        for key in self.unique_keys()? {
            let (Some((position, _)), Some((low, high)), Some(shard_key)) =
                (&key.serial, self.reserved(key.oid)?, key_of(&key.table))
            else {
                continue;
            };
            // The unary plus makes SQLite search by slot.
            let query = format!(
                "SELECT max(+{0}) FROM {1} WHERE {2} BETWEEN ? AND ? AND +{0} <= ?",
                key.expressions[*position],
                quoted(&key.table.name),
                shard_key.slot_sql()
            );
            let highest = self.select_integer(&query, params![first, last, high])?;
            if let Some(highest) = highest.filter(|highest| *highest > low) {
                self.set_bound(key.oid, "low", highest)?;
            }
        }
        Ok(())
    }
}
