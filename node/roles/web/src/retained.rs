//! Retains the folders of an instance that has written data into them.
//!
//! A start of an instance has a record in `run/ID`. Once its processes are gone, that directory is
//! renamed to `retained/NAME`, which needs no free space. The record's modification time is then
//! the time of the stop. All functions block on the disk.

mod adopt;
pub mod handover;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rung_api::soft::UnsavedFiles;
use rung_isolation::directories::path_of;
use rung_proto::InstanceId;
use serde::{Deserialize, Serialize};

pub(crate) use self::adopt::{AdoptError, adopt, has_changes};
use self::handover::mounted;
use crate::unsaved::data::{COMPANIONS, is_within};
use crate::unsaved::{self, FULL_SCAN, UnsavedScan};
use crate::volume::open_beneath;
use crate::{InstanceSpec, folders};

const RECORD: &str = "instance.json";
/// The data of a lone instance, as paths that each end with NUL; see [`handover`].
const DATA_LIST: &str = "data";
/// The name of that list once no later start may take the files.
const SUPERSEDED_LIST: &str = "superseded";
const RETENTION_MS: u64 = UnsavedFiles::RETENTION_DAYS * 86_400_000;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    app: String,
    name: String,
    is_image: bool,
    /// `u64::MAX` until it has been healthy.
    healthy_ms: u64,
    instance: u64,
    process: Option<String>,
    /// When its folders were complete.
    created_ms: u64,
    /// Whether `app` has only the changes to `layers`, rather than a copy of them.
    is_overlay: bool,
    layers: Vec<PathBuf>,
}

/// The folders of one start of an instance.
pub struct InstanceFiles {
    record: Record,
    path: PathBuf,
    /// The modification time of the record.
    modified: SystemTime,
    /// `None` while it runs.
    pub expires_ms: Option<u64>,
}

impl InstanceFiles {
    fn open(path: PathBuf) -> Option<Self> {
        let record = serde_json::from_slice(&fs::read(path.join(RECORD)).ok()?).ok()?;
        let modified = fs::metadata(path.join(RECORD)).ok()?.modified().ok()?;
        let modified_ms = modified.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000;
        let expires_ms = path.parent()?.ends_with("retained").then_some(modified_ms + RETENTION_MS);
        Some(Self { record, path, modified, expires_ms })
    }

    pub fn app(&self) -> &str {
        &self.record.app
    }

    /// Unique on the node, and the same before and after the stop.
    pub fn name(&self) -> &str {
        &self.record.name
    }

    pub fn instance(&self) -> InstanceId {
        InstanceId(self.record.instance)
    }

    pub fn process(&self) -> Option<&str> {
        self.record.process.as_deref()
    }

    pub fn scan(&self, max_entries: usize) -> UnsavedScan {
        let Record { is_image, healthy_ms, .. } = self.record;
        unsaved::scan_with(&self.path, is_image, healthy_ms, max_entries, self.listed())
    }

    /// Whether it belongs to a lone instance, and no later start has taken over its data.
    pub fn is_inheritable(&self) -> bool {
        self.path.join(DATA_LIST).exists()
    }

    fn data(&self) -> BTreeSet<PathBuf> {
        self.scan(usize::MAX).data()
    }

    /// The listed data that still exists.
    fn listed(&self) -> BTreeSet<PathBuf> {
        let read = |name| fs::read(self.path.join(name));
        let list = read(DATA_LIST).or_else(|_| read(SUPERSEDED_LIST)).unwrap_or_default();
        let exists = |path: &&[u8]| {
            let mut names =
                [""].iter().chain(&COMPANIONS).map(|it| [*path, it.as_bytes()].concat());
            // A deleted file of the release is a device in an overlay.
            names.any(|name| {
                let metadata = self.path.join(OsStr::from_bytes(&name)).symlink_metadata();
                metadata.is_ok_and(|it| it.is_file() || it.is_dir())
            })
        };
        let paths = list.split(|byte| *byte == 0).filter(|it| !it.is_empty()).filter(exists);
        paths.map(|it| OsStr::from_bytes(it).into()).collect()
    }

    fn write_list(&self, data: &BTreeSet<PathBuf>) -> io::Result<()> {
        let list = data.iter().flat_map(|it| it.as_os_str().as_bytes().iter().chain(&[0]));
        self.replace(DATA_LIST, &Vec::from_iter(list.copied()), !data.is_empty())
    }

    /// Whether it has data. A running start gets a list, so that its successor inherits from it.
    fn note_data(&self) -> bool {
        if !self.listed().is_empty() {
            return true;
        }
        let data = self.data();
        if self.expires_ms.is_none() && !(data.is_empty() && self.is_inheritable()) {
            // Without the paths, the next scan finds them again.
            let _ = self.write_list(&data);
        }
        !data.is_empty()
    }

    /// Called when a later start has all of its data. Other files stay retained.
    fn release(&self) {
        let _ = fs::remove_file(self.path.join(DATA_LIST));
        let scan = self.scan(FULL_SCAN);
        if scan.paths.is_empty() && scan.visited < FULL_SCAN {
            // First, so that it does not count as evicted.
            let _ = fs::remove_file(self.path.join(RECORD));
            folders::remove(&self.path);
        }
    }

