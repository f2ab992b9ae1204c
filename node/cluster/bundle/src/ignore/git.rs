//! What Git ignores: the untracked files that Git lists as ignored, and those that a `.gitignore`
//! names in a form that Git misreads, or outside a repository.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{MAX_BYTES, NAMED_CLASS, Patterns, normalize};
use crate::pack::read_small;
use crate::{PackError, text};

const IGNORED: &str = "--others --ignored --exclude-standard --directory";

#[derive(Debug, Default)]
pub struct GitIgnore {
    folder: PathBuf,
    /// The top of the repository, or else the app's folder.
    top: PathBuf,
    /// The path from `top` to the app's folder, with a final slash unless it is empty.
    prefix: String,
    /// Relative to the app's folder, as is `partial`.
    tracked: BTreeSet<String>,
    /// What Git itself lists. This covers `info/exclude`, `core.excludesFile` and submodules.
    ignored: BTreeSet<String>,
    /// Why Git did not list the files of a repository.
    pub(crate) error: Option<String>,
    /// After such an error, the patterns of the exclude files.
    fallback: Vec<Patterns>,
    /// Ignored directories that contain tracked files.
    partial: BTreeSet<String>,
    /// By directory, relative to `top`.
    patterns: BTreeMap<String, Patterns>,
}

impl GitIgnore {
    /// Without Git or a repository, every file counts as untracked.
    ///
    /// # Errors
    /// When a `.gitignore` above the folder is unreadable.
    pub fn open(folder: &Path) -> Result<Self, PackError> {
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
        let top = folder.ancestors().find(|it| it.join(".git").exists());
        let is_repository = top.is_some();
        let top = top.unwrap_or(&folder).to_owned();
        let inner = folder.strip_prefix(&top).map(Path::to_owned).unwrap_or_default();
        let mut git = Self { top, folder: folder.clone(), ..Self::default() };
        if is_repository {
            git.tracked = git.list("", "--recurse-submodules");
        }
        let error = git.error.clone();
        for name in &inner {
            let path = name.to_str().map(|name| format!("{}{name}", git.prefix));
            match path {
                Some(path) if !git.matches(&path, true)? => git.prefix = path + "/",
                // A folder that the repository ignores as a whole is a project of its own.
                _ => {
                    let (prefix, patterns) = Default::default();
                    return Ok(Self { top: folder, prefix, patterns, ..git });
                }
            }
        }
        if is_repository {
            git.ignored = git.list("", IGNORED);
        }
        // Only the first error loses tracked files. The second occurs below an excluded directory.
        if std::mem::replace(&mut git.error, error).is_some() {
            for path in global_excludes().into_iter().chain([git.top.join(".git/info/exclude")]) {
                git.fallback.push(read(&path)?);
            }
        }
        Ok(git)
    }

    /// Runs `git ls-files` in a subdirectory, which is empty or ends with a slash.
    fn list(&mut self, directory: &str, options: &str) -> BTreeSet<String> {
        let mut git = Command::new("git");
        git.args(["-c", "core.fsmonitor=", "ls-files", "-z"]).args(options.split(' '));
        let error = match git.current_dir(self.folder.join(directory)).stdin(Stdio::null()).output()
        {
            Ok(output) if output.status.success() => {
                let names = String::from_utf8_lossy(&output.stdout);
                return names.split_terminator('\0').map(|it| format!("{directory}{it}")).collect();
            }
            Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
            Err(error) => format!("cannot run git: {error}"),
        };
        self.error = Some(error.split_whitespace().take(60).collect::<Vec<_>>().join(" "));
        BTreeSet::new()
    }

    pub fn is_tracked(&self, path: &str) -> bool {
        self.tracked.contains(path)
    }

    /// Whether Git ignores a path in the app's folder. Query parents before their children.
    ///
    /// # Errors
    /// When a `.gitignore` is unreadable, too large, not text, or has an unsupported pattern.
    pub fn excludes(&mut self, path: &str, is_directory: bool) -> Result<bool, PackError> {
        if self.tracked.contains(path) {
            return Ok(false);
        }
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let full = format!("{}{path}", self.prefix);
        let below = format!("{path}/");
        // Git also lists a directory that is not ignored if all its entries are, followed by those.
        let mut listed =
            self.ignored.range(below.clone()..).take_while(|it| it.starts_with(&below));
        let is_listed =
            self.ignored.contains(path) || listed.next() == Some(&below) && listed.next().is_none();
        if !is_listed && !self.partial.contains(parent) && !self.matches(&full, is_directory)? {
            if is_directory && self.folder.join(path).join(".git").exists() {
                let nested = self.list(&below, IGNORED);
                self.ignored.extend(nested);
            }
            return Ok(false);
        }
        let next = self.tracked.range(below.clone()..).next();
        let has_tracked = next.is_some_and(|it| it.starts_with(&below));
        if has_tracked {
            self.partial.insert(path.to_owned());
        }
        Ok(!has_tracked)
    }

    /// Includes an ignored directory. If it has tracked files, Git has listed the others one by one.
    pub(crate) fn include(&mut self, directory: &str) -> Result<(), PackError> {
        if self.matches(&format!("{}{directory}", self.prefix), true)? {
            self.ignored.retain(|path| !Path::new(path).starts_with(directory));
        }
        Ok(())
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
                self.patterns[&directory].verdict(&names[depth..].join("/"), is_directory)
            {
                return Ok(found);
            }
        }
        Ok(self.fallback.iter().rev().find_map(|it| it.verdict(path, is_directory)) == Some(true))
    }
}

fn read(path: &Path) -> Result<Patterns, PackError> {
    let invalid =
        |why: String| PackError::Read { path: path.to_owned(), source: std::io::Error::other(why) };
    let bytes =
        if path.is_file() { read_small(path, MAX_BYTES)? } else { None }.unwrap_or_default();
    if bytes.len() > MAX_BYTES {
        return Err(invalid(format!("it is longer than {MAX_BYTES} bytes")));
    }
    let text = text::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
    let mut patterns = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        match normalize(line) {
            Err(NAMED_CLASS) => return Err(invalid(format!("line {number}: {NAMED_CLASS}"))),
            // The other invalid patterns match nothing in Git either.
            parsed => patterns.extend(parsed.ok().flatten()),
        }
    }
    Patterns::new(&patterns).map_err(|error| invalid(error.to_string()))
}

fn global_excludes() -> Option<PathBuf> {
    let output = Command::new("git").args(["config", "--path", "core.excludesFile"]).output();
    if let Some(output) = output.ok().filter(|it| it.status.success()) {
        return Some(String::from_utf8_lossy(&output.stdout).trim_end().into());
    }
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let home = variable("HOME").map(|home| home.join(".config"));
    Some(variable("XDG_CONFIG_HOME").or(home)?.join("git/ignore"))
}
