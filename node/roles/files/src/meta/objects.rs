//! Objects: lookups, writes, deletes and renames.

use rung_bucket::{BucketError, Condition, MAX_KEY_BYTES, NewObject, Object};
use rung_proto::encoding;
use rusqlite::{Connection, Row, params};

use super::{
    Extents, Writer, decoded, execute, int, key, prefix_end, select_all, select_one, uint,
};
use crate::protocol::{NewContent, Refusal};

/// The limit of the keys that `rename_prefix` moves. Other writes wait for its transaction.
pub const MAX_RENAME_KEYS: usize = 20_000;

pub(super) const SELECT_RANGE: &str = "SELECT key, size, etag, modified, version, attributes
    FROM objects WHERE key >= ?1 AND key < ?2 ORDER BY key";

pub(super) fn object(row: &Row<'_>) -> rusqlite::Result<Object> {
    Ok(Object {
        key: key(row, 0)?,
        size: uint(row, 1)?,
        etag: row.get(2)?,
        modified_ms: uint(row, 3)?,
        version: uint(row, 4)?,
        attributes: decoded(row, 5)?,
    })
}

pub(super) fn get(db: &Connection, key: &str) -> rusqlite::Result<Option<Object>> {
    let sql = "SELECT key, size, etag, modified, version, attributes FROM objects WHERE key = ?1";
    select_one(db, sql, [key.as_bytes()], object)
}

/// Up to `max` objects whose keys sort after `after`.
pub(crate) fn after(db: &Connection, after: &str, max: usize) -> rusqlite::Result<Vec<Object>> {
    let range = [[after.as_bytes(), &[0]].concat(), prefix_end("")];
    db.prepare_cached(SELECT_RANGE)?.query_map(range, object)?.take(max).collect()
}

pub(crate) fn with_extents(db: &Connection, object: Object) -> rusqlite::Result<(Object, Extents)> {
    let mut statement = db.prepare_cached("SELECT extents FROM contents WHERE version = ?1")?;
    let extents = statement.query_row([int(object.version)], |row| decoded(row, 0))?;
    Ok((object, extents))
}

fn check(condition: &Condition, existing: Option<&Object>) -> Result<(), BucketError> {
    match (condition, existing) {
        (Condition::Any, _) | (Condition::Absent, None) | (Condition::Present, Some(_)) => Ok(()),
        (Condition::Etag(etag), Some(object)) if *etag == object.etag => Ok(()),
        (Condition::Present | Condition::Etag(_), None) => Err(BucketError::NoSuchKey),
        _ => Err(BucketError::PreconditionFailed),
    }
}

