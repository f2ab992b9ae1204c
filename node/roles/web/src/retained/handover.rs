//! Moves the data files of a lone instance from the folders of its earlier starts into a new one.
//!
//! The folders of a lone start have a list of its data. The list is durable before the first file
//! moves, and files move by renaming. So after any interruption, each file is in exactly one of the
//! listed folders, and the next start collects them all.
//!
//! The app controls both trees, and the node may be root, so no link is followed.

pub(crate) mod mounted;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rung_bundle::owners::{Ownership, inner};
use rung_isolation::directories::path_of;
use rung_isolation::volume::change_owners;
use rung_proto::InstanceId;

use super::{DATA_LIST, InstanceFiles, SUPERSEDED_LIST, running, stopped};
use crate::InstanceSpec;
use crate::unsaved::data::{COMPANIONS, database_of, is_generated};
use crate::volume::open_beneath;

const MAX_DEPTH: usize = 128;

/// What the control state implies for the data files of a lone instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inheritance {
    /// It gets the files of its process's instances on this node, from this one on.
    pub since: InstanceId,
    pub on_conflict: OnConflict,
    /// Whether another instance is about to replace it. A change triggers a search for data.
    pub has_successor: bool,
}

/// What happens to a data file for which the release has other contents than the previous one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnConflict {
    /// In a restart or a rollback, which must not fail.
    KeepData,
    Fail,
    UseRelease,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("another instance is still using its data files")]
    InUse,
    #[error(
        "this release would replace {0}, which the app has written; leave it out of the release \
         (see .rungignore), or deploy with --accept-data-loss"
    )]
    Replaced(String),
    #[error(
        "a volume or shared directory of this release would hide {0}, which the app has \
         written; save the files, and deploy with --accept-data-loss"
    )]
    Hidden(String),
    #[error("cannot move its data files from the previous start: {0}")]
    Io(#[from] io::Error),
}

/// The starts of one process on this node that share their data files.
pub(crate) struct Lineage<'a> {
    /// The role's directory.
    pub base: &'a Path,
    pub spec: &'a InstanceSpec,
    pub inheritance: Inheritance,
}

impl Lineage<'_> {
    /// Whether any of them has data.
    pub fn has_data(&self) -> io::Result<bool> {
        let _lock = self.lock()?;
        Ok(self.running().iter().chain(&self.stopped()).any(InstanceFiles::note_data))
    }

    /// Whether another instance must stop before this one can have the data.
    pub fn is_in_use(&self) -> io::Result<bool> {
        let _lock = self.lock()?;
        Ok(self.has_other_owner())
    }

    /// Moves the data into the new folders `private`, and gives it to the app's present user.
    pub fn inherit(&self, private: &Path, ownership: Ownership) -> Result<(), HandoverError> {
        let _lock = self.lock()?;
        if self.has_other_owner() {
            return Err(HandoverError::InUse);
        }
        let sources = Vec::from_iter(self.stopped().into_iter().map(|it| (it.data(), it)));
        let data = BTreeSet::from_iter(sources.iter().flat_map(|it| &it.0).cloned());
        let target = InstanceFiles::open(private.to_owned());
        // The empty mount point of a volume must not count as data.
        let volumes = self.spec.manifest.volume_dirs();
        let own = data.iter().filter(|path| !volumes.iter().any(|it| path.starts_with(in_app(it))));
        let listed = target.as_ref().map(|it| it.write_list(&own.cloned().collect()));
        if data.is_empty() {
            // A full disk must not keep an app without data from starting.
            return Ok(());
        }
        let target = target.ok_or_else(|| io::Error::other("its record is missing"))?;
        listed.transpose()?;
        for (data, source) in &sources {
            let (lineage, target) = (self, &target);
            let mut transfer =
                Transfer { lineage, source, target, ownership, is_shared: false, is_whole: true };
            data.iter().try_for_each(|path| transfer.move_path(path))?;
            if transfer.is_whole {
                source.release();
            }
        }
        Ok(())
    }

    /// Whether another instance has written its first data since the start in `private` began.
    pub fn has_missed_data(&self, private: &Path) -> io::Result<bool> {
        let _lock = self.lock()?;
        let (_, later) = self.stopped_around(private);
        Ok(self.has_other_owner() || later.iter().any(InstanceFiles::note_data))
    }

    /// Ensures that no later start gets the files that the healthy one in `private` has declined.
    pub fn settle(&self, private: &Path) {
        for InstanceFiles { path, .. } in self.stopped_around(private).0 {
            let _ = fs::rename(path.join(DATA_LIST), path.join(SUPERSEDED_LIST));
        }
    }

    /// Those that stopped before the start in `private`, and those that stopped after it.
    fn stopped_around(&self, private: &Path) -> (Vec<InstanceFiles>, Vec<InstanceFiles>) {
        let Some(own) = InstanceFiles::open(private.to_owned()) else { return Default::default() };
        let created = UNIX_EPOCH + Duration::from_millis(own.record.created_ms);
        self.stopped().into_iter().partition(|it| it.modified < created)
    }

    fn lock(&self) -> io::Result<File> {
        let directory = File::open(self.base.join("retained"))?;
        directory.lock().map(|()| directory)
    }

    fn includes(&self, files: &InstanceFiles) -> bool {
        files.app() == self.spec.app
            && files.process() == self.spec.process.as_deref()
            && files.instance() >= self.inheritance.since
    }

    fn running(&self) -> Vec<InstanceFiles> {
        Vec::from_iter(running(self.base).into_iter().filter(|it| self.includes(it)))
    }

    /// The one that stopped last comes first, so that its version of a file wins.
    fn stopped(&self) -> Vec<InstanceFiles> {
        let mut all = stopped(self.base);
        all.retain(|it| self.includes(it) && it.is_inheritable());
        all.sort_by_key(|it| Reverse(it.modified));
        all
    }

    fn has_other_owner(&self) -> bool {
        self.running().iter().any(|it| it.instance() != self.spec.id && it.note_data())
    }
}

