//! A bucket's metadata in SQLite. Every function runs inside the caller's transaction.

pub(crate) mod blobs;
pub(crate) mod files;
mod list;
mod locks;
pub(crate) mod objects;
mod requests;
#[cfg(test)]
mod tests;
mod uploads;

use std::time::Duration;

use bytes::Bytes;
use rung_bucket::{BucketError, Listing};
use rung_proto::encoding;
use rusqlite::types::Type;
use rusqlite::{Connection, OptionalExtension, Params, Row};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::blob::format::Blob;
use crate::config::{BucketSettings, Limits};
use crate::protocol::{DiskSpace, Members, Mutation, Query, Refusal, Reply, Response, RowState};
pub use blobs::StoredBlob;
pub use objects::MAX_RENAME_KEYS;
pub(crate) use requests::apply_once;

/// Bodies up to this size are stored in the metadata.
pub const MAX_INLINE_BYTES: u64 = 4096;
/// A quota allows one object, upload or part per so many bytes, because their rows take space too.
const QUOTA_BYTES_PER_ROW: u64 = 4096;
const MIN_QUOTA_ROWS: u64 = 1000;
/// A mount has checked the quota in `write`, and a rewrite counts twice while it is staged.
const FILE_QUOTA_FACTOR: u64 = 2;

/// Keys are BLOBs, so that they sort by bytes and any prefix has an upper bound. Contents have
/// their own table, so that a listing does not read them.
const SCHEMA: &str = "
    CREATE TABLE counters(
        objects INTEGER, bytes INTEGER, last INTEGER, newest INTEGER, offsite INTEGER,
        unfinished INTEGER);
    INSERT INTO counters VALUES (0, 0, 0, 0, 0, 0);
    CREATE TABLE objects(
        key BLOB PRIMARY KEY, size INTEGER, etag TEXT, modified INTEGER, version INTEGER,
        attributes BLOB) WITHOUT ROWID;
    CREATE TABLE contents(version INTEGER PRIMARY KEY, extents BLOB);
    CREATE TABLE blobs(
        id BLOB PRIMARY KEY, size INTEGER, sequence INTEGER, refs INTEGER, unused_since INTEGER
    ) WITHOUT ROWID;
    CREATE INDEX blobs_stored ON blobs(sequence, size) WHERE sequence IS NOT NULL;
    CREATE INDEX blobs_unused ON blobs(unused_since) WHERE unused_since IS NOT NULL;
    CREATE TABLE uploads(
        key BLOB, id TEXT, created INTEGER, attributes BLOB, PRIMARY KEY (key, id)) WITHOUT ROWID;
    CREATE INDEX uploads_created ON uploads(created);
    CREATE TABLE parts(
        upload TEXT, number INTEGER, size INTEGER, etag TEXT, modified INTEGER, extents BLOB,
        PRIMARY KEY (upload, number)) WITHOUT ROWID;
    CREATE TABLE requests(
        session INTEGER, number INTEGER, floor INTEGER, at INTEGER, reply BLOB,
        PRIMARY KEY (session, number)) WITHOUT ROWID";

/// Each generation has its own range of versions and sequence numbers, so that a forced recovery
/// does not reuse those of the writes that it lost.
const GENERATION_SHIFT: u32 = 40;

/// The bytes of an object or part: blobs, followed by inline bytes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Extents {
    pub blobs: Vec<Blob>,
    pub inline: Bytes,
}

impl Extents {
    pub fn size(&self) -> u64 {
        self.blobs.iter().map(|blob| blob.size).sum::<u64>() + self.inline.len() as u64
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Counters {
    pub objects: u64,
    /// The sizes of objects, parts and staged blobs.
    pub bytes: u64,
    /// The last version or sequence number.
    last: u64,
    /// The last sequence number.
    pub newest: u64,
    /// Blobs up to this sequence number are off site.
    pub offsite: u64,
    /// The number of multipart uploads and their parts.
    unfinished: u64,
}

impl Counters {
    fn rows(&self) -> u64 {
        self.objects + self.unfinished
    }
}

/// What the primary knows when it executes a mutation.
pub(crate) struct Context<'a> {
    pub now_ms: u64,
    pub generation: u64,
    pub members: Members,
    pub disk_is_full: bool,
    pub settings: &'a BucketSettings,
    pub limits: &'a Limits,
}

/// One mutation in progress.
struct Writer<'a> {
    db: &'a Connection,
    cx: &'a Context<'a>,
    counters: Counters,
}

