//! A standalone copy of a live database that follows its changes by key, and the scripts that keep
//! PostgreSQL equal to that copy.

#[cfg(test)]
mod tests;
mod tracker;

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row, params_from_iter};

pub use crate::row_locks::observer::Interruption;
pub use tracker::{ChangedRows, Tracker};
use tracker::{Keys, Table};

use crate::executor::write_copy_text;
use crate::parse::names::quote;
use crate::row_locks::observer::KeyValue;
use crate::script::{HEAD, ScriptError};
use crate::system::{encode_with_names, type_text};
use crate::{
    Catalog, Column, Context, Executor, PgType, Relation, RelationKind, SqlError, TypeUse,
};

/// Until the last script, this column holds the rowid of a table without a primary key.
const ROW_ID: &str = "_rung_row";
const KEYS_PER_STATEMENT: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error(transparent)]
    Interrupted(#[from] Interruption),
    #[error("the changes of the table {0} cannot be tracked, because of its column names")]
    Unsupported(String),
    #[error(transparent)]
    Script(ScriptError),
}

impl<E: Into<ScriptError>> From<E> for MirrorError {
    fn from(error: E) -> Self {
        Self::Script(error.into())
    }
}

pub struct Mirror {
    executor: Executor,
    tracker: Arc<Tracker>,
}

impl Mirror {
    /// Opens a snapshot that was taken while `tracker` was recording.
    pub fn open(path: &Path, tracker: Arc<Tracker>) -> Result<Self, MirrorError> {
        let mut executor = Executor::new(Connection::open(path)?)?;
        if executor.catalog()?.version != tracker.catalog.version {
            return Err(Interruption::Schema.into());
        }
        executor.connection().execute_batch(
            "PRAGMA foreign_keys = off; PRAGMA ignore_check_constraints = on;
             PRAGMA journal_mode = memory",
        )?;
        Ok(Self { executor, tracker })
    }

    /// Gives these rows the state that they have in the snapshot of `source`. It is synced.
    pub fn update(&mut self, source: &Executor, rows: &ChangedRows) -> Result<(), MirrorError> {
        let transaction = self.executor.connection().unchecked_transaction()?;
        for (name, keys) in &rows.tables {
            let table = &self.tracker.tables[name];
            let delete = format!("DELETE FROM {} WHERE {}", quote(name), table.by_key());
            let mut delete = transaction.prepare(&delete)?;
            keys.iter().try_for_each(|key| delete.execute(params_from_iter(key)).map(drop))?;
            let (count, columns) = (table.columns.len(), table.columns.join(", "));
            let values = vec!["?"; count].join(", ");
            let insert = format!("INSERT INTO {} ({columns}) VALUES ({values})", quote(name));
            let mut insert = transaction.prepare(&insert)?;
            select(source, (name, table), &table.columns, Some(keys), |row| {
                for index in 0..count {
                    insert.raw_bind_parameter(index + 1, row.get_ref(index)?)?;
                }
                Ok(insert.raw_execute().map(drop)?)
            })?;
        }
        transaction.execute_batch("DELETE FROM _rung_meta WHERE key = 'has_moved'")?;
        Ok(transaction.commit()?)
    }

    /// Writes the first script, which must run in one transaction. It also rehearses the last one.
    pub fn write_all(&mut self, out: &mut dyn Write) -> Result<(), ScriptError> {
        let tracker = &self.tracker;
        self.executor.write_tables(out, |executor, relation, out| {
            let (name, table) = (quote(&relation.name), Transfer::new(tracker, relation));
            if relation.primary_key().is_none() {
                writeln!(out, "ALTER TABLE {name} ADD {ROW_ID} bigint;")?;
            }
            // Without `FREEZE`, PostgreSQL would write and replicate every page a second time.
            table.write_copy(executor, None, " (FREEZE)", out)?;
            if relation.primary_key().is_none() {
                writeln!(out, "CREATE INDEX ON {name} ({ROW_ID});")?;
            }
            Ok(())
        })?;
        writeln!(out, "SAVEPOINT rehearsal;")?;
        self.write_end(out)?;
        Ok(writeln!(out, "ROLLBACK TO rehearsal; ANALYZE;")?)
    }

    /// Writes a script that replaces these rows. Its session must be allowed to disable triggers.
    pub fn write_changes(
        &self,
        rows: &ChangedRows,
        out: &mut dyn Write,
    ) -> Result<(), ScriptError> {
        writeln!(out, "{HEAD}SET session_replication_role = replica; SET enable_seqscan = off;")?;
        for (name, keys) in &rows.tables {
            let Some(relation) = self.tracker.catalog.relation(name) else { continue };
            let table = Transfer::new(&self.tracker, relation);
            table.write_delete(keys, out)?;
            table.write_copy(&self.executor, Some(keys), "", out)?;
        }
        Ok(writeln!(out, "RESET session_replication_role;")?)
    }

    /// Writes the last script: the values of sequences, views and comments.
    pub fn write_end(&mut self, out: &mut dyn Write) -> Result<(), ScriptError> {
        for relation in self.tracker.user_tables().filter(|it| it.primary_key().is_none()) {
            writeln!(out, "ALTER TABLE {} DROP {ROW_ID};", quote(&relation.name))?;
        }
        self.executor.write_values_and_views(out)
    }

    /// Writes the lines that PostgreSQL must return for [`Tracker::copy_out`], in any order.
    pub fn write_rows(&self, relation: &Relation, out: &mut dyn Write) -> Result<(), ScriptError> {
        Transfer::new(&self.tracker, relation).write_rows(&self.executor, None, out)
    }
}

