//! The records in the data of `COPY ... FROM STDIN`.

use rusqlite::types::Value;

use super::copy_text::{Field, Splitter, csv_fields, text_fields};
use crate::catalog::missing_column;
use crate::context::Context;
use crate::statement::{CopyCommand, CopyFormat, CopyHeader};
use crate::values::{decode_binary, decode_text};
use crate::{Relation, SqlError, SqlState, TypeUse};

/// Bytes of one record.
const MAXIMUM_RECORD: usize = 256 << 20;

/// How the binary format begins.
pub(super) const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";

/// Parses the data of a COPY, which arrives in arbitrary pieces.
pub(super) struct Records {
    command: CopyCommand,
    pub table: String,
    pub names: Vec<String>,
    pub types: Vec<TypeUse>,
    /// Data of a record that is not complete yet.
    pending: Vec<u8>,
    /// Bytes of `pending` that have been parsed.
    parsed: usize,
    splitter: Splitter,
    pub line: u64,
    header: Header,
    /// The end was marked in the data; what follows is ignored.
    is_done: bool,
}

/// What stands before the first row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Header {
    Line,
    Binary,
    Passed,
}

impl Records {
    /// # Errors
    /// 42703 if the table lacks one of the columns.
    pub fn new(
        command: &CopyCommand,
        relation: &Relation,
        columns: &[String],
    ) -> Result<Self, SqlError> {
        let mut names = columns.to_vec();
        if names.is_empty() {
            let stored = relation.columns.iter().filter(|column| !column.generated);
            names.extend(stored.map(|column| column.name.clone()));
        }
        let table = &relation.name;
        let mut types = Vec::with_capacity(names.len());
        for name in &names {
            let column = relation.column(name).ok_or_else(|| missing_column(name, table))?;
            types.push(column.data_type.clone());
        }
        let header = match (command.format, command.header) {
            (CopyFormat::Binary, _) => Header::Binary,
            (_, CopyHeader::None) => Header::Passed,
            _ => Header::Line,
        };
        Ok(Self {
            command: command.clone(),
            table: table.clone(),
            names,
            types,
            pending: Vec::new(),
            parsed: 0,
            splitter: Splitter::default(),
            line: 0,
            header,
            is_done: false,
        })
    }

    pub fn format(&self) -> CopyFormat {
        self.command.format
    }

    pub fn push(&mut self, data: &[u8]) {
        if !self.is_done {
            self.pending.drain(..std::mem::take(&mut self.parsed));
            self.pending.extend_from_slice(data);
        }
    }

    /// The next record, with one field for each column. `None` if more data is needed, or,
    /// `at_end` of the data, if there are no more.
    pub fn next_record(&mut self, at_end: bool) -> Result<Option<Vec<Field>>, SqlError> {
        if self.is_done {
            return Ok(None);
        }
        let mut parsed = self.parsed;
        let next = self.next(&mut parsed, at_end);
        self.parsed = parsed;
        let checked = next.and_then(|fields| match fields {
            Some(fields) => self.check_count(&fields).map(|()| Some(fields)),
            None => self.check_rest(at_end).map(|()| None),
        });
        checked.map_err(|error| self.located(error, None))
    }

    fn check_count(&self, fields: &[Field]) -> Result<(), SqlError> {
        if let Some(missing) = self.names.get(fields.len()) {
            return Err(bad(format!("missing data for column \"{missing}\"")));
        }
        if fields.len() > self.names.len() {
            return Err(bad("extra data after last expected column"));
        }
        Ok(())
    }

    /// Checks the data that is not a complete record.
    fn check_rest(&self, at_end: bool) -> Result<(), SqlError> {
        if self.pending.len() - self.parsed > MAXIMUM_RECORD {
            let message = format!("a record of COPY is longer than {MAXIMUM_RECORD} bytes");
            return Err(SqlError::new(SqlState::LIMIT_EXCEEDED, message));
        }
        if at_end && self.command.format == CopyFormat::Binary && !self.is_done {
            return Err(bad("unexpected EOF in COPY data"));
        }
        Ok(())
    }

