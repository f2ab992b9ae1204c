//! Mounts a volume in the exec helper. The app controls its contents, so no link is followed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use rung_bundle::owners::inner;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use crate::directories::{create_path, path_of};
use crate::{mounts, view};

/// Each directory of a volume, with the owner that it has in the image.
pub(crate) type ShippedOwners = Vec<(String, (u32, u32))>;

#[derive(Serialize, Deserialize, Debug)]
pub struct Binds {
    pub root: PathBuf,
    /// Each directory below `root`, with its path in the app's folder.
    pub dirs: Vec<(String, String)>,
    pub is_write_blocked: bool,
}

impl Binds {
    /// Mounts each directory below [`view::APP`].
    pub(crate) fn bind(&self, user: (u32, u32)) -> io::Result<ShippedOwners> {
        let mut owners = ShippedOwners::new();
        for (dir, path) in &self.dirs {
            let target = create_path(Path::new(view::APP), path, user).map_err(io::Error::other)?;
            let shipped = fs::metadata(path_of(&target))?;
            owners.push((path.clone(), (inner(shipped.uid()).into(), inner(shipped.gid()).into())));
            let source = open_beneath(&self.root, dir.as_bytes())?;
            mounts::bind(&path_of(&source), &path_of(&target))?;
        }
        Ok(owners)
    }
}

/// Opens a path below `root` for reading. It follows no link and does not wait for a FIFO.
pub fn open_beneath(root: &Path, path: &[u8]) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
    names.try_fold(File::open(root)?, |parent, name| match name {
        b".." => Err(io::ErrorKind::InvalidInput.into()),
        _ => Ok(rustix::fs::openat(&parent, name, flags, Mode::empty())?.into()),
    })
}

/// Changes the owner of everything below `root`.
pub fn change_owners(root: &Path, new: impl Fn((u32, u32)) -> (u32, u32)) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let (uid, gid) = entry.metadata().map(|old| new((old.uid(), old.gid())))?;
            lchown(entry.path(), Some(uid), Some(gid))?;
            pending.extend(entry.file_type()?.is_dir().then(|| entry.path()));
        }
    }
    Ok(())
}

/// Makes a write beyond the limit fail with `EFBIG`, instead of killing the process.
#[allow(unsafe_code)]
pub(crate) fn ignore_size_signal() {
    // SAFETY: it installs no handler.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}