/// The first mutation creates the tables.
pub(crate) fn has_tables(db: &Connection) -> rusqlite::Result<bool> {
    db.prepare_cached("SELECT 1 FROM sqlite_schema WHERE name = 'counters'")?.exists([])
}

pub(crate) fn counters(db: &Connection) -> rusqlite::Result<Counters> {
    let sql = "SELECT objects, bytes, last, newest, offsite, unfinished FROM counters";
    db.prepare_cached(sql)?.query_row([], |row| {
        Ok(Counters {
            objects: uint(row, 0)?,
            bytes: uint(row, 1)?,
            last: uint(row, 2)?,
            newest: uint(row, 3)?,
            offsite: uint(row, 4)?,
            unfinished: uint(row, 5)?,
        })
    })
}

pub(crate) fn query(db: &Connection, query: &Query, members: impl Fn() -> Members) -> Reply {
    if !has_tables(db)? {
        return query_empty(query, members);
    }
    Ok(match query {
        Query::Head(key) => Response::Head(objects::get(db, key)?),
        Query::Open(key) => Response::Opened(match objects::get(db, key)? {
            Some(object) => Some(objects::with_extents(db, object)?),
            None => None,
        }),
        Query::List(query) => Response::Listing(list::page(db, query)?),
        Query::Parts { upload, after, max } => {
            Response::Parts(uploads::list_parts(db, upload, *after, *max)?)
        }
        Query::Uploads { prefix, after, max } => {
            Response::Uploads(uploads::list(db, prefix, after, *max)?)
        }
        Query::OpenFile(file) => Response::Opened(files::open(db, file)?),
        // A mount already counts the files that it is uploading.
        Query::UsedBytes => {
            Response::UsedBytes(counters(db)?.bytes.saturating_sub(blobs::staged_bytes(db)?))
        }
        Query::Rows(ids) => {
            let rows = ids.iter().map(|id| blobs::state(db, *id));
            Response::Rows(rows.collect::<Result<_, _>>()?, members())
        }
    })
}

fn query_empty(query: &Query, members: impl Fn() -> Members) -> Reply {
    Ok(match query {
        Query::Head(_) => Response::Head(None),
        Query::Open(_) | Query::OpenFile(_) => Response::Opened(None),
        Query::UsedBytes => Response::UsedBytes(0),
        Query::List(_) => Response::Listing(Listing::default()),
        Query::Parts { .. } => return Err(BucketError::NoSuchUpload.into()),
        Query::Uploads { .. } => Response::Uploads(Vec::new()),
        // Blob files without any metadata indicate an accident, so they are retained.
        Query::Rows(ids) => Response::Rows(vec![RowState::Staged; ids.len()], members()),
    })
}

/// After an error the caller must roll back.
fn apply(db: &Connection, cx: &Context<'_>, mutation: &Mutation) -> Reply {
    let before = counters(db)?;
    if !files::has_tables(db)? {
        db.execute_batch(files::SCHEMA)?;
    }
    let mut writer = Writer { db, cx, counters: before };
    let response = writer.dispatch(mutation)?;
    let after = writer.counters;
    check_growth(cx, mutation, &before, &after)?;
    if after != before {
        let Counters { objects, bytes, last, newest, offsite, unfinished } = after;
        let sql = "UPDATE counters
            SET objects = ?1, bytes = ?2, last = ?3, newest = ?4, offsite = ?5, unfinished = ?6";
        execute(db, sql, [objects, bytes, last, newest, offsite, unfinished].map(int))?;
    }
    Ok(response)
}

/// A mutation that adds neither bytes nor rows is always allowed.
fn check_growth(
    cx: &Context<'_>,
    mutation: &Mutation,
    before: &Counters,
    after: &Counters,
) -> Result<(), BucketError> {
    let exceeds = |bytes: u64, rows: u64| {
        after.bytes > bytes.max(before.bytes) || after.rows() > rows.max(before.rows())
    };
    let factor = if mutation.is_file_operation() { FILE_QUOTA_FACTOR } else { 1 };
    let max_rows = |quota: u64| (quota / QUOTA_BYTES_PER_ROW).max(MIN_QUOTA_ROWS);
    match cx.settings.quota {
        Some(quota) if exceeds(quota.saturating_mul(factor), max_rows(quota)) => {
            Err(BucketError::QuotaExceeded(quota))
        }
        _ if cx.disk_is_full && exceeds(0, 0) => Err(BucketError::DiskFull),
        _ => Ok(()),
    }
}

