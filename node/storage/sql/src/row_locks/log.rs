//! Collects the locks for the rows that a connection writes or selects `FOR UPDATE`.

use std::collections::{HashMap, HashSet};
use std::ffi::c_int;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, ToSql, params_from_iter};

use super::observer::{Interruption, KeyValue, RowObserver};
use super::table_keys::{Key, TableKeys};
use super::{Footprint, Lock, NOWAIT, hash, key_of};
use crate::analyze::{Plan, Tag, is_volatile};
use crate::{Catalog, Complete, SqlError, SqlState, Statement};

/// A transaction that needs more locks than this locks whole tables instead.
const MAX_LOCKS: usize = 16_384;

/// One version of a row: its rowid, and its values by position.
pub(super) type Row<'r, 'v> = (i64, &'r dyn Fn(c_int) -> Option<ValueRef<'v>>);

/// Shared by an executor, its pre-update hook and its SQL function.
#[derive(Clone, Default)]
pub(crate) struct LockLog(pub(super) Arc<Mutex<Log>>);

#[derive(Default)]
pub(super) struct Log {
    pub observer: Option<Arc<dyn RowObserver>>,
    pub is_paused: bool,
    catalog: Arc<Catalog>,
    tables: HashMap<String, Arc<TableKeys>>,
    /// The number of locks in this transaction.
    count: usize,
    /// The rowids that this transaction has assigned. Others cannot see those rows, and a replay
    /// may assign different ones.
    inserted: HashSet<u64>,
    /// The keys of the rows with foreign keys that this transaction has written.
    children: HashSet<u64>,
    statement: StatementLog,
}

#[derive(Default)]
struct StatementLog {
    footprint: Footprint,
    hashes_values: bool,
    /// Turns its locks into probes.
    has_failed: bool,
    table_locks: Vec<Lock>,
    /// Keys to compute after the statement, because the hook cannot run queries: the table, the
    /// index in [`TableKeys::computed`], the parameters and the modes.
    computed: Vec<(Arc<TableKeys>, usize, Vec<KeyValue>, u16)>,
}

impl Log {
    fn keys(&mut self, table: &str) -> Arc<TableKeys> {
        if let Some(keys) = self.tables.get(table) {
            return Arc::clone(keys);
        }
        let keys = Arc::new(TableKeys::of(table, &self.catalog));
        self.tables.insert(table.to_owned(), Arc::clone(&keys));
        keys
    }

    fn lock_table(&mut self, table: u64, modes: u16) {
        let lock = Lock { key: table, modes };
        if !self.statement.table_locks.contains(&lock) {
            self.statement.table_locks.push(lock);
        }
    }

    fn lock(&mut self, table: u64, key: Option<u64>, modes: u16) {
        let Some(key) = key else { return };
        if modes == Lock::TABLE || self.count >= MAX_LOCKS {
            return self.lock_table(table, Lock::TABLE);
        }
        self.lock_table(table, Lock::INTENT);
        self.statement.footprint.locks.push(Lock { key, modes });
        self.count += 1;
    }

    /// An explicit lock, whose modes may include `NOWAIT`.
    fn request(&mut self, table: u64, key: Option<u64>, modes: u16) {
        if modes & NOWAIT != 0 {
            self.statement.footprint.timeout = Some(Duration::ZERO);
        }
        self.lock(table, key, modes & !NOWAIT);
    }

