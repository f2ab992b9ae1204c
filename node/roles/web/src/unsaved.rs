//! Finds files that an instance has written into its own folder, which a restart discards.

use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags};

const MAX_ENTRIES: usize = 5000;
const MAX_DEPTH: usize = 16;
const MAX_PATH_CHARS: usize = 120;
/// A name with one of these words, such as `__pycache__` or `app.log.1`, is disposable.
const DISPOSABLE_WORDS: [&str; 22] = [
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
    "temp",
    "tmp",
    "views",
];
const DISPOSABLE_NAMES: [&str; 6] =
    [".git", ".next", ".rung-runtime", ".venv", "node_modules", "nohup.out"];
/// The node and the image's entry point write to these at every start.
const IMAGE_SYSTEM_PATHS: [&str; 3] = ["/etc", "/run", "/var/run"];

/// The result of scanning one instance.
#[derive(Default, Debug)]
pub struct UnsavedScan {
    /// Printable paths, relative to the app's folder or absolute in an image.
    pub paths: Vec<String>,
    /// Those of the paths that are SQLite databases.
    pub databases: Vec<String>,
    /// How many directory entries were read.
    pub visited: usize,
}

/// Lists the files below `folder` that were modified after `since_ms`. What an app generates
/// before it is healthy, it generates at every start. Blocks on the disk.
pub(crate) fn scan(folder: &Path, is_image: bool, since_ms: u64) -> UnsavedScan {
    let mut scan = UnsavedScan::default();
    scan.visit(CWD, folder, if is_image { "/" } else { "" }, since_ms);
    scan
}

impl UnsavedScan {
    /// The app can replace any directory with a link at any time, so each is opened by descriptor.
    fn visit(
        &mut self,
        parent: BorrowedFd<'_>,
        name: impl rustix::path::Arg,
        prefix: &str,
        since_ms: u64,
    ) {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Ok(directory) = rustix::fs::openat(parent, name, flags, Mode::empty()) else { return };
        for entry in Dir::read_from(&directory).into_iter().flatten().map_while(Result::ok) {
            if self.visited >= MAX_ENTRIES {
                return;
            }
            self.visited += 1;
            let name = entry.file_name().to_string_lossy();
            let path = format!("{prefix}{}", name.replace(char::is_control, "?"));
            if is_disposable(&name) || IMAGE_SYSTEM_PATHS.contains(&path.as_str()) {
                continue;
            }
            let stat = rustix::fs::statat(&directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW);
            let Ok(stat) = stat else { continue };
            let modified_ms =
                i128::from(stat.st_mtime) * 1000 + i128::from(stat.st_mtime_nsec) / 1_000_000;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory if prefix.matches('/').count() < MAX_DEPTH => {
                    self.visit(directory.as_fd(), entry.file_name(), &(path + "/"), since_ms);
                }
                FileType::RegularFile if stat.st_size > 0 && modified_ms >= since_ms.into() => {
                    let path: String = path.chars().take(MAX_PATH_CHARS).collect();
                    // A database consists of whole pages.
                    if stat.st_size % 512 == 0 && is_sqlite(directory.as_fd(), entry.file_name()) {
                        self.databases.push(path.clone());
                    }
                    self.paths.push(path);
                }
                _ => {}
            }
        }
    }
}

fn is_sqlite(directory: BorrowedFd<'_>, name: &CStr) -> bool {
    let (flags, mut header) = (OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, [0_u8; 16]);
    let Ok(file) = rustix::fs::openat(directory, name, flags, Mode::empty()) else { return false };
    rustix::io::read(file, &mut header).is_ok() && header == *b"SQLite format 3\0"
}

fn is_disposable(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let mut words = lower.split(|c: char| !c.is_ascii_alphabetic());
    matches!(name, "." | "..")
        || DISPOSABLE_NAMES.contains(&name)
        || words.any(|word| DISPOSABLE_WORDS.contains(&word))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_recent_files_that_look_like_data_are_reported() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data = ["blog/catalog.pdf", "db.sqlite3", "etc/site.ini", "media/a\nb.jpg"];
        let disposable = ["a/__pycache__/a.pyc", "tmp/x", "var/cache/x", "app.log.1", "puma.pid"];
        for path in data.iter().chain(&disposable).chain(&["static/old.css"]) {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        let old = fs::File::open(dir.path().join("static/old.css")).unwrap();
        old.set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::write(outside.path().join("secret"), "x").unwrap();
        symlink(outside.path(), dir.path().join("link")).unwrap();
        let paths = |is_image| {
            let mut paths = scan(dir.path(), is_image, 1000).paths;
            paths.sort();
            paths
        };
        assert_eq!(
            paths(false),
            ["blog/catalog.pdf", "db.sqlite3", "etc/site.ini", "media/a?b.jpg"]
        );
        assert_eq!(paths(true), ["/blog/catalog.pdf", "/db.sqlite3", "/media/a?b.jpg"]);
    }
}
