//! A database in memory, where rows of several shards come together for one statement.

use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::types::Value;

use super::Gather;
use crate::analyze::quoted;
use crate::catalog_store::store_error;
use crate::executor::Executor;
use crate::values::decode_text;
use crate::{Catalog, Column, Context, SqlError, SqlState, schema};

/// See the [module](self).
pub struct Scratch(Executor);

impl Scratch {
    /// Creates the tables and views of a [`Gathering`](super::Gathering).
    ///
    /// # Errors
    /// When SQLite has something against them.
    pub fn new(catalog: &Catalog, context: &Context) -> Result<Self, SqlError> {
        let connection = Connection::open_in_memory().map_err(store_error)?;
        let mut executor = Executor::new(connection)?;
        executor.install()?;
        let off = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        executor.connection().set_db_config(off, false).map_err(store_error)?;
        let before = executor.catalog()?;
        schema::take_over(executor.connection(), &before, catalog.clone(), context)?;
        executor.schema_changed();
        Ok(Self(executor))
    }

    /// Makes system catalogs and functions describe the real database instead of this one.
    ///
    /// # Errors
    /// When this one's own catalog cannot be read.
    pub fn describe(&mut self, catalog: Arc<Catalog>) -> Result<(), SqlError> {
        self.0.set_system_catalog(catalog)
    }

    /// Adds rows as they came from a shard: `DataRow` messages with texts.
    ///
    /// # Errors
    /// When they are not what was asked for.
    pub fn load(
        &mut self,
        gather: &Gather,
        messages: &[u8],
        context: &Context,
    ) -> Result<(), SqlError> {
        let catalog = self.0.catalog()?;
        let relation = catalog.relation(&gather.table).ok_or_else(damaged)?;
        let columns = gather.columns.iter().map(|name| relation.column(name));
        let columns: Vec<&Column> = columns.collect::<Option<_>>().ok_or_else(damaged)?;
        let list: Vec<String> = gather.columns.iter().map(|name| quoted(name)).collect();
        let places: Vec<String> = (1..=list.len()).map(|number| format!("?{number}")).collect();
        let table = quoted(&gather.table);
        let text =
            format!("INSERT INTO {table} ({}) VALUES ({})", list.join(", "), places.join(", "));
        let connection = self.0.connection();
        connection.execute_batch("BEGIN").map_err(store_error)?;
        let mut insert = connection.prepare_cached(&text).map_err(store_error)?;
        let mut rest = messages;
        while !rest.is_empty() {
            let (fields, after) = message(rest).ok_or_else(damaged)?;
            let mut values = Vec::with_capacity(columns.len());
            for (field, column) in fields.into_iter().zip(&columns) {
                values.push(match field {
                    None => Value::Null,
                    Some(text) => decode_text(text, &column.data_type, context)?,
                });
            }
            insert.execute(rusqlite::params_from_iter(values)).map_err(store_error)?;
            rest = after;
        }
        drop(insert);
        connection.execute_batch("COMMIT").map_err(store_error)
    }

    pub fn executor(&mut self) -> &mut Executor {
        &mut self.0
    }
}

/// The fields of the first message, and what follows it.
type Message<'m> = (Vec<Option<&'m [u8]>>, &'m [u8]);

fn message(bytes: &[u8]) -> Option<Message<'_>> {
    let length = u32::from_be_bytes(bytes.get(1..5)?.try_into().ok()?) as usize;
    let mut body = bytes.get(7..1 + length)?;
    let mut fields = Vec::new();
    while !body.is_empty() {
        let length = i32::from_be_bytes(body.get(..4)?.try_into().ok()?);
        body = &body[4..];
        let Ok(length) = usize::try_from(length) else {
            fields.push(None);
            continue;
        };
        fields.push(Some(body.get(..length)?));
        body = &body[length..];
    }
    Some((fields, &bytes[1 + length..]))
}

fn damaged() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "rows from a shard cannot be read")
}
