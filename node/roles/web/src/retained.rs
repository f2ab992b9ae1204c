//! Retains the folders of an instance that has written data into them.
//!
//! A healthy instance has a record in `run/ID`. Once its processes are gone, that directory is
//! renamed to `retained/NAME`, which needs no free space. The record's modification time is then
//! the time of the stop. All functions block on the disk.

mod adopt;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rung_api::soft::UnsavedFiles;
use serde::{Deserialize, Serialize};

pub(crate) use self::adopt::{AdoptError, adopt, has_changes};
use crate::unsaved::{self, FULL_SCAN, UnsavedScan};
use crate::{InstanceSpec, folders};

const RECORD: &str = "instance.json";
const RETENTION_MS: u64 = UnsavedFiles::RETENTION_DAYS * 86_400_000;

#[derive(Serialize, Deserialize)]
struct Record {
    app: String,
    name: String,
    is_image: bool,
    healthy_ms: u64,
}

/// The folders of one start of an instance.
pub struct InstanceFiles {
    record: Record,
    path: PathBuf,
    /// `None` while it runs.
    pub expires_ms: Option<u64>,
}

impl InstanceFiles {
    fn open(path: PathBuf) -> Option<Self> {
        let record = serde_json::from_slice(&fs::read(path.join(RECORD)).ok()?).ok()?;
        let modified = fs::metadata(path.join(RECORD)).ok()?.modified().ok()?;
        let modified_ms = modified.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000;
        let expires_ms = path.parent()?.ends_with("retained").then_some(modified_ms + RETENTION_MS);
        Some(Self { record, path, expires_ms })
    }

    pub fn app(&self) -> &str {
        &self.record.app
    }

    /// Unique on the node, and the same before and after the stop.
    pub fn name(&self) -> &str {
        &self.record.name
    }

    pub fn scan(&self, max_entries: usize) -> UnsavedScan {
        unsaved::scan(&self.path, self.record.is_image, self.record.healthy_ms, max_entries)
    }

    pub fn size(&self) -> u64 {
        crate::disk::size(&self.path)
    }

    /// Deletes all but the record, which remains until the eviction has been reported.
    pub fn evict(&self) {
        // First, so that nothing adopts half of it.
        let _ = fs::rename(self.path.join("app"), self.path.join("evicted"));
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        entries.filter(|it| it.file_name() != RECORD).for_each(|it| folders::remove(&it.path()));
    }

    pub fn is_evicted(&self) -> bool {
        self.path.join("app").try_exists().is_ok_and(|exists| !exists)
    }

    pub fn remove(&self) {
        self.evict();
        folders::remove(&self.path);
    }
}

/// The instances that have been healthy and still run. `base` is the role's directory.
pub fn running(base: &Path) -> Vec<InstanceFiles> {
    list(&base.join("run"))
}

/// The stopped instances whose files are retained.
pub fn stopped(base: &Path) -> Vec<InstanceFiles> {
    list(&base.join("retained"))
}

fn list(dir: &Path) -> Vec<InstanceFiles> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| InstanceFiles::open(entry.path())).collect()
}

/// The free bytes of a disk, and how many of them retained files must leave. That is more than the
/// reserve at which the writes of volumes are blocked.
pub fn space(path: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(path)?;
    let total = disk.f_blocks * disk.f_frsize;
    Ok((disk.f_bavail * disk.f_frsize, (total / 10).clamp(512 << 20, 2 << 30).min(total / 2)))
}

/// Records when the process in `private` first became healthy.
pub(crate) fn mark(private: &Path, spec: &InstanceSpec, healthy_ms: u64) {
    let (app, mut name) = (spec.app.clone(), format!("{}.{}.{healthy_ms}", spec.app, spec.id));
    name.extend(spec.service.as_ref().map(|it| format!(".{}", it.name)));
    let record = Record { app, name, is_image: spec.manifest.image.is_some(), healthy_ms };
    let file = File::create_new(private.join(RECORD));
    if let Err(error) = file.and_then(|file| Ok(serde_json::to_writer(file, &record)?))
        && !matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound)
    {
        tracing::warn!(app = spec.app, %error, "the files of an instance will not be retained");
    }
}

