//! Decides which written files pass from one start of a lone instance to the next.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::{UnsavedScan, Written, has_word};

/// The suffixes of the files that belong to a SQLite database.
pub(crate) const COMPANIONS: [&str; 3] = ["-wal", "-journal", "-shm"];
const UPLOAD_DIRECTORY_WORDS: [&str; 5] = ["attachments", "media", "storage", "upload", "uploads"];
/// Files that are complete on their own. A part of a database server's directory is not.
const FILE_WORDS: [&str; 10] =
    ["db", "docx", "gif", "jpeg", "jpg", "pdf", "png", "rdb", "sqlite", "webp"];
/// What a release generates inside upload directories, and the next release must not find.
const GENERATED: [&str; 3] = ["__pycache__", "storage/framework", "storage/logs"];

impl UnsavedScan {
    /// The data files and upload directories, relative to the folders of the start. It includes
    /// the `known` ones of the scan.
    pub(crate) fn data(&self) -> BTreeSet<PathBuf> {
        let mut data = self.known.clone();
        // A reader changes the index of a WAL too.
        let changed = self.written.iter().filter(|it| !it.shown.ends_with("-shm"));
        let new = Vec::from_iter(changed.filter(|it| !is_within(&it.path, &data)));
        data.extend(new.iter().filter_map(|it| data_path(it)));
        // A directory of any name holds uploads if the app has written one into it.
        let uploads = self.written.iter().filter(|it| !it.is_database && data.contains(&it.path));
        let mut directories = BTreeSet::from_iter(uploads.filter_map(|it| it.path.parent()));
        directories.remove(Path::new("app"));
        let is_neighbor = |file: &&&Written| {
            !file.is_database && file.path.parent().is_some_and(|it| directories.contains(it))
        };
        data.extend(new.iter().filter(is_neighbor).map(|it| database_of(&it.path).to_owned()));
        data
    }

    /// The printable paths of the files that [`Self::data`] covers.
    pub fn data_paths(&self) -> BTreeSet<String> {
        let data = self.data();
        let covered = self.written.iter().filter(|it| is_within(&it.path, &data));
        covered.map(|it| super::shorten(&it.shown)).collect()
    }

    /// The written files that are directly in a directory of the start.
    pub(crate) fn files_in(&self, directory: &Path) -> BTreeSet<PathBuf> {
        let files = self.written.iter().filter(|it| it.path.parent() == Some(directory));
        files.map(|it| it.path.clone()).collect()
    }

    /// The SQLite databases, in any directory.
    pub(crate) fn database_files(&self) -> BTreeSet<PathBuf> {
        let databases = self.written.iter().filter(|it| it.is_database);
        databases.map(|it| database_of(&it.path).to_owned()).collect()
    }
}

/// Whether a file is one of `data`, belongs to one of its databases, or is in one of its directories.
pub(crate) fn is_within(path: &Path, data: &BTreeSet<PathBuf>) -> bool {
    database_of(path).ancestors().any(|it| data.contains(it))
}

pub(crate) fn is_generated(path: &Path) -> bool {
    GENERATED.iter().any(|it| path.ends_with(it))
}

/// The database of a WAL or a journal. Any other path is unchanged.
pub(crate) fn database_of(path: &Path) -> &Path {
    let bytes = path.as_os_str().as_bytes();
    let database = COMPANIONS.iter().find_map(|it| bytes.strip_suffix(it.as_bytes()));
    database.filter(|it| !it.ends_with(b"/")).map_or(path, |it| OsStr::from_bytes(it).as_ref())
}

fn data_path(file: &Written) -> Option<PathBuf> {
    let name_has = |path: &Path, words: &[&str]| {
        path.file_name().is_some_and(|name| has_word(&name.to_string_lossy(), words))
    };
    if is_scratch(&file.shown) || file.path.ancestors().any(is_generated) {
        return None;
    }
    let directories = file.path.ancestors().skip(1);
    let uploads = directories.filter(|it| name_has(it, &UPLOAD_DIRECTORY_WORDS)).last();
    let is_data = file.is_database || name_has(&file.path, &FILE_WORDS);
    uploads.or(is_data.then(|| database_of(&file.path))).map(Path::to_owned)
}

/// Whether a path is in a temporary directory, or in a hidden one of a home, as Chromium's profile is.
fn is_scratch(shown: &str) -> bool {
    let in_home = (shown.strip_prefix("~/").or(shown.strip_prefix("/root/")))
        .or_else(|| Some(shown.strip_prefix("/home/")?.split_once('/')?.1));
    has_word(shown, &["temp", "tmp"])
        || ["/run/", "/var/run/"].iter().any(|it| shown.starts_with(it))
        || in_home.is_some_and(|it| it.starts_with('.') && it.contains('/'))
}
