//! Layers: archives of build results and images.
//!
//! A build result has up to three layers. Dependencies and runtimes rarely change, so their layers
//! usually keep their digests and are neither transferred nor unpacked again.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rung_proto::Digest;
use serde::{Deserialize, Serialize};

use crate::archive::{ArchiveError, Item, Limits, visit};
use crate::pack::PackError;
use crate::writer::Writer;

/// The first entry of every layer.
pub const MARKER: &str = ".rung-layer";

/// The top-level directories into which package managers install. The builder caches those that
/// are not part of the source.
pub const DEPENDENCY_DIRS: [&str; 4] = [".gems", ".venv", "node_modules", "vendor"];

/// The top-level directory with the language runtimes and package managers that a build installs.
pub const RUNTIME_DIR: &str = ".rung-runtime";

/// One layer of a build result. Each top-level entry belongs to exactly one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Part {
    App,
    Dependencies,
    /// Absent if the build has installed none.
    Runtime,
}

impl Part {
    /// In the order in which a release lists them.
    pub const ALL: [Part; 3] = [Part::App, Part::Dependencies, Part::Runtime];

    /// The layer that contains a relative path.
    pub fn of(path: &str) -> Part {
        let top = path.split('/').next().unwrap_or(path);
        match top {
            RUNTIME_DIR => Part::Runtime,
            _ if DEPENDENCY_DIRS.contains(&top) => Part::Dependencies,
            _ => Part::App,
        }
    }
}

/// The app that a layer was packed for. Only the first entry is read.
///
/// # Errors
/// When the archive is no layer.
pub fn owner<R: Read>(layer: R, limits: &Limits) -> Result<String, ArchiveError> {
    let not_a_layer = || ArchiveError::Entry { path: MARKER.to_owned(), why: "it is missing" };
    let mut name = String::new();
    let stopped = visit(layer, limits, &mut |item| {
        if let Item::File { path: MARKER, content, .. } = item {
            content.take(256).read_to_string(&mut name).map_err(ArchiveError::Damaged)?;
        }
        Err(not_a_layer())
    });
    if name.is_empty() { Err(stopped.err().unwrap_or_else(not_a_layer)) } else { Ok(name) }
}

/// Packs one part of a built folder. Nothing is ignored, except sockets and pipes. Links are
/// never followed.
///
/// # Errors
/// When the folder cannot be read, has an invalid name, or exceeds the limits.
pub fn pack<W: Write>(
    folder: &Path,
    app: &str,
    part: Part,
    out: W,
    limits: &Limits,
) -> Result<Digest, PackError> {
    let mut writer = Writer::layer(out, app, limits)?;
    for name in sorted_names(folder)? {
        if name != MARKER && Part::of(&name) == part {
            add(&mut writer, folder, &name)?;
        }
    }
    Ok(writer.finish()?.0)
}

/// A hash of the names, inodes and change times in the directories of a part. While it stays the
/// same, so does their layer. It reads no content and follows no link.
///
/// # Errors
/// When a directory cannot be read, or has more than `limits.entries` entries below it.
pub fn fingerprint(folder: &Path, part: Part, limits: &Limits) -> Result<Digest, PackError> {
    let mut pending = sorted_names(folder)?;
    pending.retain(|name| Part::of(name) == part);
    let mut hasher = blake3::Hasher::new();
    for _ in 0..limits.entries {
        let Some(path) = pending.pop() else { return Ok(Digest(*hasher.finalize().as_bytes())) };
        let full = folder.join(&path);
        let found = fs::symlink_metadata(&full);
        let found = found.map_err(|source| PackError::Read { path: full.clone(), source })?;
        hasher.update(path.as_bytes()).update(&[0, u8::from(found.is_dir())]);
        // A directory's own times change when it moves into the cache and back.
        if found.is_dir() {
            pending.extend(sorted_names(&full)?.iter().map(|name| format!("{path}/{name}")));
        } else {
            hasher.update(&found.ino().to_le_bytes()).update(&found.size().to_le_bytes());
            hasher.update(&found.ctime().to_le_bytes()).update(&found.ctime_nsec().to_le_bytes());
        }
    }
    Err(PackError::TooLarge { what: "entries", limit: limits.entries as u64 })
}

