//! The copy of one database. One batch is read while the previous one is written.

use std::collections::HashSet;
use std::mem::take;
use std::time::{Duration, Instant};

use crc::{CRC_64_REDIS, Crc, Table};
use futures_util::future::LocalBoxFuture;
use tokio::sync::mpsc;

use crate::connection::{Connection, Pipeline};
use crate::reply::Reply;
use crate::{Cause, Error, rebuild};

/// Rung resumes a connection after a failover only if less than 1 MiB is unanswered.
const BATCH_BYTES: usize = 512 << 10;
/// The size of a `RESTORE` without its key and payload, at most.
const COMMAND_BYTES: usize = 80;
const MAX_SCAN_COUNT: usize = 4096;
/// `SCAN` repeats recent keys when the source's table shrinks. This many are remembered.
const RECENT_KEYS: usize = 16_384;
/// The highest RDB type that means the same in Redis and Valkey, and that Rung reads.
const MAX_PORTABLE_TYPE: u8 = 21;
/// The RDB version of Redis 5 and 6.
const PORTABLE_VERSION: [u8; 2] = 9_u16.to_le_bytes();
static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// What happened to a key.
pub enum Outcome {
    Copied,
    /// It expired or was deleted after the scan found it.
    Expired,
    /// The destination already has it.
    Exists,
    Refused(String),
}

type Observer<'a> = &'a dyn Fn(&[u8], Outcome);

pub enum Value {
    Dump(Vec<u8>),
    /// Commands that build it under the name [`rebuild::temporary_key`].
    Commands(Pipeline),
}

pub struct Entry {
    pub key: Vec<u8>,
    /// On this machine's clock, so the servers' clocks need not agree.
    expires: Option<Instant>,
}

impl Entry {
    /// The remaining milliseconds, or 0 for a persistent key. `None` if it has expired.
    pub fn ttl(&self) -> Option<u128> {
        let Some(expires) = self.expires else { return Some(0) };
        Some(expires.checked_duration_since(Instant::now())?.as_millis() + 1)
    }
}

type Batch = Vec<(Entry, Value)>;

/// Copies between the selected databases, and reports each key's outcome to `observe`.
pub fn copy_database<'a>(
    source: &'a mut Connection,
    destination: &'a mut Connection,
    replace: bool,
    observe: Observer<'a>,
) -> LocalBoxFuture<'a, Result<(), Error>> {
    let (batches, mut receiver) = mpsc::channel(1);
    let reader = Reader { source, observe, batches, batch: Vec::new(), batch_bytes: 0 };
    let writer = async move {
        while let Some(batch) = receiver.recv().await {
            write(destination, batch, replace, observe).await?;
        }
        Ok(())
    };
    Box::pin(async { tokio::try_join!(reader.scan(), writer).map(drop) })
}

struct Reader<'a> {
    source: &'a mut Connection,
    observe: Observer<'a>,
    batches: mpsc::Sender<Batch>,
    batch: Batch,
    batch_bytes: usize,
}