/// Moves files from one start to another. Paths are relative to the folders of a start.
struct Transfer<'a> {
    lineage: &'a Lineage<'a>,
    source: &'a InstanceFiles,
    target: &'a InstanceFiles,
    ownership: Ownership,
    /// Whether the source keeps each file, and the target gets a hard link.
    is_shared: bool,
    /// Whether no data has stayed behind.
    is_whole: bool,
}

impl Transfer<'_> {
    fn move_path(&mut self, path: &Path) -> Result<(), HandoverError> {
        let (mut from, mut to) = (File::open(&self.source.path)?, File::open(&self.target.path)?);
        for name in path.parent().into_iter().flatten() {
            let Some(inner) = open_directory(&from, name) else { return Ok(()) };
            to = self.mirror(&inner, &to, name)?;
            from = inner;
        }
        self.move_entry(&from, &to, path)
    }

    /// `from` and `to` are the parents of `path`.
    fn move_entry(&mut self, from: &File, to: &File, path: &Path) -> Result<(), HandoverError> {
        let Some(name) = path.file_name().filter(|_| !is_generated(path)) else { return Ok(()) };
        let Some(directory) = open_directory(from, name) else {
            return self.move_file(from, to, path, name);
        };
        let (spec, target) = (self.lineage.spec, path_of(to).join(name));
        let mut mounts = spec.manifest.volume_dirs().iter().chain(spec.shared_directories());
        // An overlay has only the app's own files, so that one rename moves any number of uploads.
        let is_separate = self.source.record.is_overlay
            && self.target.record.is_overlay
            && self.source.shipped(path).or_else(|| self.target.shipped(path)).is_none()
            && !mounts.any(|it| in_app(it).starts_with(path) || path.starts_with(in_app(it)));
        if is_separate && target.symlink_metadata().is_err() {
            return Ok(self.rename(&path_of(from).join(name), &target)?);
        } else if path.components().count() > MAX_DEPTH {
            self.is_whole = false;
            return Ok(());
        }
        let (inner, mut names) = (self.mirror(&directory, to, name)?, BTreeSet::new());
        for entry in fs::read_dir(path_of(&directory))? {
            let entry = entry?;
            let (is_dir, name) = (entry.file_type()?.is_dir(), PathBuf::from(entry.file_name()));
            names.insert(if is_dir { name } else { database_of(&name).to_owned() });
        }
        names.iter().try_for_each(|name| self.move_entry(&directory, &inner, &path.join(name)))
    }

    /// Moves a file together with its WAL and its journal.
    fn move_file(
        &mut self,
        from: &File,
        to: &File,
        path: &Path,
        name: &OsStr,
    ) -> Result<(), HandoverError> {
        let (from, to) = (path_of(from), path_of(to));
        let companions = COMPANIONS.map(|suffix| OsString::from_iter([name, suffix.as_ref()]));
        let group = || companions.iter().map(OsString::as_os_str).chain([name]);
        if !group().any(|name| self.source.has_written(&from.join(name))) {
            return Ok(());
        }
        let is_taken = self.target.has_written(&to.join(name));
        if is_taken || !self.is_wanted(path)? {
            self.is_whole = false;
            return Ok(());
        }
        // The database goes last, because its presence in the target marks the group as complete.
        for name in group() {
            let (source, target) = (from.join(name), to.join(name));
            if source.symlink_metadata().is_ok_and(|it| is_content(&it)) {
                if target.symlink_metadata().is_ok_and(|it| it.is_dir()) {
                    fs::remove_dir_all(&target)?;
                }
                self.rename(&source, &target)?;
            } else if !self.target.has_written(&target)
                && let Some(shipped) = self.target.shipped(&path.with_file_name(name))
            {
                // SQLite would apply the release's journal to the app's database.
                let _ = fs::remove_file(&target);
                self.copy_owner(&shipped.metadata()?, &File::create_new(target)?)?;
            }
        }
        Ok(())
    }

    /// The app's user can change while its node is stopped, if another node on the machine claims it.
    fn new_owner(&self, (uid, gid): (u32, u32)) -> (u32, u32) {
        self.ownership.of(inner(uid).into(), inner(gid).into()).unwrap_or((uid, gid))
    }

    fn rename(&self, source: &Path, target: &Path) -> io::Result<()> {
        let metadata = source.symlink_metadata()?;
        let (uid, gid) = self.new_owner((metadata.uid(), metadata.gid()));
        if uid != metadata.uid() {
            if metadata.is_dir() {
                change_owners(source, |old| self.new_owner(old))?;
            }
            // Last, so that an interrupted start repeats this.
            lchown(source, Some(uid), Some(gid))?;
        }
        if self.is_shared {
            // Without an overlay, the release's file is in the way.
            let _ = fs::remove_file(target);
            return fs::hard_link(source, target);
        }
        fs::rename(source, target)
    }

    /// Opens the directory `name` in `parent`. If it is missing, it is created like `original`.
    fn mirror(&self, original: &File, parent: &File, name: &OsStr) -> io::Result<File> {
        if let Some(directory) = open_directory(parent, name) {
            return Ok(directory);
        }
        let path = path_of(parent).join(name);
        let _ = fs::remove_file(&path);
        fs::create_dir(path)?;
        let directory = open_directory(parent, name).ok_or(io::ErrorKind::NotADirectory)?;
        self.copy_owner(&original.metadata()?, &directory).map(|()| directory)
    }

    fn copy_owner(&self, original: &Metadata, to: &File) -> io::Result<()> {
        let (uid, gid) = self.new_owner((original.uid(), original.gid()));
        fchown(to, Some(uid), Some(gid))?;
        to.set_permissions(original.permissions())
    }

    /// Whether the new release leaves a file's place to the app.
    fn is_wanted(&self, path: &Path) -> Result<bool, HandoverError> {
        let Lineage { spec, inheritance: Inheritance { on_conflict, .. }, .. } = self.lineage;
        let is_below = |dirs: &[String]| dirs.iter().any(|it| path.starts_with(in_app(it)));
        let shown = || path.strip_prefix("app").unwrap_or(path).display().to_string();
        let is_on_volume = is_below(spec.manifest.volume_dirs());
        let conflict = if is_on_volume && spec.manifest.adopted_files().is_some() {
            return Ok(false);
        } else if is_on_volume || is_below(spec.shared_directories()) {
            HandoverError::Hidden(shown())
        } else if *on_conflict != OnConflict::KeepData && self.is_shipped_differently(path)? {
            HandoverError::Replaced(shown())
        } else {
            return Ok(true);
        };
        if *on_conflict == OnConflict::Fail { Err(conflict) } else { Ok(false) }
    }

    fn is_shipped_differently(&self, path: &Path) -> io::Result<bool> {
        let layers = &self.source.record.layers;
        let Some(new) = self.target.shipped(path) else { return Ok(false) };
        if *layers == self.target.record.layers || !layers.iter().all(|it| it.exists()) {
            return Ok(false);
        }
        let Some(old) = self.source.shipped(path) else { return Ok(true) };
        if !(old.metadata()?.is_file() && new.metadata()?.is_file()) {
            return Ok(true);
        }
        let (mut old, mut new) = (BufReader::new(old), BufReader::new(new));
        loop {
            let (one, other) = (old.fill_buf()?, new.fill_buf()?);
            let length = one.len().min(other.len());
            if length == 0 || one[..length] != other[..length] {
                return Ok(one != other);
            }
            old.consume(length);
            new.consume(length);
        }
    }
}

