//! `[volume]`: directories on the disk of one node.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_duration::HOUR;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::bucket::{self, is_within};
use super::{Instances, Manifest, ManifestError, Reader, milliseconds};

/// The persistent directories of an app. They are not replicated.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Volume {
    /// Without a final slash: relative to the app's folder, or absolute in an image.
    pub dirs: Vec<String>,
    pub backup_interval_ms: u64,
    /// The ID of the unsaved files with which new directories start. The leader sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopt: Option<Box<str>>,
    /// In a project: the path among those files for each directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub adopted_paths: BTreeMap<String, String>,
    /// Set if the release has no `[volume]`, and only mounts the directories of its predecessor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inherited: bool,
}

impl Volume {
    /// The cluster format from which a release inherits the directories of its predecessor.
    pub const INHERIT_FORMAT: u32 = 22;
    pub const DEFAULT_BACKUP_INTERVAL_MS: u64 = 3_600_000;
}

impl Manifest {
    /// Its `[volume] dirs`.
    pub fn volume_dirs(&self) -> &[String] {
        self.volume.as_ref().map_or(&[], |volume| &volume.dirs)
    }

    /// Adds a directory to the volume, in place of those inside it.
    ///
    /// # Errors
    /// When `[volume] dirs` could not list it. The manifest is then unchanged.
    pub fn add_volume_dir(&mut self, dir: &str) -> Result<(), ManifestError> {
        if self.is_on_volume(dir) {
            return Ok(());
        }
        let mut list = self.volume_dirs().to_vec();
        list.retain(|it| !is_within(it, dir));
        list.push(dir.to_owned());
        let dirs = dirs(&list, self).map_err(|message| ManifestError { line: None, message })?;
        let backup_interval_ms = Volume::DEFAULT_BACKUP_INTERVAL_MS;
        let new = Volume { backup_interval_ms, is_inherited: true, ..Volume::default() };
        self.volume.get_or_insert(new).dirs = dirs;
        Ok(())
    }

    /// Keeps the directories of `current` mounted in a rollback to this release. A rollback is never
    /// refused, so it omits those that conflict with this release's other storage.
    pub fn inherit_volume(&mut self, current: &Self) {
        if self.project.is_some() || current.project.is_some() {
            return;
        }
        let (instances, had_volume) = (self.web.instances, self.volume.is_some());
        // The current release has at most one web process too.
        self.web.instances = Instances::fixed(instances.max.min(1));
        for dir in current.volume_dirs() {
            let _ = self.add_volume_dir(dir);
        }
        match (&mut self.volume, &current.volume) {
            (Some(own), Some(other)) if !had_volume => {
                own.backup_interval_ms = other.backup_interval_ms;
            }
            _ => self.web.instances = instances,
        }
    }

    /// See [`Volume::adopt`].
    pub fn adopted_files(&self) -> Option<&str> {
        self.volume.as_ref()?.adopt.as_deref()
    }

    /// The warning about the files of a bundle that an existing volume hides.
    pub(crate) fn hidden_files<'a>(&self, files: impl Iterator<Item = &'a str>) -> Option<String> {
        let is_placeholder = |path: &str| path.ends_with("keep") || path.ends_with(".gitignore");
        let mut hidden = files.filter(|path| self.is_on_volume(path) && !is_placeholder(path));
        let examples = Vec::from_iter(hidden.by_ref().take(3)).join(", ");
        let more = if hidden.next().is_some() { " and others" } else { "" };
        (!examples.is_empty()).then(|| {
            format!(
                "the volume gets {examples}{more} only when its directory is created, and hides \
                 later changes; keep code and migrations outside `[volume] dirs`"
            )
        })
    }

    /// Whether a path is a directory of the volume or inside one.
    pub fn is_on_volume(&self, path: &str) -> bool {
        self.volume_dirs().iter().any(|dir| is_within(path, dir))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawVolume {
    dirs: Spanned<Vec<String>>,
    backup_interval: Option<Spanned<String>>,
}

pub(super) fn volume(
    reader: Reader<'_>,
    raw: &RawVolume,
    manifest: &Manifest,
) -> Result<Volume, ManifestError> {
    let interval = reader.optional(&raw.backup_interval, |text| {
        let allowed = Duration::from_secs(60)..=HOUR * 24;
        rung_duration::parse_in(text, allowed).map_err(|why| why.to_string())
    })?;
    Ok(Volume {
        dirs: reader.read(&raw.dirs, |list| dirs(list, manifest))?,
        backup_interval_ms: interval.map_or(Volume::DEFAULT_BACKUP_INTERVAL_MS, milliseconds),
        ..Volume::default()
    })
}

fn dirs(list: &[String], manifest: &Manifest) -> Result<Vec<String>, String> {
    let dirs = bucket::dirs(list, manifest.image.is_some())?;
    if dirs.is_empty() {
        return Err("list at least one directory, or remove [volume]".to_owned());
    }
    if manifest.web.instances.max > 1 || manifest.web.instances.is_range() {
        return Err("an app with a volume has one web process; remove `[web] instances`".to_owned());
    }
    for dir in &dirs {
        let mut shared = manifest.bucket.iter().flat_map(|bucket| &bucket.dirs);
        if let Some(other) = shared.find(|it| is_within(dir, it) || is_within(it, dir)) {
            return Err(format!("{dir:?} overlaps {other:?} in `[files] dirs`; remove one"));
        }
        if manifest.files.as_ref().is_some_and(|files| is_within(&files.dir, dir)) {
            return Err(format!("[static] cannot serve a volume; move {dir:?} to `[files] dirs`"));
        }
    }
    Ok(dirs)
}

#[cfg(test)]
mod tests {
    use crate::{Strategy, parse_manifest};

    const HEAD: &str = "name='a'\ndomain='a.test'\n[web]\ncommand='x'\n";

    #[test]
    fn a_volume_implies_the_replace_strategy() {
        let manifest = parse_manifest(&format!("{HEAD}[volume]\ndirs=['./data/']")).unwrap();
        assert_eq!(manifest.strategy(None), Strategy::Replace);
        assert!(manifest.is_on_volume("data/db") && !manifest.is_on_volume("database"));
        assert_eq!(manifest.hidden_files(["app.py", "data/.keep"].into_iter()), None);
        assert!(manifest.hidden_files(["data/1.sql"].into_iter()).unwrap().contains("data/1.sql"));
    }

    #[test]
    fn conflicting_settings_are_refused() {
        for (rest, cause) in [
            ("[volume]\ndirs=[]", "at least one"),
            ("[volume]\ndirs=['../x']", "app's folder"),
            ("instances=2\n[volume]\ndirs=['a']", "one web process"),
            ("[files]\ndirs=['a/b']\n[volume]\ndirs=['a']", "overlaps"),
            ("[static]\ndir='a/b'\n[volume]\ndirs=['a']", "cannot serve"),
        ] {
            let error = parse_manifest(&format!("{HEAD}{rest}")).unwrap_err();
            assert!(error.message.contains(cause), "{error}");
        }
    }
}
