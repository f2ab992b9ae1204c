//! Finds the slot of each row in the data of a `COPY ... FROM STDIN` into a sharded table.

use rusqlite::types::ValueRef;

use super::copy_records::{Records, SIGNATURE};
use super::copy_text::{Field, write_text};
use crate::analyze::quoted;
use crate::catalog::shard_key::{ShardKey, slot_of_values};
use crate::catalog::shard_keys::key_of;
use crate::statement::{CopyCommand, CopyFormat, CopySource, Kind};
use crate::system::type_text;
use crate::values::{decode_binary, decode_text, encode_binary};
use crate::{Catalog, Column, Context, Relation, SqlError, SqlState, Statement};

/// The columns of a shard key, each with its position in the records.
pub(crate) struct KeyFields {
    table: String,
    columns: Vec<(usize, Column)>,
}

impl KeyFields {
    /// `None` unless the records, whose columns are `names`, have the whole key.
    pub fn of(key: &ShardKey, relation: &Relation, names: &[String]) -> Option<Self> {
        let located = |column: &Column| {
            Some((names.iter().position(|name| *name == column.name)?, column.clone()))
        };
        let columns = key.columns_of(relation)?.into_iter().map(located).collect::<Option<_>>()?;
        Some(Self { table: relation.name.clone(), columns })
    }

    /// The slot of the key as it will be stored.
    pub fn slot(
        &self,
        fields: &[Field],
        format: CopyFormat,
        context: &Context,
    ) -> Result<u16, SqlError> {
        let mut values = Vec::with_capacity(self.columns.len());
        for (position, column) in &self.columns {
            let field = fields.get(*position).and_then(Option::as_deref);
            let field = field.ok_or_else(|| null_key(&self.table, column))?;
            values.push(match format {
                CopyFormat::Binary => decode_binary(field, &column.data_type)?,
                _ => decode_text(field, &column.data_type, context)?,
            });
        }
        slot_of_values(values.iter().map(ValueRef::from))
            .ok_or_else(|| SqlError::new(SqlState::INTERNAL, "a shard key has an unsupported type"))
    }
}

fn null_key(table: &str, column: &Column) -> SqlError {
    let name = &column.name;
    let mut error = SqlError::new(
        SqlState::NOT_NULL_VIOLATION,
        format!(
            "null value in column \"{name}\" of relation \"{table}\" violates not-null constraint"
        ),
    );
    (error.table, error.column) = (Some(table.to_owned()), Some(name.clone()));
    error
}

/// A row as the client sent it.
pub struct CopyRow {
    /// Its line in the client's data.
    pub line: u64,
    fields: Vec<Field>,
}

/// Turns the client's data into records for [`CopySplit::statement`], which each shard executes.
pub struct CopySplit {
    records: Records,
    key: KeyFields,
    /// Key columns that the client omits. They follow its own in the shards' records.
    omitted: Vec<Column>,
    statement: Statement,
    unique_keys: Vec<u32>,
}

impl CopySplit {
    /// `None` unless the table has a shard key.
    ///
    /// # Errors
    /// 42703 for an unknown column, 0A000 if a column of the key is generated.
    pub fn new(command: &CopyCommand, catalog: &Catalog) -> Result<Option<Self>, SqlError> {
        let CopySource::Table { schema, table, columns } = &command.source else { return Ok(None) };
        let Some(relation) = catalog.relation(table) else { return Ok(None) };
        let Some(key) = key_of(relation) else { return Ok(None) };
        let records = Records::new(command, relation, columns)?;
        let omitted = key.columns_of(relation).unwrap_or_default().into_iter();
        let omitted = omitted.filter(|column| !records.names.contains(&column.name));
        let omitted: Vec<Column> = omitted.cloned().collect();
        let mut names = records.names.clone();
        names.extend(omitted.iter().map(|column| column.name.clone()));
        let is_computed = omitted.iter().any(|column| column.generated);
        let spans_shards =
            |columns: &[String]| !key.columns().iter().all(|it| columns.contains(it));
        let constraints = relation.keys().filter(|it| spans_shards(&it.columns)).map(|it| it.oid);
        let indexes = relation.indexes.iter().filter(|index| index.unique).map(|index| index.oid);
        let unique_keys = constraints.chain(indexes).collect();
        let key = KeyFields::of(&key, relation, &names).filter(|_| !is_computed);
        let key = key.ok_or_else(|| {
            SqlError::not_supported(
                "COPY into a table whose shard key is a generated column",
                "Load the rows before the first split.",
            )
        })?;
        let schema = schema.as_ref().map_or_else(String::new, |it| format!("{}.", quoted(it)));
        let list: Vec<String> = names.iter().map(|name| quoted(name)).collect();
        let format = if command.format == CopyFormat::Binary { "binary" } else { "text" };
        let (table, list) = (quoted(table), list.join(", "));
        let text = format!("COPY {schema}{table} ({list}) FROM STDIN (FORMAT {format})");
        let statement = crate::parse(&text)?.remove(0);
        Ok(Some(Self { records, key, omitted, statement, unique_keys }))
    }