impl Writer<'_> {
    pub(super) fn put(&mut self, new: &NewObject, content: &NewContent) -> Result<Object, Refusal> {
        let extents = self.store(content)?;
        self.insert(new, String::new(), &extents)
    }

    pub(super) fn copy(
        &mut self,
        from: &str,
        version: u64,
        to: &NewObject,
    ) -> Result<Object, Refusal> {
        let source = get(self.db, from)?.filter(|source| source.version == version);
        let source = source.filter(|it| to.etag.as_ref().is_none_or(|etag| *etag == it.etag));
        let source = source.ok_or(BucketError::PreconditionFailed)?;
        let (source, extents) = with_extents(self.db, source)?;
        self.insert(to, source.etag, &extents)
    }

    /// Creates or replaces an object. `etag` applies unless `new` has one.
    pub(super) fn insert(
        &mut self,
        new: &NewObject,
        etag: String,
        extents: &Extents,
    ) -> Result<Object, Refusal> {
        self.remove(&new.key, &new.condition)?;
        self.add_reference(extents)?;
        let object = Object {
            key: new.key.clone(),
            size: extents.size(),
            etag: new.etag.clone().unwrap_or(etag),
            modified_ms: new.modified_ms.unwrap_or(self.cx.now_ms),
            version: self.next_number(),
            attributes: new.attributes.clone(),
        };
        let row = params![
            object.key.as_bytes(),
            int(object.size),
            object.etag,
            int(object.modified_ms),
            int(object.version),
            encoding::encode(&object.attributes),
        ];
        execute(self.db, "INSERT INTO objects VALUES (?1, ?2, ?3, ?4, ?5, ?6)", row)?;
        let row = params![int(object.version), encoding::encode(extents)];
        execute(self.db, "INSERT INTO contents VALUES (?1, ?2)", row)?;
        self.counters.objects += 1;
        Ok(object)
    }

    fn remove(&mut self, key: &str, condition: &Condition) -> Result<(), Refusal> {
        let existing = get(self.db, key)?;
        check(condition, existing.as_ref())?;
        let Some(object) = existing else { return Ok(()) };
        let (object, extents) = with_extents(self.db, object)?;
        self.remove_reference(&extents)?;
        execute(self.db, "DELETE FROM objects WHERE key = ?1", [key.as_bytes()])?;
        execute(self.db, "DELETE FROM contents WHERE version = ?1", [int(object.version)])?;
        execute(self.db, "DELETE FROM renamed WHERE version = ?1", [int(object.version)])?;
        self.counters.objects -= 1;
        Ok(())
    }

    pub(super) fn delete(&mut self, keys: &[String], condition: &Condition) -> Result<(), Refusal> {
        keys.iter().try_for_each(|key| self.remove(key, condition))
    }

    pub(super) fn rename(
        &mut self,
        from: &str,
        to: &str,
        condition: &Condition,
    ) -> Result<(), Refusal> {
        let source = get(self.db, from)?.ok_or(BucketError::NoSuchKey)?;
        if from == to {
            return Ok(check(condition, Some(&source))?);
        }
        self.remove(to, condition)?;
        self.move_key(from, to)
    }

    fn move_key(&self, from: &str, to: &str) -> Result<(), Refusal> {
        if to.len() > MAX_KEY_BYTES {
            return Err(BucketError::InvalidKey.into());
        }
        let sql = "UPDATE objects SET key = ?2 WHERE key = ?1";
        execute(self.db, sql, [from.as_bytes(), to.as_bytes()])?;
        let sql = "REPLACE INTO renamed SELECT version, key FROM objects WHERE key = ?1";
        execute(self.db, sql, [to.as_bytes()])?;
        Ok(())
    }

    pub(super) fn rename_prefix(&mut self, from: &str, to: &str) -> Result<(), Refusal> {
        let sql = "SELECT key FROM objects WHERE key >= ?1 AND key < ?2 ORDER BY key LIMIT ?3";
        let range = params![from.as_bytes(), prefix_end(from), MAX_RENAME_KEYS as i64 + 1];
        let keys = select_all(self.db, sql, range, |row| key(row, 0))?;
        self.check_empty(to)?;
        if keys.len() > MAX_RENAME_KEYS {
            let why = format!("a rename moves at most {MAX_RENAME_KEYS} keys; move them in parts");
            return Err(BucketError::InvalidArgument(why).into());
        }
        if keys.first().is_some_and(|first| first == from) {
            self.remove(to, &Condition::Any)?;
        }
        keys.iter().try_for_each(|key| self.move_key(key, &format!("{to}{}", &key[from.len()..])))
    }

    pub(super) fn remove_prefix(&mut self, prefix: &str) -> Result<(), Refusal> {
        self.check_empty(prefix)?;
        self.remove(prefix, &Condition::Any)
    }

    fn check_empty(&self, prefix: &str) -> Result<(), Refusal> {
        let sql = "SELECT 1 FROM objects WHERE key > ?1 AND key < ?2";
        match select_one(self.db, sql, params![prefix.as_bytes(), prefix_end(prefix)], |_| Ok(()))?
        {
            Some(()) => Err(BucketError::NotEmpty.into()),
            None => Ok(()),
        }
    }
}
