//! Prepares a volume for a process.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use rung_bundle::Owner;
use rung_bundle::manifest::project::staged_volume;
use rung_bundle::owners::{inner, outer};
use rung_isolation::volume::{Binds, change_owners};
use rung_proto::run::RunKind;

use super::freeze::Barrier;
use super::open_beneath;
use crate::launch::Launch;
use crate::{folders, retained};
use rung_isolation::directories::{Cause, create_path, path_of};

/// Why a process does not get its volume, and so does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error("its volume is missing on this node, and is never recreated empty; see `ctl doctor`")]
    Missing,
    #[error("its volume belongs to a container, which this node cannot run; see `ctl doctor`")]
    NeedsContainer,
    #[error("cannot mount its volume: {0}")]
    Path(#[from] Cause),
    #[error("cannot mount its volume: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Adopt(#[from] retained::AdoptError),
}

struct Mount {
    root: PathBuf,
    dirs: Vec<String>,
    is_container: bool,
    /// The role's directory, the app, and the ID of the files that new directories adopt.
    adopt: Option<(PathBuf, String, String)>,
    /// Set for a service: the path of each directory among those files.
    adopted_paths: Option<BTreeMap<String, String>>,
}

/// Registers a process that is about to start. `None` if it has no volume.
pub(crate) async fn attach(
    launch: &Launch,
    user: Owner,
) -> Result<Option<(Binds, Barrier)>, MountError> {
    let (shared, spec) = (&launch.shared, &launch.spec);
    let dirs = spec.manifest.volume_dirs().to_vec();
    if dirs.is_empty() || spec.is_build() {
        return Ok(None);
    }
    let generation = spec.volume.ok_or(MountError::Missing)?;
    let root = std::path::absolute(super::path(&shared.config.data_dir, &spec.app, generation))?;
    let has_owners = || fs::metadata(&root).is_ok_and(|it| inner(it.gid()) != 0);
    if spec.manifest.container().is_some() && !shared.is_container(spec) && has_owners() {
        return Err(MountError::NeedsContainer);
    }
    let mut barrier = shared.volumes.of(&spec.app).write_owned().await;
    barrier.ids.retain(|id| shared.sessions.get(*id).is_some());
    barrier.ids.insert(spec.id);
    let is_write_blocked = barrier.is_write_blocked;
    let is_deploying_service = spec.service.is_some() && spec.is_replacement;
    let fills = is_deploying_service || spec.run_kind() == Some(&RunKind::Release);
    let adopt = spec.manifest.adopted_files().filter(|_| fills);
    let adopt = adopt.map(|id| (shared.config.data_dir.clone(), spec.app.clone(), id.to_owned()));
    let (is_container, is_service) = (shared.is_container(spec), spec.service.is_some());
    let target = |index, dir: &String| if is_service { staged_volume(index) } else { dir.clone() };
    let paths = dirs.iter().enumerate().map(|(index, dir)| (dir.clone(), target(index, dir)));
    let binds = Binds { root: root.clone(), dirs: paths.collect(), is_write_blocked };
    let layers = launch.layer_dirs.clone();
    let volume = spec.manifest.volume.as_ref().filter(|_| is_service);
    let adopted_paths = volume.map(|it| it.adopted_paths.clone());
    let mount = Mount { root, dirs, is_container, adopt, adopted_paths };
    let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let prepare =
        move || mount.prepare(&layers, user.unwrap_or(own)).map(|()| Some((binds, barrier)));
    tokio::task::spawn_blocking(prepare).await.map_err(io::Error::other)?
}

impl Mount {
    /// Gives everything below `root` to the app, whose IDs differ between nodes.
    fn assign(&self, root: &Path, user: (u32, u32)) -> io::Result<()> {
        let map = |id| outer(user.0, inner(id).into());
        change_owners(
            root,
            |(uid, gid)| if self.is_container { (map(uid), map(gid)) } else { user },
        )
    }

    fn prepare(&self, layers: &[PathBuf], user: (u32, u32)) -> Result<(), MountError> {
        if !self.root.try_exists()? {
            return Err(MountError::Missing);
        }
        let root = File::open(&self.root)?;
        // The root's group records whether the files have a container's owners.
        let (found, group) =
            (root.metadata()?, if self.is_container { outer(user.0, 1) } else { user.1 });
        if found.uid() != user.0 || inner(found.gid()) != inner(group) {
            // No process uses it yet. The root changes last, so that a crash repeats this.
            lchown(&self.root, Some(rustix::process::geteuid().as_raw()), None)?;
            self.assign(&self.root, user)?;
            rustix::fs::syncfs(&root).map_err(io::Error::from)?;
            lchown(&self.root, Some(user.0), Some(group))?;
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

    /// The path with whose files a directory starts. Unless a service adopts files, its container
    /// fills the empty directory itself.
    fn seed_path<'a>(&'a self, dir: &'a str) -> Result<Option<&'a str>, MountError> {
        let Some(paths) = &self.adopted_paths else { return Ok(Some(dir)) };
        let (Some(path), Some((base, app, id))) = (paths.get(dir), &self.adopt) else {
            return Ok(None);
        };
        Ok(retained::has_changes(base, app, id, path)?.then_some(path.as_str()))
    }

    /// Atomically creates a directory with the release's files. This happens only once, because a
    /// file that reappeared, such as a stale journal, could corrupt a database.
    fn seed(
        &self,
        layers: &[PathBuf],
        dir: &str,
        target: &Path,
        user: (u32, u32),
    ) -> Result<(), MountError> {
        let (root, scratch) = (File::open(&self.root)?, self.root.with_extension("seed"));
        folders::remove(&scratch);
        folders::make_own(&scratch, None)?;
        let copy = scratch.join("copy");
        folders::make_own(&copy, None)?;
        if self.is_container {
            fs::set_permissions(&copy, fs::Permissions::from_mode(0o755))?;
        }
        if let Some(path) = self.seed_path(dir)? {
            let layers = layers.iter().filter(|layer| open_beneath(layer, path.as_bytes()).is_ok());
            for shipped in
                layers.map(|it| it.join(path.trim_start_matches('/'))).filter(|it| it.is_dir())
            {
                folders::copy(&shipped, &copy)?;
            }
            if let Some((base, app, id)) = &self.adopt {
                retained::adopt(base, app, id, path, &copy)
                    .inspect_err(|_| folders::remove(&scratch))?;
                // This makes the user of a container claim the files. A service claims none.
                lchown(&copy, self.adopted_paths.is_none().then_some(user.0), None)?;
            }
        }
        self.assign(&scratch, user)?;
        rustix::fs::syncfs(&root).map_err(io::Error::from)?;
        fs::rename(copy, target)?;
        fs::remove_dir(scratch)?;
        Ok(rustix::fs::syncfs(&root).map_err(io::Error::from)?)
    }
}