    /// The oids of the unique constraints and indexes whose values other shards may have.
    pub fn unique_keys(&self) -> &[u32] {
        &self.unique_keys
    }

    pub fn table(&self) -> &str {
        &self.records.table
    }

    /// How many columns the client sends.
    pub fn columns(&self) -> usize {
        self.records.names.len()
    }

    /// The COPY that each shard executes.
    pub fn statement(&self) -> &Statement {
        &self.statement
    }

    /// What precedes and what follows the records that a shard is sent.
    pub fn header_and_trailer(&self) -> (Vec<u8>, Vec<u8>) {
        match self.records.format() {
            CopyFormat::Binary => ([SIGNATURE, &[0; 8]].concat(), (-1i16).to_be_bytes().to_vec()),
            _ => (Vec::new(), Vec::new()),
        }
    }

    /// Takes a piece of the client's data, and returns the rows that it completes.
    ///
    /// # Errors
    /// 22P04 for data that is not in the format.
    pub fn rows(&mut self, data: &[u8], at_end: bool) -> Result<Vec<CopyRow>, SqlError> {
        self.records.push(data);
        let mut rows = Vec::new();
        while let Some(fields) = self.records.next_record(at_end)? {
            rows.push(CopyRow { line: self.records.line, fields });
        }
        Ok(rows)
    }

    /// The query that evaluates the defaults of omitted key columns for `count` rows.
    ///
    /// # Errors
    /// 23502 if one of them has no default.
    pub fn defaults_query(&self, count: usize) -> Result<Option<String>, SqlError> {
        if self.omitted.is_empty() || count == 0 {
            return Ok(None);
        }
        let mut list = Vec::new();
        for column in &self.omitted {
            let default = match (&column.default, &column.sequence) {
                (Some(default), _) => default.clone(),
                (None, Some(name)) => format!("nextval('{}')", quoted(name).replace('\'', "''")),
                (None, None) => return Err(null_key(self.table(), column)),
            };
            list.push(format!("({default})::{}", type_text(&column.data_type.base, -1)));
        }
        Ok(Some(format!("SELECT {} FROM generate_series(1, {count})", list.join(", "))))
    }

    /// Appends the record of a row to `out` and returns its slot. `defaults` is one row of
    /// [`CopySplit::defaults_query`] in text format.
    ///
    /// # Errors
    /// When the key is null or not a value of its type.
    pub fn encode(
        &self,
        row: CopyRow,
        defaults: &[impl AsRef<[u8]>],
        context: &Context,
        out: &mut Vec<u8>,
    ) -> Result<u16, SqlError> {
        let CopyRow { line, mut fields } = row;
        let format = self.records.format();
        for (column, text) in self.omitted.iter().zip(defaults) {
            let mut field = Vec::new();
            if format == CopyFormat::Binary {
                let value = decode_text(text.as_ref(), &column.data_type, context)?;
                encode_binary(&mut field, (&value).into(), &column.data_type)?;
            } else {
                field.extend_from_slice(text.as_ref());
            }
            fields.push(Some(field));
        }
        let slot = self.key.slot(&fields, format, context).map_err(|error| SqlError {
            detail: Some(format!("COPY {}, line {line}", self.table())),
            ..error
        })?;
        match self.statement.kind() {
            Kind::Copy(command) if format != CopyFormat::Binary => {
                text_record(&fields, command, out)
            }
            _ => binary_record(&fields, out),
        }
        Ok(slot)
    }

    /// Renumbers the line in a shard's error. `client_line` maps the number of a record that the
    /// shard was sent, from 1, to the line in the client's data.
    pub fn renumber(&self, error: &mut SqlError, client_line: impl FnOnce(u64) -> Option<u64>) {
        let place = format!("COPY {}, line ", self.table());
        let Some(detail) = &mut error.detail else { return };
        let Some(start) = detail.rfind(&place).map(|at| at + place.len()) else { return };
        let end = start + detail[start..].bytes().take_while(u8::is_ascii_digit).count();
        if let Some(line) = detail[start..end].parse().ok().and_then(client_line) {
            detail.replace_range(start..end, &line.to_string());
        }
    }
}

fn text_record(fields: &[Field], command: &CopyCommand, out: &mut Vec<u8>) {
    for (position, field) in fields.iter().enumerate() {
        if position > 0 {
            out.push(command.delimiter);
        }
        match field {
            Some(value) => write_text(out, value, command.delimiter),
            None => out.extend_from_slice(command.null.as_bytes()),
        }
    }
    out.push(b'\n');
}

/// Tables have at most 1,600 columns and records at most 256 MiB, so the casts are exact.
fn binary_record(fields: &[Field], out: &mut Vec<u8>) {
    out.extend_from_slice(&(fields.len() as i16).to_be_bytes());
    for field in fields {
        let length = field.as_ref().map_or(-1, |value| value.len() as i32);
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(field.as_deref().unwrap_or_default());
    }
}
