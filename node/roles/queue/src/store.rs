//! Exchanges, queues and jobs in the tables of the replicated store.
//!
//! All functions work on a connection that somebody has put into a transaction.

mod apply;
mod jobs;
mod segments;
#[cfg(test)]
mod tests;
mod tracking;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use amq_protocol::types::FieldTable;
use bytes::Bytes;
use rusqlite::{Connection, Result, Row};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::exchange::ExchangeRecord;
use crate::job::{Job, Sizes};
use crate::link::{Binding, Message};
use crate::marks::Marks;
pub(crate) use apply::execute_all;
pub(crate) use jobs::{read, read_one};

/// Jobs lie by their place. What is `later` has none yet: it comes into its queue when it is
/// due. The numbers in `queues` spare a new leader to count.
const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS exchanges(name TEXT PRIMARY KEY, record BLOB) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS bindings(record BLOB PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS queues(
        number INTEGER PRIMARY KEY, record BLOB, jobs INTEGER, bytes INTEGER, later INTEGER);
    CREATE TABLE IF NOT EXISTS jobs(
        place INTEGER PRIMARY KEY, at INTEGER, expires INTEGER, returns INTEGER,
        repeated INTEGER, key TEXT, exchange TEXT, routing_key TEXT, properties BLOB, body BLOB);
    CREATE TABLE IF NOT EXISTS later(
        id INTEGER PRIMARY KEY, due INTEGER, queue INTEGER, priority INTEGER,
        at INTEGER, expires INTEGER, returns INTEGER,
        repeated INTEGER, key TEXT, exchange TEXT, routing_key TEXT, properties BLOB, body BLOB);
    CREATE INDEX IF NOT EXISTS later_due ON later(due);
    CREATE INDEX IF NOT EXISTS later_queue ON later(queue);
    CREATE TABLE IF NOT EXISTS keys(
        queue INTEGER, key TEXT, PRIMARY KEY (queue, key)) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS memory(part BLOB);
    CREATE TABLE IF NOT EXISTS sequence(next INTEGER);
    INSERT INTO sequence SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM sequence)";

/// A leader takes so many numbers of jobs at once, and notes only that.
pub(crate) const CHUNK: u64 = 1 << 20;

/// What a durable queue is, as its row says.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct QueueRecord {
    pub name: String,
    pub auto_delete: bool,
    pub arguments: FieldTable,
    /// It is gone, and its jobs are being deleted.
    pub deleted: bool,
}

/// Something that a leader changes.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Op {
    Insert {
        place: i64,
        job: Arc<Job>,
    },
    /// A job that comes into its queue when it is due.
    Delay {
        queue: u32,
        priority: u8,
        due: i64,
        job: Arc<Job>,
    },
    /// The size is known for jobs without a key that this leader has seen.
    Delete {
        place: i64,
        size: Option<Sizes>,
    },
    /// The job came back.
    Return {
        place: i64,
    },
    /// The job came back and waits.
    Retry {
        place: i64,
        due: i64,
    },
    /// Jobs that are due come into their queues, with numbers from `sequence` on.
    Due {
        now: i64,
        sequence: u64,
        most: u32,
    },
    /// Deletes some jobs behind a place that came before a number, but for those that are in
    /// somebody's hands.
    Purge {
        queue: u32,
        from: i64,
        before: u64,
        taken: Arc<HashSet<i64>>,
    },
    /// Deletes some of what is left of a queue that is gone.
    Clean {
        queue: u32,
    },
    PutExchange {
        name: String,
        record: ExchangeRecord,
    },
    DropExchange {
        name: String,
    },
    PutQueue {
        number: u32,
        record: QueueRecord,
    },
    PutMarks {
        queue: u32,
        marks: Marks,
    },
    PutBinding(Binding),
    DropBinding(Binding),
    /// Appends to the encoded snapshot of the leader's memory.
    SaveMemory(Bytes),
    /// Numbers of jobs below this one are taken.
    Reserve {
        next: u64,
    },
}

/// Rows that one operation deletes at most.
const SLICE: u32 = 2_000;

/// How much is in a queue, or by how much that changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Counts {
    pub jobs: i64,
    pub bytes: i64,
    pub later: i64,
    /// Bytes of bodies. The total is accurate only for queues with `x-max-length-bytes`.
    pub bodies: i64,
}

impl Counts {
    pub fn one(size: Sizes) -> Self {
        Self { jobs: 1, bytes: size.total as i64, later: 0, bodies: size.body as i64 }
    }

    pub fn add(&mut self, other: Counts) {
        self.jobs += other.jobs;
        self.bytes += other.bytes;
        self.later += other.later;
        self.bodies += other.bodies;
    }

    pub fn subtract(&mut self, Counts { jobs, bytes, later, bodies }: Counts) {
        self.add(Counts { jobs: -jobs, bytes: -bytes, later: -later, bodies: -bodies });
    }
}