    /// The next record's fields; None if more data is needed.
    fn next(&mut self, start: &mut usize, at_end: bool) -> Result<Option<Vec<Field>>, SqlError> {
        if self.command.format == CopyFormat::Binary {
            return self.next_binary(start);
        }
        loop {
            let data = &self.pending[*start..];
            let (length, line_end) = match self.splitter.next(data, &self.command) {
                Some(found) => found,
                None if at_end && !data.is_empty() => (data.len(), 0),
                None => return Ok(None),
            };
            self.line += 1;
            let line = &data[..length];
            let line = line.strip_suffix(b"\r").filter(|_| line_end == 0).unwrap_or(line);
            *start += length + line_end;
            if line == b"\\." {
                self.is_done = true;
                return Ok(None);
            }
            let fields = match self.command.format {
                _ if self.names.is_empty() && line.is_empty() => Vec::new(),
                CopyFormat::Csv => csv_fields(line, &self.command, &self.names)?,
                _ => text_fields(line, &self.command),
            };
            if self.header == Header::Line {
                self.header = Header::Passed;
                self.check_header(&fields)?;
                continue;
            }
            return Ok(Some(fields));
        }
    }

    fn check_header(&self, fields: &[Field]) -> Result<(), SqlError> {
        if self.command.header != CopyHeader::Match {
            return Ok(());
        }
        let same = fields.len() == self.names.len()
            && fields.iter().zip(&self.names).all(|(field, name)| {
                field.as_deref().is_some_and(|field| field == name.as_bytes())
            });
        if same {
            return Ok(());
        }
        Err(bad("column name mismatch in header line")
            .hint(format!("The header must be: {}", self.names.join(", "))))
    }

    fn next_binary(&mut self, start: &mut usize) -> Result<Option<Vec<Field>>, SqlError> {
        let data = &self.pending[*start..];
        if self.header == Header::Binary {
            let Some(head) = data.get(..SIGNATURE.len() + 8) else { return Ok(None) };
            if !head.starts_with(SIGNATURE) {
                return Err(bad("COPY file signature not recognized"));
            }
            let extension = integer(&head[SIGNATURE.len() + 4..]);
            let extension = usize::try_from(extension)
                .ok()
                .filter(|length| *length <= MAXIMUM_RECORD)
                .ok_or_else(|| bad("invalid COPY file header (wrong length)"))?;
            if data.len() < head.len() + extension {
                return Ok(None);
            }
            *start += head.len() + extension;
            self.header = Header::Passed;
            return self.next_binary(start);
        }
        let Some(count) = data.get(..2) else { return Ok(None) };
        let count = i16::from_be_bytes([count[0], count[1]]);
        if count == -1 {
            self.is_done = true;
            return Ok(None);
        }
        let expected = self.names.len();
        if usize::try_from(count) != Ok(expected) {
            self.line += 1;
            return Err(bad(format!("row field count is {count}, expected {expected}")));
        }
        let mut fields = Vec::with_capacity(expected);
        let mut position = 2;
        for _ in 0..expected {
            let Some(length) = data.get(position..position + 4) else { return Ok(None) };
            let length = integer(length);
            position += 4;
            if length == -1 {
                fields.push(None);
                continue;
            }
            let length = usize::try_from(length)
                .ok()
                .filter(|length| *length <= MAXIMUM_RECORD)
                .ok_or_else(|| bad("invalid field size"))?;
            let Some(value) = data.get(position..position + length) else { return Ok(None) };
            fields.push(Some(value.to_vec()));
            position += length;
        }
        self.line += 1;
        *start += position;
        Ok(Some(fields))
    }

    pub fn values(&self, fields: &[Field], context: &Context) -> Result<Vec<Value>, SqlError> {
        let mut values = Vec::with_capacity(fields.len());
        for (index, field) in fields.iter().enumerate() {
            let Some(bytes) = field else {
                values.push(Value::Null);
                continue;
            };
            let data_type = TypeUse { base: self.types[index].base.clone(), modifier: -1 };
            let value = match self.command.format {
                CopyFormat::Binary => decode_binary(bytes, &data_type),
                _ => decode_text(bytes, &data_type, context),
            };
            values.push(value.map_err(|error| self.located(error, Some(index)))?);
        }
        Ok(values)
    }

    /// Says in which line, and column, an error occurred.
    pub fn located(&self, mut error: SqlError, column: Option<usize>) -> SqlError {
        let mut place = format!("COPY {}, line {}", self.table, self.line);
        if let Some(name) = column.and_then(|index| self.names.get(index)) {
            place.push_str(&format!(", column {name}"));
        }
        error.detail = Some(match error.detail.take() {
            Some(detail) if detail.contains("COPY ") => detail,
            Some(detail) => format!("{detail} ({place})"),
            None => place,
        });
        error
    }
}

fn integer(bytes: &[u8]) -> i32 {
    bytes.first_chunk().map_or(-1, |four| i32::from_be_bytes(*four))
}

fn bad(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::BAD_COPY_FORMAT, message)
}