    /// Records an insert, update or delete.
    pub fn write<'r, 'v>(
        &mut self,
        table: &str,
        old: Option<Row<'r, 'v>>,
        new: Option<Row<'r, 'v>>,
    ) {
        let keys = self.keys(table);
        let id = keys.id;
        if self.count >= MAX_LOCKS {
            return self.lock_table(id, Lock::TABLE);
        }
        let both = |table, key: &Key| (row_key(table, key, old), row_key(table, key, new));
        let mut changes: Vec<_> = keys.unique.iter().map(|key| both(id, key)).collect();
        if !keys.has_primary_key {
            let rowid = |row: Option<Row<'_, '_>>| row.map(|(rowid, _)| hash((id, rowid)));
            match rowid(old).filter(|old| !self.inserted.contains(old)) {
                Some(old) => changes.push((Some(old), rowid(new))),
                None => {
                    self.inserted.extend(rowid(new));
                    self.count += 1;
                }
            }
        }
        let keeps_keys = changes.iter().all(|(old, new)| old == new);
        let modes = Lock::WRITTEN | if keeps_keys { Lock::NO_KEY_UPDATE } else { Lock::UPDATE };
        for &(old, new) in &changes {
            self.lock(id, old, if old == new { modes } else { modes | Lock::REMOVED });
            self.lock(id, new.filter(|_| old != new), Lock::INSERTED | Lock::WRITTEN);
        }
        // PostgreSQL checks even an unchanged foreign key of a row that this transaction wrote.
        let mut is_rewritten = false;
        for (old, new) in changes.iter().filter(|_| !keys.parents.is_empty()) {
            is_rewritten |= old.is_some_and(|old| self.children.contains(&old));
            self.children.extend(*new);
        }
        for (parent, key, is_deferred) in &keys.parents {
            match both(*parent, key) {
                (old, new) if old == new && is_rewritten && !is_deferred => {
                    self.lock(*parent, new, Lock::KEY_SHARE);
                }
                (old, new) if old == new => {}
                (_, new) if *is_deferred => self.lock(*parent, new, Lock::DEFERRED),
                (old, new) => {
                    self.lock(*parent, old, Lock::DETACHED);
                    self.lock(*parent, new, Lock::KEY_SHARE);
                }
            }
        }
        self.lock_computed(&keys, old, new, Lock::INSERTED | Lock::WRITTEN);
        let hashed = keys.columns.iter().filter(|_| self.statement.hashes_values);
        let values: Vec<_> = hashed.map(|(_, at)| value(new, *at)).collect();
        let digest = &mut self.statement.footprint.digest;
        *digest = digest.wrapping_add(hash((id, changes, values)));
    }

    /// `modes` are for the keys of `new`.
    fn lock_computed<'r, 'v>(
        &mut self,
        keys: &Arc<TableKeys>,
        old: Option<Row<'r, 'v>>,
        new: Option<Row<'r, 'v>>,
        modes: u16,
    ) {
        for (index, (_, positions)) in keys.computed.iter().enumerate() {
            let values = |row| positions.iter().map(|at| value(row, *at)).collect::<Option<_>>();
            let (old, new): (Option<Vec<_>>, _) = (values(old), values(new));
            if old != new {
                for (values, modes) in [(old, Lock::WRITTEN), (new, modes)] {
                    let key = values.map(|it| (Arc::clone(keys), index, it, modes));
                    self.statement.computed.extend(key);
                }
            }
        }
    }
}

fn value(row: Option<Row<'_, '_>>, position: c_int) -> Option<KeyValue> {
    row?.1(position).map(KeyValue::new)
}

fn row_key(table: u64, key: &Key, row: Option<Row<'_, '_>>) -> Option<u64> {
    let (_, value) = row?;
    key_of(table, key.iter().map(|(number, at)| (*number, value(*at).unwrap_or(ValueRef::Null))))
}

impl LockLog {
    /// Registers the hook, and `rung_lock(table, modes, column number, value, ...)`.
    pub fn register(connection: &Connection) -> rusqlite::Result<Self> {
        let (own, flags) = (Self::default(), FunctionFlags::SQLITE_UTF8);
        let log = Arc::clone(&own.0);
        connection.create_scalar_function("rung_lock", -1, flags, move |call| {
            let (table, modes) = (hash(call.get::<String>(0)?), call.get::<u16>(1)?);
            let column = |at| (call.get(at).unwrap_or_default(), call.get_raw(at + 1));
            let key = key_of(table, (2..call.len()).step_by(2).map(column));
            log.lock().request(table, key, modes);
            Ok(true)
        })?;
        own.set_paused(connection, false);
        Ok(own)
    }

    pub fn set_catalog(&self, catalog: &Arc<Catalog>) {
        let mut log = self.0.lock();
        (log.catalog, log.tables) = (Arc::clone(catalog), HashMap::new());
    }

    pub fn observe(&self, observer: Arc<dyn RowObserver>) {
        self.0.lock().observer = Some(observer);
    }

    pub fn is_observed_by(&self, observer: &dyn RowObserver) -> bool {
        self.0.lock().observer.as_deref().is_some_and(|own| std::ptr::addr_eq(own, observer))
    }

    pub fn stop_observing(&self, reason: Interruption) {
        let observer = self.0.lock().observer.take();
        observer.inspect(|it| it.interrupt(reason));
    }

    pub fn lock_table(&self, table: &str, nowait: bool) {
        self.0.lock().request(hash(table), Some(0), Lock::TABLE | if nowait { NOWAIT } else { 0 });
    }

