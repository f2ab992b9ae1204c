//! SQL functions that record what a statement writes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::functions::{Context as Call, FunctionFlags};
use rusqlite::{Connection, Params};

use super::Datum;
use super::unique_key::TableRules;
use crate::catalog_store::store_error;
use crate::functions::raise;
use crate::{Catalog, Executor, SqlError, SqlState};

/// Rows that one message between shards may hold.
const MAX_ROWS: usize = 4_000_000;

/// The arguments of one call of `rung_capture`: a number that the caller chooses, and values.
pub(super) type Record = (u32, Vec<Datum>);

#[derive(Default)]
struct Buffers {
    captured: Vec<Record>,
    /// What `rung_is_skipped` returns true for.
    skipped: BTreeSet<Record>,
}

/// What a connection retains for writes on a shard.
#[derive(Default)]
pub(crate) struct WriteState {
    buffers: Arc<Mutex<Buffers>>,
    /// The share that was read last.
    pub share: Option<Arc<crate::sharding::Share>>,
    /// The catalog that `rules` were derived from.
    pub(super) catalog: Arc<Catalog>,
    /// By table OID.
    pub(super) rules: HashMap<u32, Arc<TableRules>>,
}

impl WriteState {
    /// Registers the functions with a connection.
    pub fn register(connection: &Connection) -> rusqlite::Result<Self> {
        let (state, flags) = (Self::default(), FunctionFlags::SQLITE_UTF8);
        let buffers = Arc::clone(&state.buffers);
        connection.create_scalar_function("rung_capture", -1, flags, move |call| {
            let captured = &mut buffers.lock().captured;
            check_size(captured.len()).map_err(raise)?;
            captured.push(record(call)?);
            Ok(true)
        })?;
        let buffers = Arc::clone(&state.buffers);
        connection.create_scalar_function("rung_is_skipped", -1, flags, move |call| {
            Ok(buffers.lock().skipped.contains(&record(call)?))
        })?;
        Ok(state)
    }
}

fn record(call: &Call<'_>) -> rusqlite::Result<Record> {
    Ok((call.get(0)?, (1..call.len()).map(|index| call.get_raw(index).into()).collect()))
}

fn check_size(rows: usize) -> Result<(), SqlError> {
    if rows < MAX_ROWS {
        return Ok(());
    }
    let message = format!("the statement would send more than {MAX_ROWS} rows to other shards");
    Err(SqlError::new(SqlState::LIMIT_EXCEEDED, message)
        .hint("Write fewer rows at a time, or merge the shards first."))
}

impl Executor {
    /// Runs `work` with temporary triggers, given as what follows their names, and returns what
    /// it captured. The caller's savepoint removes the triggers after an error.
    pub(super) fn capturing<T>(
        &mut self,
        triggers: &[String],
        skipped: BTreeSet<Record>,
        work: impl FnOnce(&mut Self) -> Result<T, SqlError>,
    ) -> Result<(T, Vec<Record>), SqlError> {
        for (number, trigger) in triggers.iter().enumerate() {
            self.sql(&format!("CREATE TEMP TRIGGER _rung_capture_{number} {trigger}"))?;
        }
        *self.write_state.buffers.lock() = Buffers { captured: Vec::new(), skipped };
        let result = work(self);
        let buffers = std::mem::take(&mut *self.write_state.buffers.lock());
        let value = result?;
        for number in 0..triggers.len() {
            self.sql(&format!("DROP TRIGGER temp._rung_capture_{number}"))?;
        }
        Ok((value, buffers.captured))
    }

    /// Removes and returns what was captured outside [`Executor::capturing`].
    pub(super) fn take_captured(&self) -> Vec<Record> {
        std::mem::take(&mut self.write_state.buffers.lock().captured)
    }

    /// All rows of a query in SQLite's dialect.
    pub(super) fn select(
        &self,
        text: &str,
        parameters: impl Params,
    ) -> Result<Vec<Vec<Datum>>, SqlError> {
        let mut statement = self.connection().prepare_cached(text).map_err(store_error)?;
        let width = statement.column_count();
        let mut rows = statement.query(parameters).map_err(store_error)?;
        let mut all = Vec::new();
        while let Some(row) = rows.next().map_err(store_error)? {
            check_size(all.len())?;
            let values = (0..width).map(|index| row.get_ref(index).map(Datum::from));
            all.push(values.collect::<Result<_, _>>().map_err(store_error)?);
        }
        Ok(all)
    }

    /// The integer that a query returns, if it returns one.
    pub(super) fn select_integer(
        &self,
        text: &str,
        parameters: impl Params,
    ) -> Result<Option<i64>, SqlError> {
        Ok(match self.select(text, parameters)?.first().and_then(|row| row.first()) {
            Some(Datum::Integer(number)) => Some(*number),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{Request, from_json, to_json};
    use super::*;

    proptest! {
        #[test]
        fn values_survive_a_message_and_other_bytes_are_refused(
            number in any::<i64>(), text in ".*", bits in any::<u64>(),
            bytes in prop::collection::vec(any::<u8>(), 0..40),
        ) {
            prop_assert!(from_json::<Request>(&bytes).is_err());
            let row = vec![
                Datum::Null, Datum::Integer(number), Datum::Text(text), Datum::Real { bits },
                Datum::Blob { bytes },
            ];
            let request = Request::Probe { oid: 1, values: vec![row] };
            prop_assert_eq!(from_json(to_json(&request).unwrap().as_bytes()), Ok(request));
        }
    }
}
