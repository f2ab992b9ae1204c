//! Writes in place, which find an object by its version and preserve that version.

use md5::{Digest, Md5};
use rung_bucket::{BucketError, FileId, FileWrite, MAX_PARTS, Object};
use rung_proto::encoding;
use rusqlite::{Connection, params};

use super::{Extents, MAX_INLINE_BYTES, Writer, execute, int, key, objects, select_one};
use crate::bucket::{check_object, hex};
use crate::protocol::{NewContent, Refusal};

/// The tables of cluster format 14. `renamed` has the current key of each renamed object.
pub(super) const SCHEMA: &str = "
    CREATE TABLE renamed(version INTEGER PRIMARY KEY, key BLOB);
    CREATE TABLE leases(id INTEGER PRIMARY KEY, renewed INTEGER);
    CREATE TABLE locks(
        lease INTEGER, token INTEGER, version INTEGER, is_exclusive INTEGER,
        PRIMARY KEY (lease, token)) WITHOUT ROWID;
    CREATE INDEX locks_version ON locks(version);
    CREATE INDEX blobs_staged ON blobs(size) WHERE sequence IS NULL";

/// Twice the limit of one body, so that short appends produce blobs above that limit.
const MAX_APPENDED_INLINE_BYTES: usize = 2 * MAX_INLINE_BYTES as usize;

pub(super) fn has_tables(db: &Connection) -> rusqlite::Result<bool> {
    db.prepare_cached("SELECT 1 FROM sqlite_schema WHERE name = 'renamed'")?.exists([])
}

pub(crate) fn open(db: &Connection, file: &FileId) -> rusqlite::Result<Option<(Object, Extents)>> {
    let mut found = objects::get(db, &file.key)?.filter(|it| it.version == file.version);
    let sql = "SELECT key FROM renamed WHERE version = ?1";
    if found.is_none()
        && has_tables(db)?
        && let Some(key) = select_one(db, sql, [int(file.version)], |row| key(row, 0))?
    {
        found = objects::get(db, &key)?;
    }
    found.map(|object| objects::with_extents(db, object)).transpose()
}

impl Extents {
    /// Whether `content` can follow without moving the inline bytes into a blob first.
    pub fn can_append(&self, content: &NewContent) -> bool {
        let fits = self.inline.len() + content.inline.len() <= MAX_APPENDED_INLINE_BYTES;
        self.inline.is_empty() || content.blobs.is_empty() && fits
    }
}

impl Writer<'_> {
    pub(super) fn write_file(
        &mut self,
        write: &FileWrite,
        md5: [u8; 16],
        content: &NewContent,
    ) -> Result<(Object, Extents), Refusal> {
        write.lease.map(|lease| self.renew_lease(lease)).transpose()?;
        let (mut object, mut extents) =
            open(self.db, &write.file)?.ok_or(BucketError::NoSuchKey)?;
        if write.expected_etag.as_ref().is_some_and(|etag| *etag != object.etag) {
            return Err(BucketError::PreconditionFailed.into());
        }
        if !write.appends {
            self.remove_reference(&std::mem::take(&mut extents))?;
        } else if !extents.can_append(content) {
            return Err(Refusal::retry("the file changed while an append was prepared"));
        }
        let added = self.store(content)?;
        self.add_reference(&added)?;
        if !write.appends || added.size() > 0 {
            rung_bucket::remove_checksums(&mut object.attributes);
        }
        if !write.appends || object.size == 0 {
            object.etag = hex(md5);
        } else if added.size() > 0 {
            // As after a multipart upload, the suffix shows S3 clients that this is not an MD5.
            let chained = Md5::new_with_prefix(&object.etag).chain_update(md5).finalize();
            object.etag = format!("{}-2", hex(chained.into()));
        }
        extents.blobs.extend(added.blobs);
        extents.inline = [extents.inline, added.inline].concat().into();
        (object.size, object.modified_ms) = (extents.size(), self.cx.now_ms);
        object.attributes.extend(write.attributes.clone());
        check_object(&object.key, &object.attributes, None)?;
        let sql = "UPDATE objects SET size = ?2, etag = ?3, modified = ?4, attributes = ?5
            WHERE key = ?1";
        let row = params![
            object.key.as_bytes(),
            int(object.size),
            object.etag,
            int(object.modified_ms),
            encoding::encode(&object.attributes),
        ];
        execute(self.db, sql, row)?;
        self.set_extents(object.version, &extents)?;
        Ok((object, extents))
    }

    /// Replaces the last extents of a file with one blob that has the same bytes.
    pub(super) fn compact(
        &mut self,
        file: &FileId,
        suffix: &Extents,
        content: &NewContent,
    ) -> Result<(), Refusal> {
        let (_, mut extents) = open(self.db, file)?.ok_or(BucketError::NoSuchKey)?;
        if extents.inline != suffix.inline || !extents.blobs.ends_with(&suffix.blobs) {
            return Err(BucketError::PreconditionFailed.into());
        }
        let merged = self.store(content)?;
        self.remove_reference(suffix)?;
        self.add_reference(&merged)?;
        extents.blobs.truncate(extents.blobs.len() - suffix.blobs.len());
        extents.blobs.extend(merged.blobs);
        extents.inline = merged.inline;
        self.set_extents(file.version, &extents)
    }

    fn set_extents(&self, version: u64, extents: &Extents) -> Result<(), Refusal> {
        if extents.blobs.len() > MAX_PARTS as usize {
            return Err(BucketError::TooLarge.into());
        }
        let sql = "UPDATE contents SET extents = ?2 WHERE version = ?1";
        execute(self.db, sql, params![int(version), encoding::encode(extents)])?;
        Ok(())
    }
}