    /// Records the keys of the rows that a write skipped or failed on. The hook misses those, but
    /// another transaction may be deleting the row that was in the way.
    pub fn probe(
        &self,
        connection: &Connection,
        (statement, plan, values): (&Statement, &Plan, &[Value]),
        result: &Result<Complete, SqlError>,
    ) {
        let Some(table) = &plan.target else { return };
        let violations = [SqlState::UNIQUE_VIOLATION, SqlState::FOREIGN_KEY_VIOLATION];
        let has_failed = result.as_ref().is_err_and(|error| violations.contains(&error.state));
        let inserted = result.as_ref().ok().filter(|_| plan.tag == Tag::Insert).map(|it| it.rows);
        if !has_failed && inserted.is_none_or(|inserted| inserted >= plan.keys.rows.len() as u64) {
            return;
        }
        let mut log = self.0.lock();
        log.statement.has_failed = has_failed;
        // On a shard, the statement may have written internal tables instead.
        log.statement.footprint.is_skipped = inserted == Some(0) && log.catalog.shard.is_none();
        // An upsert locks a row even if its condition rejects the row.
        let is_rejected = statement.is_upsert() && !has_failed;
        let mut probe = Lock::PROBE | if plan.tag == Tag::Insert { Lock::DECISIVE } else { 0 };
        // Like PostgreSQL, a single row needs no key after the first duplicate.
        let needs_all_keys = plan.keys.rows.len() > 1 || plan.keys.has_arbiter;
        let keys = log.keys(&table.name);
        drop(log);
        let pure = |sql: &Option<String>| sql.clone().filter(|sql| !is_volatile(sql));
        let rows = plan.keys.rows.iter().map(|row| {
            Vec::from_iter(row.iter().map(|sql| pure(sql).unwrap_or("NULL".to_owned()))).join(", ")
        });
        let query = format!("VALUES ({})", Vec::from_iter(rows).join("), ("));
        for row in evaluate(connection, &query, values) {
            let value = |position| {
                let (name, _) = keys.columns.iter().find(|(_, at)| *at == position)?;
                let index = plan.keys.columns.iter().position(|it| it == name);
                Some(index.and_then(|it| row.get(it)).map_or(ValueRef::Null, KeyValue::get))
            };
            let mut log = self.0.lock();
            let row = Some::<Row<'_, '_>>((0, &value));
            for (key, number) in keys.unique.iter().zip(1..) {
                let Some(lock) = row_key(keys.id, key, row) else { continue };
                let modes = if is_rejected { Lock::NO_KEY_UPDATE } else { probe };
                log.lock(keys.id, Some(lock), modes);
                let is_last = number == keys.unique.len() + keys.computed.len();
                if probe != Lock::PROBE && !needs_all_keys && !is_last {
                    let values = Vec::from_iter(key.iter().filter_map(|it| self::value(row, it.1)));
                    if !evaluate(connection, &keys.lookup(&table.name, key), &values).is_empty() {
                        probe = Lock::PROBE;
                    }
                }
            }
            log.lock_computed(&keys, None, row, probe);
        }
    }
}

/// The rows of a query. There are none after an error, which the statement itself reports.
fn evaluate(connection: &Connection, sql: &str, values: &[impl ToSql]) -> Vec<Vec<KeyValue>> {
    let rows = connection.prepare_cached(sql).and_then(|mut query| {
        let (parameters, columns) = (query.parameter_count(), query.column_count());
        let read = |row: &rusqlite::Row<'_>| {
            (0..columns).map(|at| row.get_ref(at).map(KeyValue::new)).collect()
        };
        query.query_map(params_from_iter(values.iter().take(parameters)), read)?.collect()
    });
    rows.unwrap_or_default()
}

impl LockLog {
    pub fn reset(&self, connection: &Connection) {
        // A schema change has panicked.
        if self.0.lock().is_paused {
            self.set_paused(connection, false);
        }
        let mut log = self.0.lock();
        (log.count, log.inserted, log.children, log.statement) = Default::default();
    }

    pub fn begin_statement(&self, hashes_values: bool) {
        self.0.lock().statement = StatementLog { hashes_values, ..StatementLog::default() };
    }

    pub fn end_statement(&self, connection: &Connection) -> Footprint {
        let mut log = self.0.lock();
        for (keys, index, values, modes) in std::mem::take(&mut log.statement.computed) {
            // An index expression neither writes nor locks, so the query does not need the log.
            for row in evaluate(connection, &keys.computed[index].0, &values) {
                log.lock(keys.id, key_of(keys.id, row.iter().map(|value| (0, value.get()))), modes);
            }
        }
        log.statement.footprint.is_escalated = log.count >= MAX_LOCKS;
        let StatementLog { footprint, table_locks, has_failed, .. } = &mut log.statement;
        footprint.locks.iter_mut().filter(|_| *has_failed).for_each(|it| it.modes |= Lock::PROBE);
        footprint.locks.append(table_locks);
        std::mem::take(&mut log.statement).footprint
    }

    pub fn set_timeout(&self, timeout: Duration) {
        self.0.lock().statement.footprint.timeout = Some(timeout);
    }
}