/// The writer's check of the path bounds the recursion.
fn add<W: Write>(writer: &mut Writer<W>, folder: &Path, path: &str) -> Result<(), PackError> {
    let full = folder.join(path);
    let unread = |source| PackError::Read { path: full.clone(), source };
    let metadata = fs::symlink_metadata(&full).map_err(unread)?;
    if metadata.is_dir() {
        writer.directory(path)?;
        let mut names = sorted_names(&full)?.into_iter();
        names.try_for_each(|name| add(writer, folder, &format!("{path}/{name}")))
    } else if metadata.is_symlink() {
        let target = fs::read_link(&full).map_err(unread)?;
        writer.symlink(path, target.to_str().ok_or_else(|| PackError::Name(full.clone()))?)
    } else if metadata.is_file() {
        writer.copy(path, metadata.permissions().mode() & 0o111 != 0, metadata.len(), &full)
    } else {
        Ok(())
    }
}

fn sorted_names(directory: &Path) -> Result<Vec<String>, PackError> {
    let unread = |source| PackError::Read { path: directory.to_owned(), source };
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(unread)? {
        let entry = entry.map_err(unread)?;
        names.push(entry.file_name().into_string().map_err(|_| PackError::Name(entry.path()))?);
    }
    names.sort_unstable();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn packed(folder: &Path, app: &str, part: Part) -> (Digest, Vec<u8>) {
        let mut bytes = Vec::new();
        (pack(folder, app, part, &mut bytes, &Limits::default()).unwrap(), bytes)
    }

    #[test]
    fn a_change_of_the_source_leaves_the_dependency_layer_as_it_was() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("built");
        fs::create_dir_all(folder.join(".venv/bin")).unwrap();
        symlink("/usr/bin/python3", folder.join(".venv/bin/python")).unwrap();
        fs::write(folder.join(".venv/a.pyc"), "compiled").unwrap();
        fs::write(folder.join("app.py"), "one").unwrap();
        let before = Part::ALL.map(|part| packed(&folder, "shop", part));
        fs::write(folder.join("app.py"), "two").unwrap();
        assert_ne!(packed(&folder, "shop", Part::App), before[0]);
        assert_eq!(packed(&folder, "shop", Part::Dependencies), before[1]);
        assert_ne!(packed(&folder, "blog", Part::Dependencies), before[1]);

        assert_eq!(owner(&before[1].1[..], &Limits::default()).unwrap(), "shop");
        let target = root.path().join("unpacked");
        let summary = crate::unpack(&before[1].1[..], &target, &Limits::default()).unwrap();
        assert_eq!(summary.manifest, None);
        let link = fs::read_link(target.join(".venv/bin/python")).unwrap();
        assert_eq!(link, Path::new("/usr/bin/python3"));
        assert!(target.join(".venv/a.pyc").is_file() && !target.join("app.py").exists());
    }

    #[test]
    fn the_fingerprint_follows_only_the_dependencies() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let fingerprint =
            || fingerprint(root.path(), Part::Dependencies, &Limits::default()).unwrap();
        fs::create_dir_all(path("node_modules/a")).unwrap();
        fs::write(path("node_modules/a/index.js"), "one").unwrap();
        let first = fingerprint();
        fs::write(path("app.js"), "changed").unwrap();
        fs::rename(path("node_modules"), path("cached")).unwrap();
        fs::rename(path("cached"), path("node_modules")).unwrap();
        assert_eq!(fingerprint(), first);
        fs::write(path("node_modules/a/index.js"), "patched").unwrap();
        let patched = fingerprint();
        fs::create_dir(path("node_modules/empty")).unwrap();
        assert!(patched != first && fingerprint() != patched);
    }

    #[test]
    fn a_layer_cannot_write_through_a_link() {
        let root = tempfile::tempdir().unwrap();
        let mut bytes = Vec::new();
        let mut writer = Writer::layer(&mut bytes, "shop", &Limits::default()).unwrap();
        writer.symlink("out", root.path().to_str().unwrap()).unwrap();
        writer.file("out/escaped", false, 1, &b"x"[..]).unwrap();
        writer.finish().unwrap();
        let error = crate::unpack(&bytes[..], &root.path().join("a"), &Limits::default());
        assert!(error.unwrap_err().to_string().contains("its parent is not a directory"));
        assert!(!root.path().join("escaped").exists());
    }
}