impl InstanceFiles {
    /// The file or directory that its release has at a path.
    fn shipped(&self, path: &Path) -> Option<File> {
        let path = path.strip_prefix("app").ok()?.as_os_str().as_bytes();
        self.record.layers.iter().find_map(|layer| open_beneath(layer, path).ok())
    }

    /// Whether a file in its folders is the app's, rather than an untouched part of the release.
    fn has_written(&self, file: &Path) -> bool {
        let Ok(metadata) = file.symlink_metadata() else { return false };
        let changed_ms =
            i128::from(metadata.ctime()) * 1000 + i128::from(metadata.ctime_nsec()) / 1_000_000;
        // The overlay has copied only the metadata of such a file.
        let is_stub = rustix::fs::lgetxattr(file, "trusted.overlay.metacopy", &mut [0_u8; 256]);
        is_content(&metadata)
            && is_stub.is_err()
            && (self.record.is_overlay || changed_ms >= self.record.created_ms.into())
    }
}

/// An overlay marks a deleted file with a device.
fn is_content(metadata: &Metadata) -> bool {
    metadata.is_file() || metadata.is_symlink()
}

fn in_app(directory: &str) -> PathBuf {
    Path::new("app").join(directory.trim_start_matches('/'))
}

fn open_directory(parent: &File, name: &OsStr) -> Option<File> {
    let file = open_beneath(&path_of(parent), name.as_bytes()).ok()?;
    file.metadata().is_ok_and(|it| it.is_dir()).then_some(file)
}

#[cfg(test)]
mod tests;
