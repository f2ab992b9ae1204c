//! Finds files that an instance has written into its own folders.

pub(crate) mod data;

use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags};
use rustix::time::{ClockId, clock_gettime};

/// The entries to read before files are discarded.
pub const FULL_SCAN: usize = 200_000;
const MAX_DEPTH: usize = 16;
const MAX_PATH_CHARS: usize = 120;
/// A name with one of these words, such as `__pycache__` or `app.log.1`, is disposable.
const DISPOSABLE_WORDS: [&str; 20] = [
    "bootsnap",
    "cache",
    "cached",
    "caches",
    "celerybeat",
    "compiled",
    "lock",
    "locks",
    "log",
    "logs",
    "pid",
    "pids",
    "pyc",
    "pycache",
    "sess",
    "session",
    "sessions",
    "sock",
    "swp",
    "views",
];
const DISPOSABLE_NAMES: [&str; 6] =
    [".git", ".next", ".rung-runtime", ".venv", "node_modules", "nohup.out"];
const SYSTEM_PATHS: [&str; 4] = ["~/", "/etc/", "/run/", "/var/run/"];
/// The other folders of a start, with their paths in the app.
const OTHER_FOLDERS: [(&str, &str); 3] = [("home", "~/"), ("tmp0", "/tmp/"), ("tmp1", "/var/tmp/")];

/// The result of scanning one instance.
#[derive(Default, Debug)]
pub struct UnsavedScan {
    /// Printable paths, relative to the app's folder or absolute in an image.
    pub paths: Vec<String>,
    /// Those of the paths that are SQLite databases or their WALs.
    pub databases: Vec<String>,
    /// How many directory entries were read.
    pub visited: usize,
    max_entries: usize,
    since_ms: u64,
    /// What earlier starts have recognized as data. It counts as written, whatever its age.
    known: BTreeSet<PathBuf>,
    written: Vec<Written>,
}

/// One of [`UnsavedScan::paths`].
#[derive(Debug)]
struct Written {
    /// Relative to the folders of the start.
    path: PathBuf,
    /// As the app sees it.
    shown: String,
    is_database: bool,
}

/// Returns a `since_ms` for [`scan`] that covers all later writes and no earlier ones. The kernel
/// stamps files with a clock that lags by a tick or two, so this waits for that clock.
pub(crate) async fn begin_watching() -> u64 {
    let now_ms = |clock| {
        let now = clock_gettime(clock);
        u64::try_from(now.tv_sec * 1000 + now.tv_nsec / 1_000_000).unwrap_or_default()
    };
    let mut since_ms = now_ms(ClockId::Realtime) + 1;
    while now_ms(ClockId::RealtimeCoarse) < since_ms {
        tokio::time::sleep(Duration::from_millis(1)).await;
        // The clock may have been set back.
        since_ms = since_ms.min(now_ms(ClockId::Realtime) + 1);
    }
    since_ms
}

/// Lists the files in the folders of a start that were modified after `since_ms`. What an app
/// generates before it is healthy, it generates at every start. Blocks on the disk.
pub(crate) fn scan(
    private: &Path,
    is_image: bool,
    since_ms: u64,
    max_entries: usize,
) -> UnsavedScan {
    scan_with(private, is_image, since_ms, max_entries, BTreeSet::new())
}

/// Like [`scan`], for a start that has `known` data.
pub(crate) fn scan_with(
    private: &Path,
    is_image: bool,
    since_ms: u64,
    max_entries: usize,
    known: BTreeSet<PathBuf>,
) -> UnsavedScan {
    let mut scan = UnsavedScan { max_entries, since_ms, known, ..UnsavedScan::default() };
    for (folder, prefix) in [("app", if is_image { "/" } else { "" })].iter().chain(&OTHER_FOLDERS)
    {
        scan.visit(CWD, private.join(folder), Path::new(folder), prefix);
    }
    scan
}

