//! SQLite's pre-update hook, which serves both the lock log and a mirror's tracker.
//!
//! The update hook misses `WITHOUT ROWID` tables, truncation and old keys. `rusqlite` offers the
//! pre-update hook only with libclang as a build prerequisite.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};

use super::log::{LockLog, Log, Row};
use super::observer::KeyValue;

type Hook = unsafe extern "C" fn(
    *mut c_void,
    *mut ffi::sqlite3,
    c_int,
    *const c_char,
    *const c_char,
    i64,
    i64,
);
type Getter = unsafe extern "C" fn(*mut ffi::sqlite3, c_int, *mut *mut ffi::sqlite3_value) -> c_int;

unsafe extern "C" {
    fn sqlite3_preupdate_hook(
        db: *mut ffi::sqlite3,
        hook: Option<Hook>,
        data: *mut c_void,
    ) -> *mut c_void;
    fn sqlite3_preupdate_old(
        db: *mut ffi::sqlite3,
        column: c_int,
        value: *mut *mut ffi::sqlite3_value,
    ) -> c_int;
    fn sqlite3_preupdate_new(
        db: *mut ffi::sqlite3,
        column: c_int,
        value: *mut *mut ffi::sqlite3_value,
    ) -> c_int;
}

impl LockLog {
    /// Schema changes take no row locks. Without the hook, `TRUNCATE` need not visit each row.
    pub fn set_paused(&self, connection: &Connection, is_paused: bool) {
        let mut log = self.0.lock();
        log.is_paused = is_paused;
        let hook = (!is_paused || log.observer.is_some()).then_some(on_change as Hook);
        let data = Arc::as_ptr(&self.0).cast_mut().cast();
        // SAFETY: the connection is open, and its function `rung_lock` keeps `data` alive.
        unsafe { sqlite3_preupdate_hook(connection.handle(), hook, data) };
    }
}

unsafe extern "C" fn on_change(
    data: *mut c_void,
    db: *mut ffi::sqlite3,
    action: c_int,
    schema: *const c_char,
    table: *const c_char,
    old_rowid: i64,
    new_rowid: i64,
) {
    // SAFETY: `data` is the live log, and SQLite passes two terminated strings.
    let (log, schema, table) =
        unsafe { (&*data.cast::<Mutex<Log>>(), CStr::from_ptr(schema), CStr::from_ptr(table)) };
    let table = table.to_string_lossy();
    if schema != c"main" || table.starts_with("sqlite_") {
        return;
    }
    // SAFETY: this is the hook of `db`, and no value outlives it.
    let old = |column| unsafe { read(sqlite3_preupdate_old, db, column) };
    // SAFETY: as above.
    let new = |column| unsafe { read(sqlite3_preupdate_new, db, column) };
    let old = (action != ffi::SQLITE_INSERT).then_some::<Row<'_, '_>>((old_rowid, &old));
    let new = (action != ffi::SQLITE_DELETE).then_some::<Row<'_, '_>>((new_rowid, &new));
    let mut log = log.lock();
    if let Some(observer) = &log.observer {
        for (rowid, value) in [old, new].into_iter().flatten() {
            observer.record(&table, rowid, &|column| value(column).map(KeyValue::new));
        }
    }
    // Transactions do not wait for each other at sequences and other internal tables.
    if !log.is_paused && !table.starts_with("_rung_") {
        log.write(&table, old, new);
    }
}

/// # Safety
/// The pre-update hook of `db` must be running on this thread, for all of `'v`.
unsafe fn read<'v>(getter: Getter, db: *mut ffi::sqlite3, column: c_int) -> Option<ValueRef<'v>> {
    let mut value = null_mut();
    // SAFETY: SQLite checks the column. The value and its bytes are valid until the hook returns.
    unsafe {
        if getter(db, column, &raw mut value) != ffi::SQLITE_OK {
            return None;
        }
        let bytes = || {
            let start = ffi::sqlite3_value_blob(value).cast::<u8>();
            match usize::try_from(ffi::sqlite3_value_bytes(value)).ok()? {
                0 => Some(&[][..]),
                _ if start.is_null() => None,
                length => Some(std::slice::from_raw_parts(start, length)),
            }
        };
        Some(match ffi::sqlite3_value_type(value) {
            ffi::SQLITE_INTEGER => ValueRef::Integer(ffi::sqlite3_value_int64(value)),
            ffi::SQLITE_FLOAT => ValueRef::Real(ffi::sqlite3_value_double(value)),
            ffi::SQLITE_TEXT => ValueRef::Text(bytes()?),
            ffi::SQLITE_BLOB => ValueRef::Blob(bytes()?),
            _ => ValueRef::Null,
        })
    }
}
