//! The rows of blobs: staged, then stored with a reference count, then expired.

use rung_bucket::BucketError;
use rusqlite::{Connection, Row, params};

use super::{Extents, Writer, execute, int, select_all, select_one, uint};
use crate::blob::format::{Blob, BlobId};
use crate::protocol::{DiskSpace, NewContent, Refusal, RowState};

const EXPIRE_BATCH: usize = 1000;

/// A blob that an object or part refers to, or once did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredBlob {
    pub blob: Blob,
    /// Ascends in the order of commits, with gaps. It is never reused, even after a forced
    /// recovery.
    pub sequence: u64,
}

fn blob(row: &Row<'_>) -> rusqlite::Result<Blob> {
    Ok(Blob { id: BlobId::from_bytes(row.get(0)?), size: uint(row, 1)? })
}

/// `None` without a row, and `Some(None)` for a staged blob.
pub(crate) fn sequence(db: &Connection, id: BlobId) -> rusqlite::Result<Option<Option<u64>>> {
    select_one(db, "SELECT sequence FROM blobs WHERE id = ?1", [id.to_bytes()], |row| {
        Ok(row.get::<_, Option<i64>>(0)?.map(i64::cast_unsigned))
    })
}

pub(super) fn state(db: &Connection, id: BlobId) -> rusqlite::Result<RowState> {
    Ok(match sequence(db, id)? {
        None => RowState::Absent,
        Some(None) => RowState::Staged,
        Some(Some(_)) => RowState::Stored,
    })
}

pub(super) fn staged_bytes(db: &Connection) -> rusqlite::Result<u64> {
    let sql = "SELECT coalesce(sum(size), 0) FROM blobs INDEXED BY blobs_unused
        WHERE unused_since IS NOT NULL AND sequence IS NULL";
    db.prepare_cached(sql)?.query_row([], |row| uint(row, 0))
}

/// The blobs that have had no reference for the longest time.
pub(crate) fn next_to_expire(db: &Connection, max: usize) -> rusqlite::Result<Vec<BlobId>> {
    let sql = "SELECT id FROM blobs INDEXED BY blobs_unused WHERE unused_since IS NOT NULL
        ORDER BY unused_since LIMIT ?1";
    select_all(db, sql, [int(max as u64)], |row| row.get(0).map(BlobId::from_bytes))
}

pub(crate) fn stored(db: &Connection, after: u64, max: usize) -> rusqlite::Result<Vec<StoredBlob>> {
    let sql = "SELECT id, size, sequence FROM blobs WHERE sequence > ?1 ORDER BY sequence LIMIT ?2";
    select_all(db, sql, [int(after), int(max as u64)], |row| {
        Ok(StoredBlob { blob: blob(row)?, sequence: uint(row, 2)? })
    })
}

pub(crate) fn with_prefix(db: &Connection, prefix: u8) -> rusqlite::Result<Vec<StoredBlob>> {
    let sql =
        "SELECT id, size, sequence FROM blobs WHERE id BETWEEN ?1 AND ?2 AND sequence IS NOT NULL";
    let bounds = [0, u8::MAX].map(|fill| {
        let mut id = [fill; 16];
        id[0] = prefix;
        id
    });
    select_all(db, sql, bounds, |row| Ok(StoredBlob { blob: blob(row)?, sequence: uint(row, 2)? }))
}