impl Writer<'_> {
    fn dispatch(&mut self, mutation: &Mutation) -> Reply {
        match mutation {
            Mutation::Reserve(blob) | Mutation::ReserveWrite(blob) => {
                self.reserve(*blob)?;
                return Ok(Response::Reserved(self.cx.members.clone()));
            }
            Mutation::Put(object, content) | Mutation::Import(object, content) => {
                return self.put(object, content).map(Response::Object);
            }
            Mutation::Copy { from, version, to } => {
                return self.copy(from, *version, to).map(Response::Object);
            }
            Mutation::CreateUpload(key, attributes) => {
                return self.create_upload(key, attributes).map(Response::Upload);
            }
            Mutation::PutPart { upload, number, etag, content } => {
                return self.put_part(upload, *number, etag, content).map(Response::Part);
            }
            Mutation::CompleteUpload { upload, parts, condition } => {
                return self.complete_upload(upload, parts, condition).map(Response::Object);
            }
            Mutation::Expire(space) => {
                return self.expire(*space).map(|more| Response::Expired { more });
            }
            Mutation::WriteFile { write, md5, content } => {
                return Ok(Response::Opened(Some(self.write_file(write, *md5, content)?)));
            }
            Mutation::CreateLease => return Ok(Response::Lease(self.create_lease()?)),
            Mutation::ChangeLocks(lease, change) => self.change_locks(*lease, change)?,
            Mutation::Compact { file, suffix, content } => self.compact(file, suffix, content)?,
            Mutation::Release(id) => self.release(*id)?,
            Mutation::Delete(keys, condition) => self.delete(keys, condition)?,
            Mutation::Rename { from, to, condition } => self.rename(from, to, condition)?,
            Mutation::RenamePrefix { from, to } => self.rename_prefix(from, to)?,
            Mutation::RemovePrefix(prefix) => self.remove_prefix(prefix)?,
            Mutation::AbortUpload(upload) => self.abort_upload(upload)?,
            Mutation::SetOffsiteThrough(sequence) => self.counters.offsite = *sequence,
        }
        Ok(Response::Done)
    }

    /// Returns whether more rows may have expired.
    fn expire(&mut self, space: DiskSpace) -> Result<bool, Refusal> {
        if self.cx.settings.hold {
            return Ok(false);
        }
        requests::expire(self.db, self.ago(requests::SESSION_LIFETIME))?;
        let more_leases = self.expire_leases()?;
        Ok(more_leases | self.expire_uploads()? | self.expire_blobs(space)?)
    }

    fn ago(&self, period: Duration) -> i64 {
        int(self.cx.now_ms.saturating_sub(period.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    fn next_number(&mut self) -> u64 {
        let first = self.cx.generation.saturating_sub(1) << GENERATION_SHIFT;
        self.counters.last = self.counters.last.max(first) + 1;
        self.counters.last
    }
}

fn execute(db: &Connection, sql: &str, params: impl Params) -> rusqlite::Result<usize> {
    db.prepare_cached(sql)?.execute(params)
}

fn select_one<T>(
    db: &Connection,
    sql: &str,
    params: impl Params,
    read: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Option<T>> {
    db.prepare_cached(sql)?.query_row(params, read).optional()
}

fn select_all<T>(
    db: &Connection,
    sql: &str,
    params: impl Params,
    read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    db.prepare_cached(sql)?.query_map(params, read)?.collect()
}

fn int(value: u64) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

fn uint(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

fn malformed(
    column: usize,
    error: impl std::error::Error + Send + Sync + 'static,
) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(column, Type::Blob, Box::new(error))
}

fn key(row: &Row<'_>, column: usize) -> rusqlite::Result<String> {
    String::from_utf8(row.get(column)?).map_err(|error| malformed(column, error))
}

fn decoded<T: DeserializeOwned>(row: &Row<'_>, column: usize) -> rusqlite::Result<T> {
    encoding::decode(row.get_ref(column)?.as_blob()?).map_err(|error| malformed(column, error))
}

/// Sorts after every key with the prefix, because UTF-8 never contains 0xFF.
fn prefix_end(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xFF]].concat()
}
