//! Prepares a volume for a process, and mounts it in the exec helper.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use rung_bundle::Owner;
use serde::{Deserialize, Serialize};

use super::freeze::Barrier;
use super::open_beneath;
use crate::directories::{Cause, create_path, path_of};
use crate::launch::Launch;
use crate::{folders, mounts, view};

/// Why a process does not get its volume, and so does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error("its volume is missing on this node, and is never recreated empty; see `ctl doctor`")]
    Missing,
    #[error("cannot mount its volume: {0}")]
    Path(#[from] Cause),
    #[error("cannot mount its volume: {0}")]
    Io(#[from] io::Error),
}

#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct Mount {
    root: PathBuf,
    dirs: Vec<String>,
    #[serde(default)]
    pub is_write_blocked: bool,
}

/// Registers a process that is about to start. `None` if it has no volume.
pub(crate) async fn attach(
    launch: &Launch,
    user: Owner,
) -> Result<Option<(Mount, Barrier)>, MountError> {
    let (shared, spec) = (&launch.shared, &launch.spec);
    let dirs = spec.manifest.volume_dirs().to_vec();
    if dirs.is_empty() || spec.is_build() {
        return Ok(None);
    }
    let generation = spec.volume.ok_or(MountError::Missing)?;
    let root = std::path::absolute(super::path(&shared.config.data_dir, &spec.app, generation))?;
    let mut barrier = shared.volumes.of(&spec.app).write_owned().await;
    barrier.ids.retain(|id| shared.sessions.get(*id).is_some());
    barrier.ids.insert(spec.id);
    let is_write_blocked = barrier.is_write_blocked;
    let (mount, layers) = (Mount { root, dirs, is_write_blocked }, launch.layer_dirs.clone());
    let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let prepare =
        move || mount.prepare(&layers, user.unwrap_or(own)).map(|()| Some((mount, barrier)));
    tokio::task::spawn_blocking(prepare).await.map_err(io::Error::other)?
}

impl Mount {
    fn prepare(&self, layers: &[PathBuf], user: (u32, u32)) -> Result<(), MountError> {
        if !self.root.try_exists()? {
            return Err(MountError::Missing);
        }
        let root = File::open(&self.root)?;
        if root.metadata()?.uid() != user.0 {
            // No process uses it yet. The root changes last, so that a crash repeats this.
            lchown(&self.root, Some(rustix::process::geteuid().as_raw()), None)?;
            change_owner(&self.root, user)?;
            rustix::fs::syncfs(&root).map_err(io::Error::from)?;
            lchown(&self.root, Some(user.0), Some(user.1))?;
        }
        for dir in &self.dirs {
            let (parent, name) = dir.rsplit_once('/').unwrap_or(("", dir));
            let parent = create_path(&self.root, parent, user)?;
            let target = path_of(&parent).join(name);
            if fs::symlink_metadata(&target).is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
                self.seed(layers, dir, &target, user)?;
            }
        }
        Ok(())
    }

    /// Atomically creates a directory with the release's files. This happens only once, because a
    /// file that reappeared, such as a stale journal, could corrupt a database.
    fn seed(
        &self,
        layers: &[PathBuf],
        dir: &str,
        target: &Path,
        user: (u32, u32),
    ) -> io::Result<()> {
        let (root, scratch) = (File::open(&self.root)?, self.root.with_extension("seed"));
        folders::remove(&scratch);
        folders::make_own(&scratch, None)?;
        let copy = scratch.join("copy");
        let layer = layers.iter().find(|layer| open_beneath(layer, dir.as_bytes()).is_ok());
        match layer.map(|it| it.join(dir.trim_start_matches('/'))).filter(|it| it.is_dir()) {
            Some(shipped) => folders::copy(&shipped, &copy)?,
            None => folders::make_own(&copy, None)?,
        }
        change_owner(&scratch, user)?;
        rustix::fs::syncfs(&root)?;
        fs::rename(copy, target)?;
        fs::remove_dir(scratch)?;
        Ok(rustix::fs::syncfs(&root)?)
    }

    /// Mounts each directory below [`view::APP`].
    pub fn bind(&self, user: (u32, u32)) -> Result<(), MountError> {
        for dir in &self.dirs {
            let target = create_path(Path::new(view::APP), dir, user)?;
            let source = open_beneath(&self.root, dir.as_bytes())?;
            mounts::bind(&path_of(&source), &path_of(&target))?;
        }
        Ok(())
    }
}

/// Changes the owner of everything below `root`. An app's user differs between nodes.
fn change_owner(root: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            lchown(entry.path(), Some(uid), Some(gid))?;
            pending.extend(entry.file_type()?.is_dir().then(|| entry.path()));
        }
    }
    Ok(())
}
