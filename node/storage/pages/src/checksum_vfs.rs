//! A VFS that passes SQLite's reads and writes of pages through [`Checksums`].

#![allow(unsafe_code)]

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::{io, ptr, slice};

use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};

use crate::checksums::{Area, Checksums};
use crate::draft_vfs::{base, register_once};
use crate::page::PAGE_BYTES;
use crate::wal_file::{FRAME_BYTES, HEADER_BYTES};

#[repr(C)]
struct File {
    methods: *const sqlite3_io_methods,
    inner: *mut Inner,
}

struct Inner {
    real: Box<[u64]>,
    area: Area,
    checksums: Arc<Checksums>,
}

impl Inner {
    fn real(&mut self) -> *mut sqlite3_file {
        self.real.as_mut_ptr().cast()
    }

    /// The slot that contains a byte of the file.
    fn slot(&self, offset: i64) -> usize {
        match self.area {
            Area::Main => offset as usize / PAGE_BYTES,
            Area::Wal => ((offset as u64).saturating_sub(HEADER_BYTES) / FRAME_BYTES) as usize,
        }
    }
}

/// The name of this VFS over another one.
pub(crate) fn over(base: Option<&str>) -> rusqlite::Result<String> {
    register_once("checksum", base, |vfs| {
        vfs.szOsFile = vfs.szOsFile.max(size_of::<File>() as c_int);
        vfs.xOpen = Some(open);
        vfs.xDelete = Some(delete);
    })
}

unsafe extern "C" fn open(
    vfs: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `name` is null or a C string, and `file` is large enough for either VFS.
    unsafe {
        let base = base(vfs);
        (*file).pMethods = ptr::null();
        let Some(real_open) = (*base).xOpen else { return ffi::SQLITE_CANTOPEN };
        let path = if name.is_null() { &[] } else { CStr::from_ptr(name).to_bytes() };
        let wal_of = path.strip_suffix(b"-wal");
        let (area, main) = wal_of.map_or((Area::Main, path), |main| (Area::Wal, main));
        let main = Path::new(OsStr::from_bytes(main));
        let Some(checksums) = Checksums::of(main) else {
            return real_open(base, name, file, flags, out_flags);
        };
        let real = vec![0; ((*base).szOsFile as usize).div_ceil(8)].into_boxed_slice();
        let mut inner = Box::new(Inner { real, area, checksums });
        let code = real_open(base, name, inner.real(), flags, out_flags);
        if code == ffi::SQLITE_OK {
            file.cast::<File>().write(File { methods: &METHODS, inner: Box::into_raw(inner) });
        } else if main.try_exists().is_ok_and(|exists| !exists) {
            inner.checksums.report("its file is missing".to_owned());
        }
        code
    }
}

unsafe extern "C" fn delete(vfs: *mut sqlite3_vfs, name: *const c_char, sync: c_int) -> c_int {
    // SAFETY: the base gets SQLite's arguments.
    unsafe { (*base(vfs)).xDelete.map_or(ffi::SQLITE_IOERR, |it| it(base(vfs), name, sync)) }
}

/// # Safety
/// `file` has [`METHODS`] and is not closed.
unsafe fn inner<'a>(file: *mut sqlite3_file) -> &'a mut Inner {
    // SAFETY: `open` stored the pointer, and SQLite uses a file on one thread at a time.
    unsafe { &mut *(*file.cast::<File>()).inner }
}

/// # Safety
/// As [`inner`]. The reference is valid until the file is closed.
unsafe fn locate<'a>(file: *mut sqlite3_file, offset: i64) -> (&'a Checksums, Area, usize) {
    // SAFETY: the checksums are outside `Inner`, which later calls borrow again.
    unsafe {
        let inner = inner(file);
        (&*Arc::as_ptr(&inner.checksums), inner.area, inner.slot(offset))
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once.
    unsafe {
        let code = real_close(file);
        drop(Box::from_raw((*file.cast::<File>()).inner));
        code
    }
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    to: *mut c_void,
    count: c_int,
    at: i64,
) -> c_int {
    // SAFETY: SQLite passes an open file and `count` bytes, which a short read fills with zeros.
    unsafe {
        let (checksums, area, slot) = locate(file, at);
        let check = |code| match code {
            ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ => Ok(()),
            ffi::SQLITE_IOERR_CORRUPTFS => Err(checksums.report("a page is unreadable".to_owned())),
            _ => Err(io::ErrorKind::Other.into()),
        };
        let code = real_read(file, to, count, at);
        if check(code).is_err() || count as usize != PAGE_BYTES {
            return code;
        }
        let again = |image: &mut [u8]| check(real_read(file, image.as_mut_ptr().cast(), count, at));
        let image = slice::from_raw_parts_mut(to.cast(), PAGE_BYTES);
        match checksums.verify(area, slot, image, again) {
            Ok(()) => code,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => ffi::SQLITE_CORRUPT,
            Err(_) => ffi::SQLITE_IOERR_READ,
        }
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    from: *const c_void,
    count: c_int,
    at: i64,
) -> c_int {
    // SAFETY: SQLite passes an open file and `count` bytes.
    unsafe {
        let write = || real_write(file, from, count, at);
        if count as usize != PAGE_BYTES {
            return write();
        }
        let (checksums, area, slot) = locate(file, at);
        checksums.write(area, slot, slice::from_raw_parts(from.cast(), PAGE_BYTES), write)
    }
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, bytes: i64) -> c_int {
    // SAFETY: SQLite passes an open file.
    unsafe {
        let (checksums, area, slots) = locate(file, bytes);
        checksums.truncate(area, slots, || real_truncate(file, bytes))
    }
}

unsafe extern "C" fn shm_barrier(file: *mut sqlite3_file) {
    // SAFETY: SQLite passes an open file.
    unsafe {
        let real = inner(file).real();
        if let Some(barrier) = (*(*real).pMethods).xShmBarrier {
            barrier(real);
        }
    }
}

hand_on! {
    real_close = xClose();
    real_read = xRead(bytes: *mut c_void, count: c_int, offset: i64);
    real_write = xWrite(bytes: *const c_void, count: c_int, offset: i64);
    real_truncate = xTruncate(bytes: i64);
    sync = xSync(flags: c_int);
    file_size = xFileSize(size: *mut i64);
    lock = xLock(level: c_int);
    unlock = xUnlock(level: c_int);
    check_reserved_lock = xCheckReservedLock(out: *mut c_int);
    file_control = xFileControl(what: c_int, argument: *mut c_void);
    sector_size = xSectorSize();
    device_characteristics = xDeviceCharacteristics();
    shm_map = xShmMap(region: c_int, size: c_int, extend: c_int, out: *mut *mut c_void);
    shm_lock = xShmLock(offset: c_int, count: c_int, flags: c_int);
    shm_unmap = xShmUnmap(delete: c_int);
}

static METHODS: sqlite3_io_methods = sqlite3_io_methods {
    // Version 3 would allow memory-mapped reads, which bypass `read`.
    iVersion: 2,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: Some(file_size),
    xLock: Some(lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: Some(shm_map),
    xShmLock: Some(shm_lock),
    xShmBarrier: Some(shm_barrier),
    xShmUnmap: Some(shm_unmap),
    xFetch: None,
    xUnfetch: None,
};