impl Tracker {
    pub fn user_tables(&self) -> impl Iterator<Item = &Arc<Relation>> {
        self.catalog.relations.values().filter(|it| it.kind == RelationKind::Table)
    }

    /// The statement that reads a table back from PostgreSQL.
    pub fn copy_out(&self, relation: &Relation) -> String {
        format!("{} TO stdout", Transfer::new(self, relation).copy())
    }
}

/// Passes all rows of a table to `each`, or those with these keys.
fn select(
    executor: &Executor,
    (name, table): (&str, &Table),
    columns: &[String],
    keys: Option<&Keys>,
    mut each: impl FnMut(&Row<'_>) -> Result<(), ScriptError>,
) -> Result<(), ScriptError> {
    let all = [columns, &table.key].concat();
    let condition = keys.map_or_else(String::new, |_| format!("WHERE {}", table.by_key()));
    let query = format!("SELECT {} FROM main.{} {condition}", all.join(", "), quote(name));
    let mut query = executor.connection().prepare(&query)?;
    let Some(keys) = keys else { return query.query_and_then([], each)?.collect() };
    // Keys such as 1.0 and 1.00 find the same row.
    let mut found = Keys::new();
    for key in keys {
        let mut rows = query.query(params_from_iter(key))?;
        let Some(row) = rows.next()? else { continue };
        let stored = (columns.len()..all.len()).map(|index| row.get_ref(index).map(KeyValue::new));
        if found.insert(stored.collect::<Result<_, _>>()?) {
            each(row)?;
        }
    }
    Ok(())
}

/// A table as PostgreSQL receives it.
struct Transfer<'a> {
    name: &'a str,
    table: &'a Table,
    key: Vec<Column>,
    columns: Vec<Column>,
    /// The names of `columns` in SQLite.
    sources: Vec<String>,
    context: Context,
    catalog: &'a Catalog,
}

impl<'a> Transfer<'a> {
    fn new(tracker: &'a Tracker, relation: &'a Relation) -> Self {
        let (name, table) = (&*relation.name, &tracker.tables[&*relation.name]);
        let mut columns =
            Vec::from_iter(relation.columns.iter().filter(|it| !it.generated).cloned());
        let mut sources = Vec::from_iter(columns.iter().map(|it| quote(&it.name)));
        let key = relation.primary_key().into_iter().flat_map(|key| &key.columns);
        let mut key = Vec::from_iter(key.filter_map(|name| relation.column(name).cloned()));
        if key.is_empty() {
            let data_type = TypeUse { base: PgType::Int8, modifier: -1 };
            key.push(Column::plain(ROW_ID.to_owned(), 0, data_type));
            columns.extend_from_slice(&key);
            sources.extend_from_slice(&table.key);
        }
        let context = Context { is_internal: true, ..Context::new("", "") };
        Self { name, table, key, columns, sources, context, catalog: &tracker.catalog }
    }

    /// Types such as `regclass` are sent by name, because PostgreSQL assigns other OIDs.
    fn encode(&self, out: &mut Vec<u8>, value: ValueRef<'_>, of: &TypeUse) -> Result<(), SqlError> {
        encode_with_names(out, value, of, self.catalog, &self.context)
    }

    fn copy(&self) -> String {
        format!("COPY {} ({})", quote(self.name), names(&self.columns))
    }

    fn write_copy(
        &self,
        executor: &Executor,
        keys: Option<&Keys>,
        options: &str,
        out: &mut dyn Write,
    ) -> Result<(), ScriptError> {
        writeln!(out, "{} FROM stdin{options};", self.copy())?;
        self.write_rows(executor, keys, out)?;
        Ok(writeln!(out, "\\.")?)
    }

    fn write_rows(
        &self,
        executor: &Executor,
        keys: Option<&Keys>,
        out: &mut dyn Write,
    ) -> Result<(), ScriptError> {
        let (mut line, mut text) = (Vec::new(), Vec::new());
        select(executor, (self.name, self.table), &self.sources, keys, |row| {
            line.clear();
            for (index, column) in self.columns.iter().enumerate() {
                match row.get_ref(index)? {
                    ValueRef::Null => line.extend_from_slice(b"\\N"),
                    value => {
                        text.clear();
                        self.encode(&mut text, value, &column.data_type)?;
                        write_copy_text(&mut line, &text, b'\t');
                    }
                }
                line.push(if index + 1 < self.columns.len() { b'\t' } else { b'\n' });
            }
            Ok(out.write_all(&line)?)
        })
    }

    fn write_delete(&self, keys: &Keys, out: &mut dyn Write) -> Result<(), ScriptError> {
        let literal = |(value, Column { data_type, .. }): (&KeyValue, &Column)| {
            let mut text = Vec::new();
            self.encode(&mut text, value.get(), data_type)?;
            let text = String::from_utf8_lossy(&text).replace('\'', "''");
            Ok(format!("'{text}'::{}", type_text(&data_type.base, data_type.modifier)))
        };
        for keys in Vec::from_iter(keys).chunks(KEYS_PER_STATEMENT) {
            write!(
                out,
                "DELETE FROM {} WHERE ({}) IN (VALUES",
                quote(self.name),
                names(&self.key)
            )?;
            for (index, key) in keys.iter().enumerate() {
                let row: Result<Vec<_>, SqlError> =
                    key.iter().zip(&self.key).map(literal).collect();
                write!(out, "{} ({})", if index == 0 { "" } else { "," }, row?.join(", "))?;
            }
            writeln!(out, ");")?;
        }
        Ok(())
    }
}

fn names(columns: &[Column]) -> String {
    Vec::from_iter(columns.iter().map(|it| quote(&it.name))).join(", ")
}
