//! The file system of a sandboxed process: read-only, except for its own directories.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::mounts;
use crate::view::{self, View};

/// Directories that every user can write to. Each is replaced by an empty one on the node's disk.
const TEMPORARY: [&str; 4] = ["/tmp", "/var/tmp", "/run/lock", "/var/lib/php/sessions"];
const SHARED_MEMORY: &str = "/dev/shm";
/// systemd reports the command lines of a unit's processes to every client of the bus.
const SYSTEM_BUS: &str = "/run/dbus";

/// Tries the system calls that an old kernel or a container may refuse.
pub(super) fn probe() -> io::Result<()> {
    mounts::leave_shared_ipc()?;
    mounts::set_read_only(Path::new("/"), true)
}

/// The current directory must be [`View::base`], which may itself be in `/tmp`.
pub(super) fn isolate(view: &View) -> io::Result<()> {
    mounts::leave_shared_ipc()?;
    if view.image {
        // Its root is private already, and includes none of the node's files.
        return Ok(());
    }
    let existing = |path: &'static str| Some(Path::new(path)).filter(|path| path.is_dir());
    let mut writable = vec![Path::new(view::ROOT), Path::new("/proc")];
    for (index, target) in TEMPORARY.into_iter().filter_map(existing).enumerate() {
        // Not in the app's home, where an earlier step of a build could have left a link.
        let source = view.private.join(format!("tmp{index}"));
        fs::create_dir_all(&source)?;
        fs::set_permissions(&source, Permissions::from_mode(0o1777))?;
        mounts::bind(&source, target)?;
        writable.push(target);
    }
    if let Some(target) = existing(SHARED_MEMORY) {
        mounts::mount_new("tmpfs", target, "mode=1777,size=256m")?;
        writable.push(target);
    }
    if let Some(target) = existing(SYSTEM_BUS) {
        mounts::mount_new("tmpfs", target, "mode=0755,size=4k")?;
    }
    mounts::set_read_only(Path::new("/"), true)?;
    writable.into_iter().try_for_each(|path| mounts::set_read_only(path, false))
}