impl UnsavedScan {
    /// The app can replace any directory with a link at any time, so each is opened by descriptor.
    fn visit(
        &mut self,
        parent: BorrowedFd<'_>,
        name: impl rustix::path::Arg,
        folder: &Path,
        prefix: &str,
    ) {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Ok(directory) = rustix::fs::openat(parent, name, flags, Mode::empty()) else { return };
        for entry in Dir::read_from(&directory).into_iter().flatten().map_while(Result::ok) {
            if self.visited >= self.max_entries {
                return;
            }
            self.visited += 1;
            let name = entry.file_name().to_string_lossy();
            let path = format!("{prefix}{}", name.replace(char::is_control, "?"));
            let relative = folder.join(OsStr::from_bytes(entry.file_name().to_bytes()));
            if is_disposable(&name) {
                continue;
            }
            let stat = rustix::fs::statat(&directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW);
            let Ok(stat) = stat else { continue };
            let modified_ms =
                i128::from(stat.st_mtime) * 1000 + i128::from(stat.st_mtime_nsec) / 1_000_000;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory if prefix.matches('/').count() < MAX_DEPTH => {
                    self.visit(directory.as_fd(), entry.file_name(), &relative, &(path + "/"));
                }
                FileType::RegularFile
                    if stat.st_size > 0
                        && (modified_ms >= self.since_ms.into()
                            || data::is_within(&relative, &self.known)) =>
                {
                    // A database consists of whole pages. Its latest writes may be only in its WAL.
                    let is_database = name.ends_with("-wal")
                        || stat.st_size % 512 == 0
                            && is_sqlite(directory.as_fd(), entry.file_name());
                    self.databases.extend(is_database.then(|| shorten(&path)));
                    if is_database || !is_temporary(&path) {
                        self.paths.push(shorten(&path));
                        self.written.push(Written { path: relative, shown: path, is_database });
                    }
                }
                _ => {}
            }
        }
    }
}

fn shorten(path: &str) -> String {
    path.chars().take(MAX_PATH_CHARS).collect()
}

fn is_sqlite(directory: BorrowedFd<'_>, name: &CStr) -> bool {
    let (flags, mut header) = (OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, [0_u8; 16]);
    let Ok(file) = rustix::fs::openat(directory, name, flags, Mode::empty()) else { return false };
    rustix::io::read(file, &mut header).is_ok() && header == *b"SQLite format 3\0"
}

/// Whether a path is in a temporary, home or system directory. Only databases are reported there.
pub fn is_temporary(path: &str) -> bool {
    has_word(path, &["temp", "tmp"]) || SYSTEM_PATHS.iter().any(|dir| path.starts_with(dir))
}

fn is_disposable(name: &str) -> bool {
    matches!(name, "." | "..")
        || DISPOSABLE_NAMES.contains(&name)
        || has_word(name, &DISPOSABLE_WORDS)
}

/// Whether a path has one of `words` between its non-letters, in any case.
pub fn has_word(path: &str, words: &[&str]) -> bool {
    let lower = path.to_ascii_lowercase();
    lower.split(|c: char| !c.is_ascii_alphabetic()).any(|word| words.contains(&word))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[tokio::test]
    async fn a_write_of_the_first_request_is_reported_and_one_of_the_startup_is_not() {
        for _ in 0..20 {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("app")).unwrap();
            fs::write(dir.path().join("app/generated"), "x").unwrap();
            let since_ms = begin_watching().await;
            fs::write(dir.path().join("app/upload"), "x").unwrap();
            assert_eq!(scan(dir.path(), false, since_ms, FULL_SCAN).paths, ["upload"]);
        }
    }

    #[test]
    fn only_recent_files_that_look_like_data_are_reported() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data = ["blog/catalog.pdf", "db.sqlite3", "etc/site.ini", "media/a\nb.jpg"];
        let disposable = ["a/__pycache__/a.pyc", "tmp/x", "var/cache/x", "app.log.1", "puma.pid"];
        for path in data.iter().chain(&disposable).chain(&["static/old.css"]) {
            let path = dir.path().join("app").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        let old = fs::File::open(dir.path().join("app/static/old.css")).unwrap();
        old.set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::write(outside.path().join("secret"), "x").unwrap();
        symlink(outside.path(), dir.path().join("app/link")).unwrap();
        let paths = |is_image| {
            let mut paths = scan(dir.path(), is_image, 1000, FULL_SCAN).paths;
            paths.sort();
            paths
        };
        assert_eq!(
            paths(false),
            ["blog/catalog.pdf", "db.sqlite3", "etc/site.ini", "media/a?b.jpg"]
        );
        assert_eq!(paths(true), ["/blog/catalog.pdf", "/db.sqlite3", "/media/a?b.jpg"]);

        fs::create_dir(dir.path().join("tmp0")).unwrap();
        fs::write(dir.path().join("tmp0/bills"), b"SQLite format 3\0".repeat(32)).unwrap();
        fs::write(dir.path().join("tmp0/part.jpg"), "x").unwrap();
        assert_eq!(paths(false)[..2], ["/tmp/bills", "blog/catalog.pdf"]);
    }
}