/// What came of operations beside what they say.
#[derive(PartialEq, Debug, Default)]
pub(crate) struct Outcome {
    pub counts: HashMap<u32, Counts>,
    /// Places that got no job, as one with the same key was there.
    pub duplicates: Vec<i64>,
    /// Jobs that came back or became due.
    pub ready: Vec<(i64, Job)>,
    /// How many jobs a purge has deleted, and how far it came, if it has not ended.
    pub purged: u64,
    pub purged_to: Option<i64>,
    /// Queues of which nothing is left.
    pub cleaned: Vec<u32>,
    /// When the next delayed job is due.
    pub next_due: Option<i64>,
}

/// Everything but the jobs.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub exchanges: Vec<(String, ExchangeRecord)>,
    pub queues: Vec<(u32, QueueRecord, Counts, Marks)>,
    pub bindings: Vec<Binding>,
    /// Numbers of jobs are free from here on, for one chunk.
    pub sequence: u64,
    /// Jobs below this sequence number may have been delivered, whatever the marks say.
    pub untracked_below: u64,
    pub next_due: Option<i64>,
    /// The predecessor's snapshot. Loading deletes it, because it is outdated from then on.
    pub memory: Vec<u8>,
}

/// What a new leader begins with. Makes the tables if there are none.
pub(crate) fn load(connection: &Connection) -> Result<Loaded> {
    connection.execute_batch(TABLES)?;
    connection.execute_batch(segments::TABLES)?;
    let next = connection.query_row("SELECT next FROM sequence", [], |row| row.get::<_, i64>(0))?;
    let sequence = next.cast_unsigned();
    let untracked_below = tracking::open(connection, next)?;
    reserve(connection, sequence + CHUNK)?;
    let mut statement = connection.prepare("SELECT name, record FROM exchanges")?;
    let exchanges = statement.query_map([], |row| Ok((row.get(0)?, record(row, 1)?)))?;
    let mut statement = connection.prepare("SELECT record FROM bindings")?;
    let bindings = statement.query_map([], |row| record(row, 0))?;
    let mut counted =
        connection.prepare("SELECT number, record, jobs, bytes, later FROM queues")?;
    let queues = counted.query_map([], |row| {
        let (number, record) = (row.get(0)?, record(row, 1)?);
        let bodies = tracking::body_bytes(connection, number, &record)?;
        let counts = Counts { jobs: row.get(2)?, bytes: row.get(3)?, later: row.get(4)?, bodies };
        Ok((number, record, counts, tracking::marks(connection, number)?))
    })?;
    Ok(Loaded {
        exchanges: exchanges.collect::<Result<_>>()?,
        bindings: bindings.collect::<Result<_>>()?,
        queues: queues.collect::<Result<_>>()?,
        sequence,
        untracked_below,
        next_due: next_due(connection)?,
        memory: take_memory(connection)?,
    })
}

fn take_memory(connection: &Connection) -> Result<Vec<u8>> {
    let mut statement = connection.prepare("SELECT part FROM memory ORDER BY rowid")?;
    let parts = statement.query_map([], |row| row.get(0))?.collect::<Result<Vec<Vec<u8>>>>()?;
    connection.execute_batch("DELETE FROM memory")?;
    Ok(parts.concat())
}

fn record<T: DeserializeOwned>(row: &Row<'_>, column: usize) -> Result<T> {
    let bytes = row.get_ref(column)?.as_blob()?;
    let invalid = |error| {
        let blob = rusqlite::types::Type::Blob;
        rusqlite::Error::FromSqlConversionFailure(column, blob, Box::new(error))
    };
    rmp_serde::from_slice(bytes).map_err(invalid)
}

fn encode(record: &impl Serialize) -> Result<Vec<u8>> {
    let invalid = |error| rusqlite::Error::ToSqlConversionFailure(Box::new(error));
    rmp_serde::to_vec_named(record).map_err(invalid)
}

fn next_due(connection: &Connection) -> Result<Option<i64>> {
    connection.prepare_cached("SELECT min(due) FROM later")?.query_row([], |row| row.get(0))
}

fn reserve(connection: &Connection, next: u64) -> Result<()> {
    execute(connection, "UPDATE sequence SET next = max(next, ?1)", [next.cast_signed()])?;
    tracking::confirm_reservation(connection)
}

fn execute(connection: &Connection, sql: &str, with: impl rusqlite::Params) -> Result<usize> {
    connection.prepare_cached(sql)?.execute(with)
}

fn job(row: &Row<'_>) -> Result<Job> {
    let bytes =
        |column| Ok::<_, rusqlite::Error>(Bytes::copy_from_slice(row.get_ref(column)?.as_blob()?));
    Ok(Job {
        at: row.get(0)?,
        expires: row.get(1)?,
        returns: row.get(2)?,
        repeated: row.get(3)?,
        key: row.get(4)?,
        message: Message {
            exchange: row.get(5)?,
            routing_key: row.get(6)?,
            properties: bytes(7)?,
            body: bytes(8)?,
        },
    })
}
