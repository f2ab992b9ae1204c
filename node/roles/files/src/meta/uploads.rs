//! Multipart uploads.

use md5::{Digest, Md5};
use rung_bucket::{
    Attributes, BucketError, Condition, MAX_PAGE, MIN_PART_BYTES, NewObject, Object, Part, Upload,
};
use rung_proto::encoding;
use rusqlite::{Connection, params};

use super::{
    Extents, Writer, decoded, execute, int, key, prefix_end, select_all, select_one, uint,
};
use crate::protocol::{NewContent, Refusal, UploadName};

/// An upload has up to 10,000 parts.
const EXPIRE_BATCH: usize = 10;

fn attributes(db: &Connection, upload: &UploadName) -> Result<Attributes, Refusal> {
    let sql = "SELECT attributes FROM uploads WHERE key = ?1 AND id = ?2";
    let found =
        select_one(db, sql, params![upload.key.as_bytes(), upload.id], |row| decoded(row, 0));
    Ok(found?.ok_or(BucketError::NoSuchUpload)?)
}

fn part(db: &Connection, id: &str, number: u32) -> rusqlite::Result<Option<(String, Extents)>> {
    let sql = "SELECT etag, extents FROM parts WHERE upload = ?1 AND number = ?2";
    select_one(db, sql, params![id, number], |row| Ok((row.get(0)?, decoded(row, 1)?)))
}

fn limit(max: usize) -> i64 {
    max.min(MAX_PAGE + 1) as i64
}

pub(super) fn list_parts(
    db: &Connection,
    upload: &UploadName,
    after: u32,
    max: usize,
) -> Result<Vec<Part>, Refusal> {
    attributes(db, upload)?;
    let sql = "SELECT number, size, etag, modified FROM parts
        WHERE upload = ?1 AND number > ?2 ORDER BY number LIMIT ?3";
    Ok(select_all(db, sql, params![upload.id, after, limit(max)], |row| {
        let (number, etag) = (row.get(0)?, row.get(2)?);
        Ok(Part { number, size: uint(row, 1)?, etag, modified_ms: uint(row, 3)? })
    })?)
}

pub(super) fn list(
    db: &Connection,
    prefix: &str,
    after: &UploadName,
    max: usize,
) -> rusqlite::Result<Vec<Upload>> {
    let (first, id) = (after.key.as_str(), after.id.as_str()).max((prefix, ""));
    let sql = "SELECT key, id, created FROM uploads
        WHERE (key, id) > (?1, ?2) AND key < ?3 ORDER BY key, id LIMIT ?4";
    select_all(db, sql, params![first.as_bytes(), id, prefix_end(prefix), limit(max)], |row| {
        Ok(Upload { key: key(row, 0)?, id: row.get(1)?, created_ms: uint(row, 2)? })
    })
}

impl Writer<'_> {
    pub(super) fn create_upload(
        &mut self,
        key: &str,
        attributes: &Attributes,
    ) -> Result<Upload, Refusal> {
        // Ids sort by age, and cannot be guessed.
        let id = format!("{:016x}{:016x}", self.next_number(), rand::random::<u64>());
        let row = params![key.as_bytes(), id, int(self.cx.now_ms), encoding::encode(attributes)];
        execute(self.db, "INSERT INTO uploads VALUES (?1, ?2, ?3, ?4)", row)?;
        self.counters.unfinished += 1;
        Ok(Upload { key: key.to_owned(), id, created_ms: self.cx.now_ms })
    }

    pub(super) fn put_part(
        &mut self,
        upload: &UploadName,
        number: u32,
        etag: &str,
        content: &NewContent,
    ) -> Result<Part, Refusal> {
        attributes(self.db, upload)?;
        let extents = self.store(content)?;
        self.add_reference(&extents)?;
        match part(self.db, &upload.id, number)? {
            Some((_, replaced)) => self.remove_reference(&replaced)?,
            None => self.counters.unfinished += 1,
        }
        let (size, modified_ms) = (extents.size(), self.cx.now_ms);
        let row = params![
            upload.id,
            number,
            int(size),
            etag,
            int(modified_ms),
            encoding::encode(&extents)
        ];
        execute(self.db, "INSERT OR REPLACE INTO parts VALUES (?1, ?2, ?3, ?4, ?5, ?6)", row)?;
        Ok(Part { number, size, etag: etag.to_owned(), modified_ms })
    }

    pub(super) fn complete_upload(
        &mut self,
        upload: &UploadName,
        parts: &[(u32, String)],
        condition: &Condition,
    ) -> Result<Object, Refusal> {
        let attributes = attributes(self.db, upload)?;
        let (mut whole, mut digests) = (Extents::default(), Md5::new());
        for (index, (number, expected)) in parts.iter().enumerate() {
            let found = part(self.db, &upload.id, *number)?.filter(|(etag, _)| etag == expected);
            let invalid = || BucketError::InvalidPart(*number);
            let (etag, extents) = found.ok_or_else(invalid)?;
            if index + 1 < parts.len() && extents.size() < MIN_PART_BYTES {
                return Err(BucketError::PartTooSmall(*number).into());
            }
            digests.update(u128::from_str_radix(&etag, 16).map_err(|_| invalid())?.to_be_bytes());
            // Only the last part can be small enough to be inline.
            whole.blobs.extend(extents.blobs);
            whole.inline = extents.inline;
        }
        let etag =
            format!("{:032x}-{}", u128::from_be_bytes(digests.finalize().into()), parts.len());
        let new =
            NewObject { attributes, condition: condition.clone(), ..NewObject::new(&upload.key) };
        let object = self.insert(&new, etag, &whole)?;
        self.abort_upload(upload)?;
        Ok(object)
    }

    pub(super) fn abort_upload(&mut self, upload: &UploadName) -> Result<(), Refusal> {
        let sql = "DELETE FROM uploads WHERE key = ?1 AND id = ?2";
        if execute(self.db, sql, params![upload.key.as_bytes(), upload.id])? == 0 {
            return Err(BucketError::NoSuchUpload.into());
        }
        let db = self.db;
        let mut parts = db.prepare_cached("SELECT extents FROM parts WHERE upload = ?1")?;
        for extents in parts.query_map([&upload.id], |row| decoded(row, 0))? {
            self.remove_reference(&extents?)?;
        }
        let deleted = execute(db, "DELETE FROM parts WHERE upload = ?1", [&upload.id])?;
        self.counters.unfinished -= 1 + deleted as u64;
        Ok(())
    }

    pub(super) fn expire_uploads(&mut self) -> Result<bool, Refusal> {
        let sql = "SELECT key, id FROM uploads WHERE created <= ?1 LIMIT ?2";
        let bounds = [self.ago(self.cx.limits.unfinished_upload), EXPIRE_BATCH as i64];
        let expired = select_all(self.db, sql, bounds, |row| {
            Ok(UploadName { key: key(row, 0)?, id: row.get(1)? })
        })?;
        expired.iter().try_for_each(|upload| self.abort_upload(upload))?;
        Ok(expired.len() == EXPIRE_BATCH)
    }
}
