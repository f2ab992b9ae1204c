//! The index of one release's static files.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rung_compress::Coding;

use crate::asset::Asset;
use crate::storage::{MemoryBudget, Storage, Stored};

const MAX_FILES: usize = 20_000;
/// How deep folders may be nested.
pub const MAX_DEPTH: usize = 16;
/// The only name with a leading dot that is served (RFC 8615).
const WELL_KNOWN: &str = ".well-known";

/// The files of one release, by their paths relative to its static directory.
#[derive(Debug, Default)]
pub struct FileSet {
    assets: HashMap<String, Arc<Asset>>,
    withheld: HashSet<String>,
}

impl FileSet {
    /// Reads and hashes the files below `dir`, except for links, hidden files and those that
    /// `withholds` selects. Content that exceeds the budget goes to an unnamed file in `scratch`.
    /// This blocks.
    ///
    /// # Errors
    /// When a file cannot be read, or `scratch` cannot be written.
    pub fn index(
        dir: &Path,
        scratch: &Path,
        budget: &Arc<MemoryBudget>,
        mut withholds: impl FnMut(&str) -> bool,
    ) -> io::Result<Self> {
        let storage = Arc::new(Storage::new(budget, scratch));
        let mut files: HashMap<String, Stored> = HashMap::new();
        let (withheld, served): (Vec<_>, Vec<_>) =
            list(dir)?.into_iter().partition(|it| withholds(it));
        if let Some(first) = withheld.first() {
            let (dir, count) = (dir.display(), withheld.len());
            tracing::info!(%dir, count, first, ".htaccess withholds static files");
        }
        for name in served {
            let stored = storage.add_file(&dir.join(&name))?;
            files.insert(name, stored);
        }
        let asset = |(name, stored): (&String, &Stored)| {
            let sibling = |coding: Coding| {
                Some((coding, files.get(&format!("{name}{}", coding.suffix()))?.clone()))
            };
            let precompressed = Coding::ALL.into_iter().filter_map(sibling).collect();
            (name.clone(), Arc::new(Asset::new(name, stored.clone(), precompressed, &storage)))
        };
        Ok(Self {
            assets: files.iter().map(asset).collect(),
            withheld: HashSet::from_iter(withheld),
        })
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.assets.keys().map(String::as_str)
    }

    pub(crate) fn withholds(&self, name: &str) -> bool {
        self.withheld.contains(name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Asset>> {
        self.assets.get(name)
    }
}

/// Lists breadth first and in sorted order, so that every node omits the same files at the limit.
fn list(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    let mut folders = VecDeque::from([(String::new(), 0)]);
    while let Some((prefix, depth)) = folders.pop_front() {
        let mut entries = fs::read_dir(dir.join(&prefix))?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        for entry in entries {
            let Ok(name) = entry.file_name().into_string() else { continue };
            let kind = entry.file_type()?;
            if name.starts_with('.') && !(depth == 0 && name == WELL_KNOWN && kind.is_dir()) {
                continue;
            }
            // A site may be the app's whole folder, whose manifest can contain variables.
            if depth == 0 && name.starts_with("rung.") && name.ends_with(".toml") {
                continue;
            }
            // So can a file for `--env-file`. Elsewhere, the extension is that of 3D textures.
            if depth == 0 && name.ends_with(".env") && dir.join("rung.toml").exists() {
                continue;
            }
            if kind.is_dir() && depth < MAX_DEPTH {
                folders.push_back((format!("{prefix}{name}/"), depth + 1));
            } else if kind.is_file() && names.len() == MAX_FILES {
                let dir = dir.display();
                tracing::warn!(%dir, max = MAX_FILES, "too many static files; the rest is not served");
                return Ok(names);
            } else if kind.is_file() {
                names.push(format!("{prefix}{name}"));
            }
        }
    }
    Ok(names)
}
