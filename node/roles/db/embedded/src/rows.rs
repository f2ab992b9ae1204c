//! The result of a statement, in the form in which it goes to the client.
//!
//! A result is complete before its first byte leaves. So an executor never waits
//! for a client, a snapshot is never held for one, and nothing leaves before the
//! position that it was read at is settled. Small results stay in memory, the
//! rest goes to a file that has no name; both are bounded.

use std::hash::Hasher;
use std::ops::ControlFlow;
use std::sync::Arc;

use rung_db_wire::{Spool, SpoolBuffer};
use rung_sql::{ResultColumn, RowSink, SqlError, SqlState};

/// What is hashed at once.
const HASHED: usize = 16 * 1024;

/// Messages of the protocol, one after another: DataRow or CopyData.
#[derive(Debug)]
pub struct Rows {
    /// The columns, once the executor has told them.
    pub columns: Vec<ResultColumn>,
    /// Whether the statement gives rows at all; it may give rows without columns.
    pub has_columns: bool,
    buffer: SpoolBuffer,
    count: u64,
    /// Rows are CopyData messages, not DataRow ones.
    pub is_copy: bool,
    /// Ends collecting where a file would be needed, which takes time.
    pub in_memory_only: bool,
    /// Whether collecting has ended for that reason.
    pub has_overflowed: bool,
    /// Why collecting has ended early.
    failed: Option<SqlError>,
}

impl Rows {
    pub fn new(spool: &Arc<Spool>) -> Self {
        Self {
            columns: Vec::new(),
            has_columns: false,
            buffer: SpoolBuffer::new(spool),
            count: 0,
            is_copy: false,
            in_memory_only: false,
            has_overflowed: false,
            failed: None,
        }
    }

    /// How many messages there are.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Adds all rows to a hash.
    ///
    /// # Errors
    /// 58030 when what is in a file cannot be read.
    pub fn hash(&self, hasher: &mut impl Hasher) -> Result<(), SqlError> {
        let (mut offset, mut piece) = (0, Vec::new());
        loop {
            piece.clear();
            let read = self.read(offset, HASHED, &mut piece)?;
            if read == 0 {
                return Ok(());
            }
            hasher.write(&piece);
            offset += read as u64;
        }
    }

    /// Says how many messages there are, where they were added as bytes.
    pub fn set_count(&mut self, count: u64) {
        self.count = count;
    }

    /// Bytes of all messages.
    pub fn length(&self) -> u64 {
        self.buffer.length()
    }

    /// The messages as memory, if none of them is in a file.
    pub fn in_memory(&self) -> Option<&[u8]> {
        self.buffer.in_memory()
    }

    /// The same rows again, if all of them are in memory.
    pub fn copied(&self) -> Option<Rows> {
        let mut buffer = SpoolBuffer::new(&self.buffer.spool);
        buffer.memory = self.in_memory()?.to_vec();
        Some(Rows {
            columns: self.columns.clone(),
            has_columns: self.has_columns,
            buffer,
            count: self.count,
            is_copy: self.is_copy,
            ..Rows::new(&self.buffer.spool)
        })
    }

    /// Why not all messages are here. An executor that is told to stop by
    /// [`RowSink::row`] ends as if it were done, so whoever called it asks here.
    ///
    /// # Errors
    /// A bound was reached or the disk failed.
    pub fn check(&mut self) -> Result<(), SqlError> {
        self.failed.take().map_or(Ok(()), Err)
    }

    /// Adds whole messages as another node sent them.
    ///
    /// # Errors
    /// A bound was reached or the disk failed.
    pub fn append(&mut self, messages: &[u8], count: u64) -> Result<(), SqlError> {
        self.count += count;
        self.buffer.append(messages)
    }

    /// Adds a message with that body.
    pub fn push(&mut self, kind: u8, body: &[&[u8]]) -> ControlFlow<()> {
        let length = 4 + body.iter().map(|part| part.len()).sum::<usize>();
        let Ok(announced) = i32::try_from(length) else {
            self.failed = Some(Spool::too_large("a row", i32::MAX as u64));
            return ControlFlow::Break(());
        };
        self.buffer.memory.reserve(length + 1);
        self.buffer.memory.push(kind);
        self.buffer.memory.extend_from_slice(&announced.to_be_bytes());
        body.iter().for_each(|part| self.buffer.memory.extend_from_slice(part));
        self.count += 1;
        if !self.buffer.is_full() {
            return ControlFlow::Continue(());
        }
        if self.in_memory_only {
            self.has_overflowed = true;
            return ControlFlow::Break(());
        }
        match self.buffer.spill() {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                self.failed = Some(error);
                ControlFlow::Break(())
            }
        }
    }

    /// Copies bytes from `offset` on, at most `most`, to the end of `out`. Gives how
    /// many; zero at the end.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn read(&self, offset: u64, most: usize, out: &mut Vec<u8>) -> Result<usize, SqlError> {
        self.buffer.read(offset, most, out)
    }
}