/// Retains or removes the folders of a process that is gone.
pub(crate) fn retire(private: &Path) {
    if let Some(files) = InstanceFiles::open(private.to_owned()) {
        let (scan, aside) = (files.scan(FULL_SCAN), private.with_file_name(files.name()));
        if (!scan.paths.is_empty() || scan.visited >= FULL_SCAN)
            && let Err(error) = retain(files)
        {
            // The instance's next start would replace them. The node's next start tries again.
            let path = if fs::rename(private, &aside).is_ok() { &aside } else { private };
            tracing::error!(path = %path.display(), %error, "cannot retain an app's files");
            return;
        }
    }
    folders::remove(private);
}

fn retain(files: InstanceFiles) -> io::Result<()> {
    let base = files.path.ancestors().nth(2).ok_or(io::ErrorKind::InvalidInput)?;
    let path = base.join("retained").join(files.name());
    File::open(files.path.join(RECORD))?.set_modified(SystemTime::now())?;
    fs::rename(&files.path, &path)?;
    tracing::info!(app = files.app(), path = %path.display(), "retained the files of an instance");
    // An app that has filled the disk must not keep the node from starting.
    let ((free, reserve), files) = (space(&path)?, InstanceFiles { path, ..files });
    if free < reserve / 2 && files.size() > reserve / 4 {
        files.evict();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn data_is_retained_and_adopted_without_following_links() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["run/1/app/data/sub/a", "run/2/app/a.log", "outside/a", "new/shipped"] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), name).unwrap();
        }
        for name in ["retained", "run/1/work"] {
            fs::create_dir(path(name)).unwrap();
        }
        for name in ["run/1/app/link", "run/1/app/data/link", "new/sub"] {
            symlink(path("outside"), path(name)).unwrap();
        }
        for id in ["1", "2"] {
            let record =
                Record { app: "a".into(), name: id.into(), is_image: false, healthy_ms: 0 };
            let private = path("run").join(id);
            fs::write(private.join(RECORD), serde_json::to_vec(&record).unwrap()).unwrap();
            retire(&private);
        }
        assert_eq!((running(dir.path()).len(), stopped(dir.path()).len()), (0, 1));

        let adopt = |app, name| adopt(dir.path(), app, "n1/1", name, &path("new"));
        assert!(matches!(adopt("other", "data"), Err(AdoptError::Missing(_))));
        assert!(matches!(adopt("a", "link"), Err(AdoptError::Io(_))));
        adopt("a", "data").unwrap();
        assert_eq!(fs::read(path("new/sub/a")).unwrap(), b"run/1/app/data/sub/a");
        assert_eq!(fs::read(path("outside/a")).unwrap(), b"outside/a");
        assert!(path("new/link").is_symlink() && path("new/shipped").exists());
        stopped(dir.path())[0].evict();
        assert!(matches!(adopt("a", "data"), Err(AdoptError::Missing(_))));
    }

    #[test]
    fn files_that_cannot_be_retained_are_not_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let private = dir.path().join("run/1");
        fs::create_dir_all(private.join("app")).unwrap();
        fs::write(private.join("app/photo.jpg"), "x").unwrap();
        let record = Record { app: "a".into(), name: "a.1".into(), is_image: false, healthy_ms: 0 };
        fs::write(private.join(RECORD), serde_json::to_vec(&record).unwrap()).unwrap();
        retire(&private);
        assert!(!private.exists());

        fs::create_dir(dir.path().join("retained")).unwrap();
        retire(&dir.path().join("run/a.1"));
        assert!(dir.path().join("retained/a.1/app/photo.jpg").exists());
    }
}