impl Reader<'_> {
    async fn scan(mut self) -> Result<(), Error> {
        let (mut cursor, mut count) = (b"0".to_vec(), 4);
        let (mut recent, mut older) = (HashSet::new(), HashSet::<Vec<u8>>::new());
        loop {
            let limit = count.to_string();
            let page = self.source.call(&[b"SCAN", &cursor, b"COUNT", limit.as_bytes()]).await?;
            let page = page.array().and_then(|it| it.first()?.bytes().zip(it.get(1)?.strings()));
            let (next, mut keys) = self.source.require(page)?;
            keys.retain(|key| !older.contains(*key) && recent.insert(key.to_vec()));
            if recent.len() >= RECENT_KEYS {
                older = take(&mut recent);
            }
            // The source buffers a whole page of dumps, so large values need small pages.
            let bytes = self.read(&keys).await?.max(1);
            count = (count * 2 * BATCH_BYTES / bytes).clamp(1, MAX_SCAN_COUNT.min(count * 2));
            if next == b"0" {
                self.flush().await;
                return Ok(());
            }
            cursor = next.to_vec();
        }
    }

    /// Returns the size of the keys' dumps.
    async fn read(&mut self, keys: &[&[u8]]) -> Result<usize, Error> {
        let (mut pipeline, mut unportable, mut total) = (Pipeline::default(), Vec::new(), 0);
        for key in keys {
            pipeline.push(&[b"DUMP", key]);
            pipeline.push(&[b"PTTL", key]);
        }
        self.source.send(pipeline);
        for key in keys {
            let (dump, ttl) = (self.source.success().await?, self.source.success().await?);
            let (Some(dump), ttl @ -1..) = (dump.bytes(), self.source.require(ttl.integer())?)
            else {
                (self.observe)(key, Outcome::Expired);
                continue;
            };
            let ttl = u64::try_from(ttl).ok().map(Duration::from_millis);
            let expires = ttl.and_then(|ttl| Instant::now().checked_add(ttl));
            let entry = Entry { key: key.to_vec(), expires };
            total += dump.len();
            match portable(dump) {
                Some(payload) => self.push(entry, Value::Dump(payload), dump.len()).await,
                None => unportable.push((entry, dump.len())),
            }
        }
        for (entry, bytes) in unportable {
            match rebuild::read(self.source, &entry.key).await? {
                Ok(commands) => self.push(entry, Value::Commands(commands), bytes).await,
                Err(outcome) => (self.observe)(&entry.key, outcome),
            }
        }
        Ok(total)
    }

    async fn push(&mut self, entry: Entry, value: Value, bytes: usize) {
        self.batch_bytes += COMMAND_BYTES + entry.key.len() + bytes;
        self.batch.push((entry, value));
        if self.batch_bytes >= BATCH_BYTES {
            self.flush().await;
        }
    }

    async fn flush(&mut self) {
        self.batch_bytes = 0;
        // The writer stops early only with an error, which cancels this reader.
        let _ = self.batches.send(take(&mut self.batch)).await;
    }
}

/// Relabels an intact dump with an old version. Servers reject newer versions than their own,
/// although the type alone determines the encoding.
fn portable(dump: &[u8]) -> Option<Vec<u8>> {
    let (checked, sum) = dump.split_last_chunk()?;
    let (value, version) = checked.split_last_chunk::<2>()?;
    let mut digest = CHECKSUM.digest();
    digest.update(value);
    let [old_sum, new_sum] = [version, &PORTABLE_VERSION].map(|version| {
        let mut digest = digest.clone();
        digest.update(version);
        digest.finalize().to_le_bytes()
    });
    (*value.first()? <= MAX_PORTABLE_TYPE && old_sum == *sum)
        .then(|| [value, &PORTABLE_VERSION, &new_sum].concat())
}

async fn write(
    destination: &mut Connection,
    batch: Batch,
    replace: bool,
    observe: Observer<'_>,
) -> Result<(), Error> {
    let (mut pipeline, mut sent, mut rebuilt) = (Pipeline::default(), Vec::new(), Vec::new());
    let mut digits = itoa::Buffer::new();
    for (entry, value) in batch {
        match (value, entry.ttl()) {
            (_, None) => observe(&entry.key, Outcome::Expired),
            (Value::Commands(commands), _) => rebuilt.push((entry, commands)),
            (Value::Dump(payload), Some(ttl)) => {
                let ttl = digits.format(ttl).as_bytes();
                let words: [&[u8]; _] = [b"RESTORE", &entry.key, ttl, &payload, b"REPLACE"];
                pipeline.push(if replace { &words } else { &words[..4] });
                sent.push(entry.key);
            }
        }
    }
    destination.send(pipeline);
    for key in sent {
        let reply = destination.reply().await?;
        observe(&key, outcome(destination, reply)?);
    }
    for (entry, commands) in rebuilt {
        observe(&entry.key, rebuild::write(destination, &entry, commands, replace).await?);
    }
    Ok(())
}

/// Fails if an error is not specific to one key, such as `OOM` or `READONLY`.
pub fn outcome(destination: &Connection, reply: Reply) -> Result<Outcome, Error> {
    let Reply::Error(message) = reply else { return Ok(Outcome::Copied) };
    match message.split_once(' ') {
        Some(("BUSYKEY", _)) => Ok(Outcome::Exists),
        Some(("ERR", why)) if !why.starts_with("unknown command") => Ok(Outcome::Refused(message)),
        _ => Err(destination.error(Cause::Rejected(message))),
    }
}
