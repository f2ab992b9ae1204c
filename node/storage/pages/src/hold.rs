//! What keeps other processes from ending a database that is in use.
//!
//! Whoever closes a database of SQLite as the last one copies the `-wal` into the main
//! file and removes it. SQLite sees by a lock on the main file whether it is the last; but
//! that lock is the process's, and gone as soon as the process closes any descriptor of
//! the file, such as one it has read pages through. The lock taken here belongs to an open
//! file instead: it stays until the last descriptor of that file is closed, and no other
//! can end it.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, Instant};

/// Where SQLite locks a main file: a byte that announces an exclusive lock, one that
/// reserves it, and 510 of which readers lock all.
const SHARED_FIRST: libc::off_t = 0x4000_0000 + 2;
const SHARED_BYTES: libc::off_t = 510;
/// Whoever closes a database holds it alone for as long as the copying takes.
const PATIENCE: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(5);

/// Opens a main file for reading, and marks it as in use for as long as the file, or a
/// duplicate of it, is open.
///
/// # Errors
/// The file cannot be opened, or another process keeps it for itself.
pub(crate) fn open_held(main: &Path) -> io::Result<File> {
    let file = File::open(main)?;
    let until = Instant::now() + PATIENCE;
    loop {
        match set_lock(&file, libc::F_RDLCK) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < until => {
                std::thread::sleep(ASK_AGAIN);
            }
            held => return held.map(|()| file),
        }
    }
}

/// Removes the lock of [`open_held`]. Closing the file is not enough, because a child process has
/// a duplicate of every descriptor between `fork` and `exec`.
pub(crate) fn release(file: &File) -> io::Result<()> {
    set_lock(file, libc::F_UNLCK)
}

fn set_lock(file: &File, kind: libc::c_int) -> io::Result<()> {
    // SAFETY: all zero is a value of this C struct.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    (lock.l_start, lock.l_len) = (SHARED_FIRST, SHARED_BYTES);
    // SAFETY: the descriptor is open while `file` is borrowed, and the lock is read only
    // during the call.
    let done = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
