//! The mounts of a Compose service. They are made as the container's root and inside its root file
//! system, so that links in an image resolve as they do for the app.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use rung_bundle::manifest::project::{
    ContainerOptions, Mount, MountSource, STAGING, staged_volume,
};

use super::account::Account;
use crate::{folders, mounts};

pub(super) fn mount_all(
    options: &ContainerOptions,
    account: &Account,
    workdir: &Path,
) -> io::Result<()> {
    let in_memory = Path::new(STAGING).join("memory");
    if !options.mounts.is_empty() {
        fs::create_dir_all(&in_memory)?;
        mounts::mount_new("tmpfs", &in_memory, "mode=0755,size=16m")?;
    }
    // A mount can cover the files with which a volume below it starts.
    for mount in &options.mounts {
        seed(mount, account).map_err(about(mount))?;
    }
    for (index, mount) in options.mounts.iter().enumerate() {
        attach(mount, in_memory.join(index.to_string())).map_err(about(mount))?;
    }
    fs::create_dir_all(workdir)?;
    // Only now, because a mount point may have to be created inside another mount.
    for mount in options.mounts.iter().filter(|it| it.is_read_only) {
        mounts::protect(Path::new(&mount.target)).map_err(about(mount))?;
    }
    if !options.mounts.is_empty() {
        mounts::mount_new("tmpfs", Path::new(STAGING), "mode=0555,size=4k")?;
    }
    if options.is_read_only { mounts::protect(Path::new("/")) } else { Ok(()) }
}

fn about(mount: &Mount) -> impl Fn(io::Error) -> io::Error {
    |error| io::Error::other(format!("{}: {error}", mount.target))
}

/// Fills an empty volume, as Docker does.
fn seed(mount: &Mount, account: &Account) -> io::Result<()> {
    let MountSource::Volume { index, seed } = &mount.source else { return Ok(()) };
    let volume = PathBuf::from(staged_volume(*index));
    let is_empty = || fs::read_dir(&volume).map(|mut entries| entries.next().is_none());
    if !is_empty()? {
        return Ok(());
    }
    // Another service may be doing the same.
    let lock = File::open(&volume)?;
    lock.lock()?;
    let source = seed.as_ref().and_then(|it| fs::canonicalize(it).ok()).filter(|it| it.is_dir());
    if let (Some(source), true) = (&source, is_empty()?) {
        folders::copy(source, &volume)?;
    }
    if mount.is_read_only || seed.as_ref() == Some(&mount.target) {
        return Ok(());
    }
    // Nobody can prepare the directory of a bind mount on the node, as one would for Docker.
    match fs::metadata(&mount.target) {
        Ok(shipped) if account.uid == 0 => {
            lchown(&volume, Some(shipped.uid()), Some(shipped.gid()))
        }
        _ => super::account::claim(&volume, (account.uid, account.gid)),
    }
}

fn attach(mount: &Mount, scratch: PathBuf) -> io::Result<()> {
    let target = Path::new(&mount.target);
    let source = match &mount.source {
        MountSource::Tmpfs(options) => {
            return fs::create_dir_all(target)
                .and_then(|()| mounts::mount_new("tmpfs", target, options));
        }
        MountSource::Volume { index, .. } => staged_volume(*index).into(),
        MountSource::Image(path) => path.into(),
        MountSource::Text { content, mode, uid, gid } => {
            fs::write(&scratch, content)?;
            lchown(&scratch, Some(*uid), Some(*gid))?;
            fs::set_permissions(&scratch, fs::Permissions::from_mode(*mode))?;
            scratch
        }
    };
    if source.is_dir() {
        fs::create_dir_all(target)?;
    } else if !target.exists() {
        fs::create_dir_all(target.parent().unwrap_or(target))?;
        File::create(target)?;
    }
    mounts::bind(&source, target)
}
