//! What Git ignores: untracked files that a `.gitignore` in or above the app's folder names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{MAX_BYTES, NAMED_CLASS, Pattern, last_match, parse_line};
use crate::pack::read_small;
use crate::{PackError, text};

#[derive(Debug, Default)]
pub struct GitIgnore {
    /// The top of the repository, or else the app's folder.
    top: PathBuf,
    /// The path from `top` to the app's folder, with a final slash unless it is empty.
    prefix: String,
    /// Relative to the app's folder, as is `partial`.
    tracked: BTreeSet<String>,
    /// Ignored directories that contain tracked files.
    partial: BTreeSet<String>,
    /// By directory, relative to `top`.
    patterns: BTreeMap<String, Vec<Pattern>>,
}

impl GitIgnore {
    /// Without Git or a repository, every file counts as untracked.
    ///
    /// # Errors
    /// When a `.gitignore` above the folder is unreadable.
    pub fn open(folder: &Path) -> Result<Self, PackError> {
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
        let top = folder.ancestors().find(|it| it.join(".git").exists());
        let tracked = top.map(|_| tracked_files(&folder)).unwrap_or_default();
        let top = top.unwrap_or(&folder).to_owned();
        let inner = folder.strip_prefix(&top).map(Path::to_owned).unwrap_or_default();
        let mut git = Self { top, tracked, ..Self::default() };
        for name in &inner {
            let path = name.to_str().map(|name| format!("{}{name}", git.prefix));
            match path {
                Some(path) if !git.matches(&path, true)? => git.prefix = path + "/",
                // A folder that the repository ignores as a whole is a project of its own.
                _ => return Ok(Self { top: folder, tracked: git.tracked, ..Self::default() }),
            }
        }
        Ok(git)
    }

    pub fn is_tracked(&self, path: &str) -> bool {
        self.tracked.contains(path)
    }

    /// Whether Git ignores a path in the app's folder. Query parents before their children.
    ///
    /// # Errors
    /// When a `.gitignore` is unreadable, too large, or has an unsupported pattern.
    pub fn excludes(&mut self, path: &str, is_directory: bool) -> Result<bool, PackError> {
        if self.tracked.contains(path) {
            return Ok(false);
        }
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let full = format!("{}{path}", self.prefix);
        if !self.partial.contains(parent) && !self.matches(&full, is_directory)? {
            return Ok(false);
        }
        let below = format!("{path}/");
        let next = self.tracked.range(below.clone()..).next();
        let has_tracked = next.is_some_and(|it| it.starts_with(&below));
        if has_tracked {
            self.partial.insert(path.to_owned());
        }
        Ok(!has_tracked)
    }

    /// The nearest file with a matching pattern decides.
    fn matches(&mut self, path: &str, is_directory: bool) -> Result<bool, PackError> {
        let names: Vec<_> = path.split('/').collect();
        for depth in (0..names.len()).rev() {
            let directory = names[..depth].join("/");
            if !self.patterns.contains_key(&directory) {
                let patterns = read(&self.top.join(&directory).join(".gitignore"))?;
                self.patterns.insert(directory.clone(), patterns);
            }
            if let Some(found) =
                last_match(&self.patterns[&directory], &names[depth..], is_directory)
            {
                return Ok(found);
            }
        }
        Ok(false)
    }
}

fn read(path: &Path) -> Result<Vec<Pattern>, PackError> {
    let invalid =
        |why: String| PackError::Read { path: path.to_owned(), source: std::io::Error::other(why) };
    let bytes =
        if path.is_file() { read_small(path, MAX_BYTES)? } else { None }.unwrap_or_default();
    if bytes.len() > MAX_BYTES {
        return Err(invalid(format!("it is longer than {MAX_BYTES} bytes")));
    }
    // Git accepts any encoding, and PowerShell appends UTF-16 to UTF-8 files.
    let lossy = |_| String::from_utf8_lossy(&bytes).replace(['\0', '\u{feff}'], "");
    let mut patterns = Vec::new();
    for (number, line) in (1..).zip(text::decode(&bytes).unwrap_or_else(lossy).lines()) {
        match parse_line(line) {
            Err(NAMED_CLASS) => return Err(invalid(format!("line {number}: {NAMED_CLASS}"))),
            // The other invalid patterns match nothing in Git either.
            parsed => patterns.extend(parsed.ok().flatten()),
        }
    }
    Ok(patterns)
}

fn tracked_files(folder: &Path) -> BTreeSet<String> {
    let mut git = Command::new("git");
    git.args(["-c", "core.fsmonitor=", "ls-files", "-z", "--recurse-submodules"]);
    let output = git.current_dir(folder).stdin(Stdio::null()).output();
    let names = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&names).split_terminator('\0').map(str::to_owned).collect()
}
