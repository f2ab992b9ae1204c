//! What a build resolved, which the app's next build keeps even if Rung has changed in between.
//!
//! The record is a file in the release. The node copies it into the source of the next build.
//!
//! | line | meaning |
//! | --- | --- |
//! | `runtime PACKAGE VERSION RANGES` | The selected version, and what the app required. `-` is unknown. |
//! | `packages KEY PIN...` | The installed Python packages, and a hash of the files that require them |
//! | `ignore PATH KEY` | A file that the app had before Rung could read it |
//! | `repair-pins` | The app was deployed when builds replaced Python pins that cannot be installed. |

use std::collections::BTreeMap;
use std::io::{self, Read};

use super::version::{MISE_FILES, directive};
use super::{Source, java, python};
use crate::archive::{ArchiveError, Item, Limits, visit};

pub const FILE_NAME: &str = ".rung-resolved";
const MAX_BYTES: u64 = 256 * 1024;
const REPAIR_PINS: &str = "repair-pins";
const BUN_LOCKS: [&str; 2] = ["bun.lock", "bun.lockb"];
/// The files of a release without a record that show how it was built.
const EVIDENCE: &str = "rung.toml .venv/pyvenv.cfg bin/app.jar package.json package-lock.json \
    npm-shrinkwrap.json node_modules/.package-lock.json Pipfile.lock";

/// The record of a release, from its layers with the app and the dependencies.
///
/// # Errors
/// When a layer is unreadable.
pub fn read<R: Read>(
    layers: impl IntoIterator<Item = R>,
    limits: &Limits,
) -> Result<Vec<u8>, ArchiveError> {
    let lists = [&MISE_FILES[..], &java::FILES, &BUN_LOCKS, &[FILE_NAME]].concat();
    let names: Vec<_> = python::declaring_files().chain(lists).chain(EVIDENCE.split(' ')).collect();
    let mut files: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    let mut packages = String::new();
    for layer in layers {
        let visited = visit(layer, limits, &mut |item| {
            match item {
                Item::File { path, content, .. } if names.contains(&path) => {
                    let mut bytes = Vec::new();
                    content
                        .take(MAX_BYTES)
                        .read_to_end(&mut bytes)
                        .map_err(ArchiveError::Damaged)?;
                    files.insert(path.to_owned(), bytes);
                }
                Item::Symlink { path, .. } if names.contains(&path) => {
                    files.insert(path.to_owned(), Vec::new());
                }
                Item::Directory { path } if (packages.len() as u64) < MAX_BYTES => {
                    packages.extend(python_package(path));
                }
                _ => {}
            }
            // The record is among the first entries, and only an error stops the visit.
            if files.contains_key(FILE_NAME) { Err(ArchiveError::NoManifest) } else { Ok(()) }
        });
        if let Some(record) = files.remove(FILE_NAME) {
            return Ok(record);
        }
        visited?;
    }
    let release: BTreeMap<_, _> = files.iter().map(|it| (it.0.as_str(), &it.1[..])).collect();
    let (lines, key) = (infer(&release).join("\n"), python::packages_key(&release));
    Ok(format!("{lines}\npackages {key}{packages}\n").into_bytes())
}

/// The pin for a package's metadata directory, after a space.
fn python_package(path: &str) -> Option<String> {
    let (_, directory) = path.strip_prefix(".venv/")?.split_once("/site-packages/")?;
    let (name, version) = directory.strip_suffix(".dist-info")?.split_once('-')?;
    let is_tool = matches!(name, "pip" | "setuptools" | "wheel");
    (!is_tool && !directory.contains('/')).then(|| format!(" {name}=={version}"))
}

/// The record of a release that was built before there were records.
fn infer(release: &dyn Source) -> Vec<String> {
    let mut lines = vec![REPAIR_PINS.to_owned()];
    let venv =
        release.text(".venv/pyvenv.cfg").ok().flatten().unwrap_or_default().replace('=', " ");
    let version = directive(&venv, "version").or(directive(&venv, "version_info"));
    lines.extend(version.map(|version| format!("runtime python {version} -")));
    lines.extend(release.has("package.json").then(|| "runtime nodejs - -".to_owned()));
    let mut unread = MISE_FILES.to_vec();
    if release.toml("rung.toml").ok().flatten().unwrap_or_default()["build"]["command"].is_null() {
        if !release.has("bin/app.jar") {
            unread.extend(java::FILES);
        }
        if venv.is_empty() {
            unread
                .extend(python::OTHER_REQUIREMENTS.into_iter().chain(["Pipfile", "Pipfile.lock"]));
        }
        let has_npm_lock = release.has("package-lock.json") || release.has("npm-shrinkwrap.json");
        if release.has("node_modules/.package-lock.json") && !has_npm_lock {
            unread.extend(BUN_LOCKS);
        }
    }
    unread.retain(|path| release.has(path));
    lines.extend(unread.into_iter().map(|path| ignore_line(release, path)));
    lines
}

/// A file is ignored for as long as this line stays the same.
fn ignore_line(source: &dyn Source, path: &str) -> String {
    let key = if MISE_FILES.contains(&path) {
        source.toml(path).ok().flatten().unwrap_or_default()["tools"].to_string()
    } else {
        // A new requirements.txt may include the file.
        (path.starts_with("requirements") && source.has("requirements.txt")).to_string()
    };
    format!("ignore {path} {:.16}", blake3::hash(key.as_bytes()).to_hex().as_str())
}

fn record(source: &dyn Source) -> String {
    source.text(FILE_NAME).ok().flatten().unwrap_or_default()
}

pub(super) fn repairs_pins(source: &dyn Source) -> bool {
    record(source).lines().any(|line| line == REPAIR_PINS)
}

/// A source without the files that its record ignores.
pub(super) struct Filtered<'a> {
    source: &'a dyn Source,
    ignored: BTreeMap<String, String>,
}

impl<'a> Filtered<'a> {
    pub(super) fn new(source: &'a dyn Source) -> Self {
        let ignored = |line: &str| {
            let path = directive(line, "ignore").filter(|path| source.has(path))?;
            (ignore_line(source, path) == line).then(|| (path.to_owned(), line.to_owned()))
        };
        Self { source, ignored: record(source).lines().take(64).filter_map(ignored).collect() }
    }

    /// The lines that the next record inherits.
    pub(super) fn inherited(self) -> Vec<String> {
        let repair = repairs_pins(self.source).then(|| REPAIR_PINS.to_owned());
        self.ignored.into_values().chain(repair).collect()
    }
}

impl Source for Filtered<'_> {
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        if self.ignored.contains_key(path) { Ok(None) } else { self.source.read(path) }
    }

    fn has(&self, path: &str) -> bool {
        !self.ignored.contains_key(path) && self.source.has(path)
    }

    fn list(&self, directory: &str) -> Vec<String> {
        self.source.list(directory)
    }
}
