//! The local side of a copy.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use tempfile::NamedTempFile;

/// Where the object `relative` goes below `root`. `None` if the key would leave `root`, also
/// through a symbolic link, or if a file and a folder would need the same name.
pub fn path_below(root: &Path, relative: &str) -> Option<PathBuf> {
    let mut path = root.to_owned();
    for part in relative.split_inclusive('/') {
        let (name, is_folder) = part.strip_suffix('/').map_or((part, false), |name| (name, true));
        if matches!(name, "" | "." | "..") || name.contains('\0') {
            return None;
        }
        path.push(name);
        match fs::symlink_metadata(&path) {
            Ok(metadata) if is_folder && metadata.is_dir() => {}
            Ok(metadata) if !is_folder && metadata.is_file() => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => return None,
        }
    }
    Some(path)
}

/// The destination of a download.
pub enum Output {
    /// Standard output, a device or a pipe.
    Stream(Box<dyn Write>),
    /// A file that replaces `path` when it is complete.
    File { file: NamedTempFile, path: PathBuf },
}

impl Output {
    pub fn create(path: &Path) -> io::Result<Self> {
        let existing = fs::metadata(path).ok();
        if existing.as_ref().is_some_and(|metadata| !metadata.is_file()) || path.is_symlink() {
            return Ok(Self::Stream(Box::new(File::create(path)?)));
        }
        let path = std::path::absolute(path)?;
        let folder = path.parent().unwrap_or(&path);
        fs::create_dir_all(folder)?;
        let mode = existing.map_or(0o666, |metadata| metadata.permissions().mode() & 0o777);
        let permissions = Permissions::from_mode(mode);
        let file = tempfile::Builder::new().permissions(permissions).tempfile_in(folder)?;
        Ok(Self::File { file, path })
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Stream(stream) => stream.write_all(bytes),
            Self::File { file, .. } => file.write_all(bytes),
        }
    }

    pub fn finish(self, modified: Option<SystemTime>) -> io::Result<()> {
        match self {
            Self::Stream(mut stream) => stream.flush(),
            Self::File { file, path } => {
                modified.map_or(Ok(()), |time| file.as_file().set_modified(time))?;
                file.as_file().sync_data()?;
                file.persist(path).map(drop).map_err(|error| error.error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_never_leaves_the_destination() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::write(root.join("file"), "").unwrap();
        std::os::unix::fs::symlink("..", root.join("link")).unwrap();
        for key in ["../x", "a/../../x", "/etc/x", "a//b", "..", ".", "link/x", "link", "file/x"] {
            assert_eq!(path_below(root, key), None, "{key}");
        }
        for key in ["file", "a/b/..c", "a/", "..."] {
            assert_eq!(path_below(root, key), Some(root.join(key)));
        }
    }
}