    /// Atomically writes one of its own files. With `is_durable`, that and the record survive a
    /// power loss.
    fn replace(&self, name: &str, contents: &[u8], is_durable: bool) -> io::Result<()> {
        let scratch = self.path.join(format!("{name}.new"));
        let mut file = File::create(&scratch)?;
        file.write_all(contents)?;
        if is_durable {
            file.sync_all()?;
            File::open(self.path.join(RECORD))?.sync_all()?;
        }
        fs::rename(scratch, self.path.join(name))?;
        if is_durable { File::open(&self.path)?.sync_all() } else { Ok(()) }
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

    /// Frees space on a full disk, but never deletes a database. With `spares_uploads`, it also
    /// leaves the other data that a later start inherits.
    pub fn shrink(&self, spares_uploads: bool) {
        let scan = self.scan(usize::MAX);
        let mut spared = scan.database_files();
        spared.extend(if spares_uploads { scan.data() } else { BTreeSet::new() });
        if spared.is_empty() {
            return self.evict();
        }
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        for name in entries.filter(|it| it.path().is_dir()).map(|it| it.file_name()) {
            remove_files(&self.path, Path::new(&name), &spared);
        }
    }

    pub fn is_evicted(&self) -> bool {
        self.path.join("app").try_exists().is_ok_and(|exists| !exists)
            && self.path.join(RECORD).exists()
    }

    pub fn remove(&self) {
        self.evict();
        folders::remove(&self.path);
    }
}

/// Deletes the files below the directory `path`, which is in `parent`, unless they are `spared`.
fn remove_files(parent: &Path, path: &Path, spared: &BTreeSet<PathBuf>) {
    let name = path.file_name().unwrap_or_default().as_bytes();
    let Ok(directory) = open_beneath(parent, name) else { return };
    for entry in fs::read_dir(path_of(&directory)).into_iter().flatten().flatten() {
        let inner = path.join(entry.file_name());
        if is_within(&inner, spared) {
            continue;
        } else if !entry.file_type().is_ok_and(|it| it.is_dir()) {
            let _ = fs::remove_file(entry.path());
        } else if spared.range(inner.clone()..).next().is_some_and(|it| it.starts_with(&inner)) {
            remove_files(&path_of(&directory), &inner, spared);
        } else {
            folders::remove(&entry.path());
        }
    }
}

/// The instances that run. `base` is the role's directory.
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

/// Records a start whose folders `private` were made from `layers` before `created_ms`.
pub(crate) fn begin(private: &Path, spec: &InstanceSpec, layers: Vec<PathBuf>, created_ms: u64) {
    let (app, mut name) = (spec.app.clone(), format!("{}.{}.{created_ms}", spec.app, spec.id));
    name.extend(spec.service.as_ref().map(|it| format!(".{}", it.name)));
    let record = Record {
        app,
        name,
        is_image: spec.manifest.image.is_some(),
        healthy_ms: u64::MAX,
        instance: spec.id.0,
        process: spec.process.clone(),
        created_ms,
        is_overlay: private.join("work").exists(),
        layers,
    };
    let json = serde_json::to_vec(&record).map_err(io::Error::from);
    warn_unless_recorded(&spec.app, json.and_then(|json| fs::write(private.join(RECORD), json)));
}

/// Records when the process in `private` first became healthy.
pub(crate) fn mark(private: &Path, healthy_ms: u64) {
    let Some(mut files) = InstanceFiles::open(private.to_owned()) else { return };
    files.record.healthy_ms = files.record.healthy_ms.min(healthy_ms);
    let json = serde_json::to_vec(&files.record).map_err(io::Error::from);
    let result = json.and_then(|json| files.replace(RECORD, &json, files.is_inheritable()));
    warn_unless_recorded(files.app(), result);
}

fn warn_unless_recorded(app: &str, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(app, %error, "the files of an instance will not be retained");
    }
}

/// Retains or removes the folders of a process that is gone.
pub(crate) fn retire(private: &Path) {
    if let Some(files) = InstanceFiles::open(private.to_owned()) {
        let (scan, aside) = (files.scan(FULL_SCAN), private.with_file_name(files.name()));
        let is_needed = !files.listed().is_empty() || !mounted::changed_files(&files).is_empty();
        if (!scan.paths.is_empty() || scan.visited >= FULL_SCAN || is_needed)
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
        files.shrink(files.is_inheritable());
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
            let record = Record { app: "a".into(), name: id.into(), ..Record::default() };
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
        let record = Record { app: "a".into(), name: "a.1".into(), ..Record::default() };
        fs::write(private.join(RECORD), serde_json::to_vec(&record).unwrap()).unwrap();
        retire(&private);
        assert!(!private.exists());

        fs::create_dir(dir.path().join("retained")).unwrap();
        retire(&dir.path().join("run/a.1"));
        assert!(dir.path().join("retained/a.1/app/photo.jpg").exists());
    }
}
