//! Records the keys of the rows that a connection changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::c_int;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::MirrorError;
use crate::parse::names::quote;
use crate::row_locks::observer::{Interruption, KeyValue, MAX_KEY_BYTES, RowObserver};
use crate::{Catalog, Executor};

/// The memory that a value takes beyond its bytes.
const VALUE_OVERHEAD: usize = 96;

pub(super) type Keys = BTreeSet<Vec<KeyValue>>;

/// The keys of rows that may have changed, by table. Changes that were rolled back count too.
#[derive(Default, Debug)]
pub struct ChangedRows {
    pub(super) tables: BTreeMap<Arc<str>, Keys>,
    bytes: usize,
}

impl ChangedRows {
    pub fn count(&self) -> usize {
        self.tables.values().map(Keys::len).sum()
    }
}

/// A table as SQLite stores it.
#[derive(Debug)]
pub(super) struct Table {
    /// The quoted columns of the primary key, or else a name of the rowid.
    pub key: Vec<String>,
    /// The positions of these columns. Empty for the rowid.
    positions: Vec<c_int>,
    /// Everything that an `INSERT` needs to reproduce a row.
    pub columns: Vec<String>,
}

impl Table {
    fn read(connection: &Connection, catalog: &Catalog, name: &str) -> Result<Self, MirrorError> {
        let relation = catalog.relation(name);
        let unsupported = || MirrorError::Unsupported(name.to_owned());
        let (mut names, mut key, mut columns) = (Vec::new(), Vec::new(), Vec::new());
        connection.pragma(Some("main"), "table_xinfo", name, |row| {
            let name: String = row.get("name")?;
            key.extend(row.get::<_, bool>("pk")?.then(|| name.clone()));
            columns.extend((!row.get::<_, bool>("hidden")?).then(|| quote(&name)));
            names.push(name);
            Ok(())
        })?;
        if let Some(relation) = relation {
            key = relation.primary_key().map(|it| it.columns.clone()).unwrap_or_default();
        }
        let position = |name: &str| names.iter().position(|it| it.eq_ignore_ascii_case(name));
        let positions = key.iter().map(|name| c_int::try_from(position(name)?).ok());
        let positions = positions.collect::<Option<_>>().ok_or_else(unsupported)?;
        let mut key: Vec<String> = key.iter().map(|name| quote(name)).collect();
        if key.is_empty() {
            let rowid = ["_rowid_", "rowid", "oid"].into_iter().find(|it| position(it).is_none());
            key.push(rowid.ok_or_else(unsupported)?.to_owned());
            columns.extend_from_slice(&key);
        }
        Ok(Self { key, positions, columns })
    }

    /// A condition with a parameter for each value of the key.
    pub fn by_key(&self) -> String {
        Vec::from_iter(self.key.iter().map(|column| format!("{column} = ?"))).join(" AND ")
    }
}

/// The changes of one connection.
#[derive(Debug)]
pub struct Tracker {
    pub(super) catalog: Arc<Catalog>,
    pub(super) tables: BTreeMap<Arc<str>, Table>,
    changed: Mutex<Result<ChangedRows, Interruption>>,
}

impl Tracker {
    /// Ends the recording and frees its memory.
    pub fn stop(&self, reason: Interruption) {
        let mut changed = self.changed.lock();
        *changed = Err(changed.as_ref().err().copied().unwrap_or(reason));
    }

    pub fn interruption(&self) -> Option<Interruption> {
        self.changed.lock().as_ref().err().copied()
    }

    /// Adds the changes since [`Executor::take_changes`], and retains them for its next call. A
    /// snapshot that was opened in between includes an unknown part of them.
    pub fn add_recent(&self, rows: &mut ChangedRows) -> Result<(), Interruption> {
        let changed = self.changed.lock();
        for (table, keys) in &changed.as_ref().map_err(|it| *it)?.tables {
            rows.tables.entry(Arc::clone(table)).or_default().extend(keys.iter().cloned());
        }
        Ok(())
    }
}

impl RowObserver for Tracker {
    fn interrupt(&self, reason: Interruption) {
        self.stop(reason);
    }

    fn record(&self, table: &str, rowid: i64, column: &dyn Fn(c_int) -> Option<KeyValue>) {
        let mut changed = self.changed.lock();
        let Ok(rows) = &mut *changed else { return };
        let found = self.tables.get_key_value(table).and_then(|(name, table)| {
            let key = table.positions.iter().map(|it| column(*it)).collect::<Option<Vec<_>>>()?;
            Some((name, if key.is_empty() { vec![KeyValue::Integer(rowid)] } else { key }))
        });
        let Some((name, key)) = found else {
            *changed = Err(Interruption::Schema);
            return;
        };
        let size = |it: &KeyValue| VALUE_OVERHEAD + it.get().as_bytes().map_or(0, <[u8]>::len);
        let bytes: usize = key.iter().map(size).sum();
        if rows.tables.entry(Arc::clone(name)).or_default().insert(key) {
            rows.bytes += bytes;
        }
        if rows.bytes > MAX_KEY_BYTES {
            *changed = Err(Interruption::TooManyChanges);
        }
    }
}

impl Executor {
    /// Records the rows that this connection changes from now on. It stops an earlier tracker.
    pub fn track_changes(&mut self) -> Result<Arc<Tracker>, MirrorError> {
        self.stop_tracking(Interruption::Canceled);
        let (catalog, connection) = (self.catalog()?, self.connection());
        let list = "SELECT name FROM main.sqlite_schema \
                    WHERE type = 'table' AND rootpage > 0 AND name NOT GLOB 'sqlite_*'";
        let mut tables = BTreeMap::new();
        for name in connection.prepare(list)?.query_map([], |row| row.get::<_, String>(0))? {
            let name = name?;
            tables.insert(Arc::from(&*name), Table::read(connection, &catalog, &name)?);
        }
        let changed = Mutex::new(Ok(ChangedRows::default()));
        let tracker = Arc::new(Tracker { catalog, tables, changed });
        self.locks.observe(Arc::clone(&tracker) as _);
        Ok(tracker)
    }

    /// Removes and returns the recorded changes. No other transaction may be open.
    pub fn take_changes(&mut self, tracker: &Tracker) -> Result<ChangedRows, MirrorError> {
        if !self.locks.is_observed_by(tracker) {
            tracker.stop(Interruption::Primary);
        } else if self.catalog()?.version != tracker.catalog.version {
            tracker.stop(Interruption::Schema);
        }
        Ok(tracker.changed.lock().as_mut().map(std::mem::take).map_err(|it| *it)?)
    }
}