impl Writer<'_> {
    pub(super) fn reserve(&mut self, blob: Blob) -> rusqlite::Result<()> {
        let row = params![blob.id.to_bytes(), int(blob.size), int(self.cx.now_ms)];
        execute(self.db, "INSERT INTO blobs VALUES (?1, ?2, NULL, 0, ?3)", row)?;
        self.counters.bytes += blob.size;
        Ok(())
    }

    pub(super) fn release(&mut self, id: BlobId) -> rusqlite::Result<()> {
        let sql = "SELECT size FROM blobs WHERE id = ?1 AND sequence IS NULL";
        if let Some(size) = select_one(self.db, sql, [id.to_bytes()], |row| uint(row, 0))? {
            execute(self.db, "DELETE FROM blobs WHERE id = ?1", [id.to_bytes()])?;
            self.counters.bytes -= size;
        }
        Ok(())
    }

    /// Turns staged blobs into stored ones. The caller adds a reference to them.
    pub(super) fn store(&mut self, content: &NewContent) -> Result<Extents, Refusal> {
        for (blob, holders) in &content.blobs {
            match state(self.db, blob.id)? {
                RowState::Absent => {
                    let why = "the uploaded data has expired; upload it again";
                    return Err(BucketError::Unavailable(why.to_owned()).into());
                }
                RowState::Staged if !self.cx.members.is_majority(holders.iter().copied()) => {
                    return Err(Refusal::TooFewHolders(self.cx.members.clone()));
                }
                RowState::Staged => {
                    self.counters.newest = self.next_number();
                    self.counters.bytes -= blob.size;
                    let row = params![blob.id.to_bytes(), int(self.counters.newest)];
                    execute(self.db, "UPDATE blobs SET sequence = ?2 WHERE id = ?1", row)?;
                }
                RowState::Stored => {}
            }
        }
        let blobs = content.blobs.iter().map(|(blob, _)| *blob).collect();
        Ok(Extents { blobs, inline: content.inline.clone() })
    }

    pub(super) fn add_reference(&mut self, extents: &Extents) -> rusqlite::Result<()> {
        for blob in &extents.blobs {
            let sql = "UPDATE blobs SET refs = refs + 1, unused_since = NULL WHERE id = ?1";
            execute(self.db, sql, [blob.id.to_bytes()])?;
        }
        self.counters.bytes += extents.size();
        Ok(())
    }

    pub(super) fn remove_reference(&mut self, extents: &Extents) -> rusqlite::Result<()> {
        for blob in &extents.blobs {
            let sql = "UPDATE blobs
                SET refs = refs - 1, unused_since = CASE WHEN refs = 1 THEN ?2 END WHERE id = ?1";
            execute(self.db, sql, params![blob.id.to_bytes(), int(self.cx.now_ms)])?;
        }
        self.counters.bytes -= extents.size();
        Ok(())
    }

    /// Low disk space shortens the retention of stored blobs only: a staged one may be uploading.
    pub(super) fn expire_blobs(&mut self, space: DiskSpace) -> rusqlite::Result<bool> {
        let limits = self.cx.limits;
        let staged_before = self.ago(limits.unreferenced);
        let before = match space {
            DiskSpace::Enough => staged_before,
            _ => self.ago(limits.unreferenced_when_full).max(staged_before),
        };
        let awaits_backup = self.cx.settings.offsite && space != DiskSpace::Low;
        let through = if awaits_backup { int(self.counters.offsite) } else { i64::MAX };
        let sql = "SELECT id FROM blobs INDEXED BY blobs_unused WHERE unused_since <= ?1
            AND (sequence <= ?2 OR sequence IS NULL AND unused_since <= ?3) LIMIT ?4";
        let bounds = [before, through, staged_before, EXPIRE_BATCH as i64];
        let ids = select_all(self.db, sql, bounds, |row| row.get(0).map(BlobId::from_bytes))?;
        let mut not_uploaded = 0;
        for id in &ids {
            if space == DiskSpace::Low && self.cx.settings.offsite {
                let sequence = sequence(self.db, *id)?.flatten();
                not_uploaded += u32::from(sequence > Some(self.counters.offsite));
            }
            self.release(*id)?;
            execute(self.db, "DELETE FROM blobs WHERE id = ?1", [id.to_bytes()])?;
        }
        if not_uploaded > 0 {
            tracing::error!(
                blobs = not_uploaded,
                "disk space is low, so deleted blobs are collected before their off-site backup; \
                 the times at which their objects existed cannot be restored"
            );
        }
        Ok(ids.len() == EXPIRE_BATCH)
    }
}
