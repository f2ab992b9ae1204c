//! The rows of a COPY between the client and the shards, each with its slot.

use std::sync::Arc;

use rung_db_wire::Spool;
use rung_sql::sharding::SLOTS;
use rung_sql::{SqlError, SqlState};

use crate::rows::Rows;

const READ_BYTES: usize = 256 << 10;

pub(super) struct SpooledRows {
    records: Rows,
    /// Whether any row belongs to the slot.
    has_slot: Vec<bool>,
}

/// A row as it was spooled.
pub(super) struct SpooledRow<'a> {
    pub slot: u16,
    pub line: u64,
    pub record: &'a [u8],
}

impl SpooledRows {
    pub fn new(spool: &Arc<Spool>) -> Self {
        Self { records: Rows::new(spool), has_slot: vec![false; usize::from(SLOTS)] }
    }

    pub fn push(&mut self, row: &SpooledRow<'_>) -> Result<(), SqlError> {
        self.has_slot[usize::from(row.slot)] = true;
        // Escaping at most doubles a record, whose limit is 256 MiB.
        let length = (row.record.len() as u32).to_be_bytes();
        let head = [&row.slot.to_be_bytes()[..], &row.line.to_be_bytes(), &length].concat();
        let appended = self.records.append(&head, 0);
        appended.and_then(|()| self.records.append(row.record, 1)).map_err(|error| {
            let message = format!("the data of the COPY cannot be spooled: {}", error.message);
            SqlError::new(error.state, message).hint("Load the rows in several smaller parts.")
        })
    }

    pub fn count(&self) -> u64 {
        self.records.count()
    }

    /// The slots that have rows.
    pub fn slots(&self) -> Vec<u16> {
        (0..SLOTS).filter(|slot| self.has_slot[usize::from(*slot)]).collect()
    }

    pub fn reader(&self) -> Reader<'_> {
        Reader { records: &self.records, offset: 0, buffer: Vec::new(), consumed: 0 }
    }
}

/// Reads the rows in the order in which the client sent them.
pub(super) struct Reader<'a> {
    records: &'a Rows,
    /// Of the first byte that is not in the buffer yet.
    offset: u64,
    buffer: Vec<u8>,
    consumed: usize,
}

impl Reader<'_> {
    pub fn next_row(&mut self) -> Result<Option<SpooledRow<'_>>, SqlError> {
        if self.consumed == self.buffer.len() && self.offset == self.records.length() {
            return Ok(None);
        }
        let slot = u16::from_be_bytes(self.array()?);
        let line = u64::from_be_bytes(self.array()?);
        let length = u32::from_be_bytes(self.array()?);
        Ok(Some(SpooledRow { slot, line, record: self.take(length as usize)? }))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], SqlError> {
        self.take(N)?.try_into().map_err(|_| truncated())
    }

    fn take(&mut self, length: usize) -> Result<&[u8], SqlError> {
        while self.buffer.len() - self.consumed < length {
            self.buffer.drain(..std::mem::take(&mut self.consumed));
            match self.records.read(self.offset, READ_BYTES, &mut self.buffer)? {
                0 => return Err(truncated()),
                read => self.offset += read as u64,
            }
        }
        self.consumed += length;
        Ok(&self.buffer[self.consumed - length..self.consumed])
    }
}

fn truncated() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "the spooled data of the COPY is truncated")
}