impl RowSink for Rows {
    fn columns(&mut self, columns: &[ResultColumn]) -> ControlFlow<()> {
        self.columns = columns.to_vec();
        self.has_columns = true;
        ControlFlow::Continue(())
    }

    fn row(&mut self, data: &[u8], fields: usize) -> ControlFlow<()> {
        if self.is_copy {
            return self.push(b'd', &[data]);
        }
        let fields = (fields as u16).to_be_bytes();
        self.push(b'D', &[&fields, data])
    }
}

/// A place within rows, for portals and cursors that give a few at a time.
#[derive(Debug)]
pub struct RowCursor {
    pub rows: Rows,
    offset: u64,
    /// How many rows were given.
    pub given: u64,
    buffer: Vec<u8>,
    /// Where every [`MARK`]th row begins, as far as the rows were given.
    marks: Vec<u64>,
}

/// Going back reads at most so many rows again.
const MARK: u64 = 64;

impl RowCursor {
    pub fn new(rows: Rows) -> Self {
        Self { rows, offset: 0, given: 0, buffer: Vec::new(), marks: Vec::new() }
    }

    pub fn is_at_end(&self) -> bool {
        self.given == self.rows.count()
    }

    /// The next message as it goes to the client.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn next(&mut self) -> Result<Option<&[u8]>, SqlError> {
        if self.is_at_end() {
            return Ok(None);
        }
        if self.given == self.marks.len() as u64 * MARK {
            self.marks.push(self.offset);
        }
        self.buffer.clear();
        self.read(5)?;
        let length = [self.buffer[1], self.buffer[2], self.buffer[3], self.buffer[4]];
        let length = i32::from_be_bytes(length) as usize;
        self.read(length - 4)?;
        self.given += 1;
        Ok(Some(&self.buffer))
    }

    /// Goes to a row that was given already or is still to come, by its number from
    /// 0, at most the number of rows.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn seek(&mut self, number: u64) -> Result<(), SqlError> {
        if number < self.given {
            let mark = number / MARK;
            self.offset = self.marks[mark as usize];
            self.given = mark * MARK;
        }
        while self.given < number && self.next()?.is_some() {}
        Ok(())
    }

    fn read(&mut self, count: usize) -> Result<(), SqlError> {
        let end = self.buffer.len() + count;
        while self.buffer.len() < end {
            let most = end - self.buffer.len();
            let read = self.rows.read(self.offset, most, &mut self.buffer)?;
            if read == 0 {
                return Err(SqlError::new(SqlState::INTERNAL, "a spooled result is truncated"));
            }
            self.offset += read as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spool(per_result: u64) -> Arc<Spool> {
        Spool::new(std::env::temp_dir(), per_result, per_result * 2)
    }

    #[test]
    fn rows_come_back_in_order_from_memory_and_file() {
        let spool = spool(1 << 30);
        let mut rows = Rows::new(&spool);
        for number in 0..20_000u32 {
            let text = format!("{number:050}");
            assert!(rows.row(text.as_bytes(), 1).is_continue());
        }
        assert!(spool.used() > 0 && rows.in_memory().is_none());
        assert!(rows.buffer.memory.capacity() <= 1 << 20);
        let mut cursor = RowCursor::new(rows);
        for number in 0..20_000u32 {
            let row = cursor.next().unwrap().unwrap();
            assert!(row.ends_with(format!("{number:050}").as_bytes()));
        }
        assert!(cursor.next().unwrap().is_none());
        drop(cursor);
        assert_eq!(spool.used(), 0);
    }

    #[test]
    fn a_result_over_the_bound_ends_with_an_error() {
        let mut rows = Rows::new(&spool(1 << 20));
        let row = [7; 4096];
        while rows.row(&row, 1).is_continue() {}
        assert_eq!(rows.check().unwrap_err().state, SqlState::CONFIGURATION_LIMIT_EXCEEDED);
        assert!(rows.length() < 2 << 20);
    }
}
