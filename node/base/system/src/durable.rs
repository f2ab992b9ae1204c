//! File operations whose result survives a power loss. All of them block.
//!
//! A new name is durable only after its directory has been synced.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Makes the names in a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all().or_else(|error| match error.kind() {
        // SMB and some FUSE file systems cannot sync a directory.
        ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

/// Makes the creation or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    std::path::absolute(path)?.parent().map_or(Ok(()), sync_dir)
}

/// Renames a file or directory whose contents are already durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).and_then(|()| sync_parent(to))
}

/// Syncs `file`, which was written at `temporary`, and renames it.
pub fn commit(file: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    file.sync_all().and_then(|()| rename(temporary, path))
}

/// Atomically replaces a private file that has a single writer.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file =
        File::options().create(true).truncate(true).write(true).mode(0o600).open(&new)?;
    file.write_all(bytes).and_then(|()| commit(&file, &new, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_overwrites_the_remains_of_an_interrupted_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        fs::write(path.with_extension("new"), "a longer text").unwrap();
        replace(&path, b"short").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"short");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn the_parent_of_a_bare_name_is_the_working_directory() {
        sync_parent(Path::new("file")).unwrap();
        assert_eq!(sync_parent(Path::new("missing/file")).unwrap_err().kind(), ErrorKind::NotFound);
    }
}
