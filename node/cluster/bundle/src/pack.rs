//! Makes a bundle of an app's folder. The same files give the same bytes: the
//! entries are sorted, and times, owners and all but the executable bit of a
//! mode are left out.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rung_proto::{Code, Digest, Failure};

use crate::archive::{self, ArchiveError, Limits};
use crate::error_pages::MAX_PAGE_BYTES;
use crate::ignore::{self, GitIgnore, IgnoreList};
use crate::manifest::{self, Manifest, ManifestError, read_manifest};
use crate::writer::Writer;
use crate::{scripts, text};

mod exposure;

pub use exposure::is_database_name;

const MAX_WARNINGS: usize = 20;
/// A folder with this file in it is a cache, by bford.info/cachedir.
const CACHE_TAG: &str = "CACHEDIR.TAG";

/// Why a folder cannot be packed.
#[derive(Debug, thiserror::Error)]
pub enum PackError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error("there is no rung.toml in {0}")]
    NoManifest(PathBuf),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(".rungignore: {0}")]
    Ignore(String),
    #[error(
        "{0}, which the command runs, has Windows line endings (\\r\\n), so the programs that it \
         calls will not be found; save it with Unix line endings, or run `sed -i 's/\\r$//' {0}`"
    )]
    LineEnds(String),
    #[error(
        "the error page {0} is not a regular file in the bundle; create it before the deploy, and \
         check that .rungignore does not exclude it"
    )]
    ErrorPageMissing(String),
    #[error("the error page {0} is larger than 256 KiB; load its images from another host")]
    ErrorPageTooLarge(String),
    #[error(
        "{0}, which [static] names, is not in the bundle; build the site before the deploy or add \
         [build], and check that .rungignore does not exclude it"
    )]
    StaticMissing(String),
    #[error(
        "{path}, line {line}: this condition denies access, but Rung evaluates only an <If> with \
         one comparison, so it would not protect pages, scripts or images; split it into such \
         sections, replace it with `Require` or `RewriteCond`, or remove it"
    )]
    UnevaluableDenial { path: String, line: usize },
    #[error(
        "{0} publishes every upload, even one that the app's own view refuses; remove serve_media \
         from its MIDDLEWARE, and if all uploads are public, add a route to \
         django.views.static.serve in urls.py"
    )]
    PublicUploads(String),
    #[error("the access rules in {path} cannot be read: {source}")]
    NotText { path: String, source: text::TextError },
    #[error("{0} is neither a file, a directory nor a symbolic link")]
    Special(PathBuf),
    #[error("the name of {0} is not UTF-8")]
    Name(PathBuf),
    #[error(
        "{folder} is a Python virtual environment that works only on this machine: its {link} is \
         a link to {target}. Recreate it with `python3 -m venv --copies`, and start programs in \
         it as `{folder}/bin/python -m PROGRAM`; or add it to .rungignore, and add [build] to \
         rung.toml"
    )]
    VirtualEnvironment { folder: String, link: String, target: String },
    #[error("{0} changed while it was read; pack again")]
    Changed(PathBuf),
    #[error(transparent)]
    Entry(#[from] ArchiveError),
    #[error("the folder exceeds the limit of {limit} {what}; list unneeded files in .rungignore")]
    TooLarge { what: &'static str, limit: u64 },
    #[error("cannot write the bundle: {0}")]
    Write(#[source] io::Error),
}

impl From<PackError> for Failure {
    fn from(error: PackError) -> Self {
        match error {
            PackError::Manifest(error) => error.into(),
            _ => Failure::new(Code::InvalidBundle, "the folder cannot be packed").because(error),
        }
    }
}

/// A bundle that was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packed {
    pub digest: Digest,
    /// Compressed bytes.
    pub bytes: u64,
    /// Files, directories and links.
    pub entries: usize,
    pub manifest: Manifest,
    /// What is likely to fail on the nodes.
    pub warnings: Vec<String>,
}

/// Packs `folder` into memory.
///
/// # Errors
/// See [`pack`].
pub fn pack_to_vec(folder: &Path, limits: &Limits) -> Result<(Packed, Vec<u8>), PackError> {
    let mut bytes = Vec::new();
    let packed = pack(folder, &mut bytes, limits)?;
    Ok((packed, bytes))
}

/// Packs `folder` into `out`.
///
/// # Errors
/// When the folder has no usable manifest, holds what a bundle cannot, or is
/// larger than the limits.
pub fn pack<W: Write>(folder: &Path, out: W, limits: &Limits) -> Result<Packed, PackError> {
    pack_with(folder, &manifest_file(folder)?, out, limits, &[], &mut |_, _| {})
}

/// Like [`pack`], but packs `rung_toml` instead of the folder's manifest, leaves out the `excluded`
/// files, and reports the bytes that have been read and their total to `progress`.
///
/// # Errors
/// See [`pack`].
pub fn pack_with<W: Write>(
    folder: &Path,
    rung_toml: &[u8],
    out: W,
    limits: &Limits,
    excluded: &[PathBuf],
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Packed, PackError> {
    let manifest = manifest_of(folder, rung_toml)?;
    let ignore = read_ignore_list(folder)?;
    let mut found = Vec::new();
    let mut git = ignore.includes_gitignore.then(|| GitIgnore::open(folder)).transpose()?;
    collect(folder, "", &ignore, &mut git, limits, &mut found)?;
    for file in excluded {
        // By inode, so that no other name of the file is packed either.
        let Ok(file) = fs::metadata(file) else { continue };
        let is_same = |other: fs::Metadata| (other.dev(), other.ino()) == (file.dev(), file.ino());
        found.retain(|entry| !fs::metadata(folder.join(&entry.path)).is_ok_and(is_same));
    }
    check_error_pages(&manifest, &found)?;
    check_static_site(&manifest, &found)?;
    found.iter().try_for_each(|entry| exposure::check(folder, &manifest, &entry.path))?;
    found.retain(|entry| entry.path != manifest::FILE_NAME);
    found.sort_by(|a, b| a.path.cmp(&b.path));
    let total = found.iter().map(|entry| entry.size).sum();
    let (mut writer, mut done) = (Writer::new(out, limits)?, 0);
    // The manifest comes first, so that the leader need not read a large bundle to its end.
    writer.file(manifest::FILE_NAME, false, rung_toml.len() as u64, rung_toml)?;
    for entry in &found {
        match &entry.kind {
            FoundKind::Directory => writer.directory(&entry.path)?,
            FoundKind::Symlink { target } => writer.symlink(&entry.path, target)?,
            FoundKind::File { executable } => {
                writer.copy(&entry.path, *executable, entry.size, &folder.join(&entry.path))?;
            }
        }
        done += entry.size;
        progress(done, total);
    }
    let (digest, bytes) = writer.finish()?;
    let warnings = found.iter().filter_map(|entry| match entry.path.as_str() {
        path if path.ends_with(".env") && !path.contains('/') => {
            Some(format!("{path} is part of the bundle; add it to .rungignore if it holds secrets"))
        }
        path => foreign_environment(folder, entry).or(exposure::warning(folder, &manifest, path)),
    });
    let files = found.iter().filter(|entry| !matches!(entry.kind, FoundKind::Directory));
    let hidden = manifest.hidden_files(files.map(|entry| entry.path.as_str()));
    let unlisted = git.and_then(|git| git.error).map(|error| {
        format!("Git failed, so tracked files that match an ignore pattern are left out: {error}")
    });
    let mut warnings: Vec<_> = unlisted.into_iter().chain(hidden).chain(warnings).collect();
    if warnings.len() > MAX_WARNINGS {
        let more = warnings.split_off(MAX_WARNINGS).len();
        warnings.push(format!("{more} more warnings about files are not shown"));
    }
    Ok(Packed { digest, bytes, entries: found.len() + 1, manifest, warnings })
}

fn check_error_pages(manifest: &Manifest, found: &[Found]) -> Result<(), PackError> {
    for path in manifest.web.proxy.iter().flat_map(|proxy| proxy.error_pages.values()) {
        let is_page = |it: &&Found| it.path == *path && matches!(it.kind, FoundKind::File { .. });
        match found.iter().find(is_page) {
            None => return Err(PackError::ErrorPageMissing(path.clone())),
            Some(page) if page.size > MAX_PAGE_BYTES => {
                return Err(PackError::ErrorPageTooLarge(path.clone()));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Refuses to replace a whole site with an empty one.
fn check_static_site(manifest: &Manifest, found: &[Found]) -> Result<(), PackError> {
    let is_in_bundle = manifest.build.is_none() && manifest.image.is_none();
    let Some(files) = manifest.files.as_ref().filter(|_| is_in_bundle) else {
        return Ok(());
    };
    let required = match &files.fallback {
        Some(page) if files.is_whole_folder() => page.clone(),
        None if files.is_whole_folder() => return Ok(()),
        Some(page) => format!("{}/{page}", files.dir),
        None if files.path.is_empty() => files.dir.clone(),
        None => return Ok(()),
    };
    let provides = |entry: &Found| match entry.kind {
        FoundKind::Symlink { .. } => Path::new(&required).starts_with(&entry.path),
        _ => entry.path == required,
    };
    if found.iter().any(provides) { Ok(()) } else { Err(PackError::StaticMissing(required)) }
}

/// Warns of a virtual environment, which names the interpreter and paths of this machine.
fn foreign_environment(folder: &Path, entry: &Found) -> Option<String> {
    let environment = entry.path.strip_suffix("/pyvenv.cfg")?;
    let settings = read_small(&folder.join(&entry.path), 4096).ok()??;
    let settings = String::from_utf8_lossy(&settings);
    let home = settings.lines().find_map(|line| line.strip_prefix("home = "))?;
    Some(format!(
        "{environment} is a virtual environment that needs the Python in {home} on every node, \
         and its scripts name this machine's paths; add it to .rungignore and use [build]"
    ))
}

/// The bytes of the folder's `rung.toml`.
///
/// # Errors
/// When the file is missing or unreadable.
pub fn manifest_file(folder: &Path) -> Result<Vec<u8>, PackError> {
    let bytes = read_small(&folder.join(manifest::FILE_NAME), manifest::MAX_BYTES)?;
    bytes.ok_or_else(|| PackError::NoManifest(folder.to_owned()))
}

fn manifest_of(folder: &Path, rung_toml: &[u8]) -> Result<Manifest, PackError> {
    let manifest = read_manifest(rung_toml)?;
    let release = manifest.release.as_ref().map(|task| &task.command);
    let build = manifest.build.as_ref().and_then(|build| build.command.as_ref());
    let commands = [Some(&manifest.web.command), manifest.web.test.as_ref(), release, build];
    let jobs = manifest.cron.values().map(|job| &job.task.command);
    for command in commands.into_iter().flatten().chain(jobs) {
        if let Some(script) = scripts::with_windows_line_ends(folder, command) {
            return Err(PackError::LineEnds(script));
        }
    }
    Ok(manifest)
}

fn read_ignore_list(folder: &Path) -> Result<IgnoreList, PackError> {
    let bytes = read_small(&folder.join(ignore::FILE_NAME), 1024 * 1024)?.unwrap_or_default();
    let text = text::decode(&bytes).map_err(|error| PackError::Ignore(error.to_string()))?;
    IgnoreList::new(&text).map_err(PackError::Ignore)
}

/// A small file, one byte more than `max` at most; `None` if it is not there.
pub(crate) fn read_small(path: &Path, max: usize) -> Result<Option<Vec<u8>>, PackError> {
    let error = |source| PackError::Read { path: path.to_owned(), source };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(missing) if missing.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(error(source)),
    };
    let mut bytes = Vec::new();
    file.take(max as u64 + 1).read_to_end(&mut bytes).map_err(error)?;
    Ok(Some(bytes))
}

struct Found {
    path: String,
    kind: FoundKind,
    size: u64,
}

enum FoundKind {
    Directory,
    File { executable: bool },
    Symlink { target: String },
}

/// Lists what is below `prefix`, which is a path relative to `folder`.
fn collect(
    folder: &Path,
    prefix: &str,
    ignore: &IgnoreList,
    git: &mut Option<GitIgnore>,
    limits: &Limits,
    found: &mut Vec<Found>,
) -> Result<(), PackError> {
    let directory = folder.join(prefix);
    let error = |path: &Path, source| PackError::Read { path: path.to_owned(), source };
    for entry in fs::read_dir(&directory).map_err(|e| error(&directory, e))? {
        let entry = entry.map_err(|e| error(&directory, e))?;
        let full = entry.path();
        let Ok(name) = entry.file_name().into_string() else {
            return Err(PackError::Name(full));
        };
        let path = if prefix.is_empty() { name } else { format!("{prefix}/{name}") };
        let metadata = fs::symlink_metadata(&full).map_err(|e| error(&full, e))?;
        let is_directory = metadata.is_dir();
        let is_ignored = match (ignore.verdict(&path, is_directory), git.as_mut()) {
            (None, Some(git)) => git.excludes(&path, is_directory)?,
            (Some(false), Some(git)) if is_directory => git.include(&path).map(|()| false)?,
            (verdict, _) => verdict == Some(true),
        };
        if is_ignored || (is_directory && is_build_output(&full)) {
            continue;
        }
        archive::check_path(&path)?;
        if found.len() >= limits.entries {
            return Err(PackError::TooLarge { what: "entries", limit: limits.entries as u64 });
        }
        let (kind, size) = classify(&path, &full, &metadata)?;
        found.push(Found { path: path.clone(), kind, size });
        if is_directory {
            collect(folder, &path, ignore, git, limits, found)?;
        }
    }
    Ok(())
}

fn classify(
    path: &str,
    full: &Path,
    metadata: &fs::Metadata,
) -> Result<(FoundKind, u64), PackError> {
    use std::os::unix::fs::PermissionsExt;
    if metadata.is_dir() {
        return Ok((FoundKind::Directory, 0));
    }
    if metadata.is_symlink() {
        let target = fs::read_link(full)
            .map_err(|source| PackError::Read { path: full.to_owned(), source })?;
        let target = target.into_os_string().into_string();
        let target = target.map_err(|_| PackError::Name(full.to_owned()))?;
        let checked = archive::check_link(path, &target);
        if let (Err(_), Some(folder)) = (&checked, virtual_environment(path, full)) {
            let link = path.strip_prefix(&folder).unwrap_or(path).trim_start_matches('/');
            let link = link.to_owned();
            return Err(PackError::VirtualEnvironment { folder, link, target });
        }
        checked?;
        return Ok((FoundKind::Symlink { target }, 0));
    }
    if metadata.is_file() {
        let executable = metadata.permissions().mode() & 0o111 != 0;
        return Ok((FoundKind::File { executable }, metadata.len()));
    }
    Err(PackError::Special(full.to_owned()))
}

/// The virtual environment of Python that the file at `path`, in full `full`, is in.
fn virtual_environment(path: &str, full: &Path) -> Option<String> {
    let folders = Path::new(path).ancestors().zip(full.ancestors()).skip(1);
    let mut folders = folders.take_while(|(path, _)| !path.as_os_str().is_empty());
    let (folder, _) = folders.find(|(_, full)| full.join("pyvenv.cfg").is_file())?;
    Some(folder.display().to_string())
}

/// Build output: a tagged cache directory, or cargo's `target`.
fn is_build_output(directory: &Path) -> bool {
    let is_target = directory.file_name().is_some_and(|name| name == "target")
        && directory.with_file_name("Cargo.toml").is_file();
    is_target || directory.join(CACHE_TAG).is_file()
}

#[cfg(test)]
mod tests;
