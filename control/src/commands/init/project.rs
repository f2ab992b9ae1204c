//! A bounded view of the app's files and code, without what Git ignores.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use regex::bytes::{Regex, RegexBuilder};
use rung_bundle::build::Source;
use rung_bundle::ignore::GitIgnore;
use rung_bundle::{PackError, text};

const MAX_ENTRIES: usize = 20_000;
const MAX_DEPTH: usize = 6;
const MAX_FILE_BYTES: u64 = 256 * 1024;
const MAX_CODE_BYTES: usize = 2 * 1024 * 1024;

pub const PYTHON: &[&str] = &[".py"];
pub const JAVASCRIPT: &[&str] = &[".js", ".mjs", ".cjs", ".ts", ".mts", "bin/www"];
pub const FRONT_END: &[&str] = &[".js", ".mjs", ".ts", ".jsx", ".tsx", ".vue", ".svelte", ".astro"];
pub const PHP: &[&str] = &[".php"];

pub struct Project<'a> {
    pub source: &'a dyn Source,
    /// Breadth first, so that the first match is the one nearest to the top.
    pub files: Vec<String>,
    pub directories: Vec<String>,
    /// What `.gitignore` excludes.
    pub ignored: Vec<String>,
    /// Paths and contents of the server-side code, without comment lines.
    code: Vec<(String, String)>,
    git: GitIgnore,
}

impl<'a> Project<'a> {
    pub fn read(folder: &Path, source: &'a dyn Source) -> Result<Self, PackError> {
        let (files, directories, ignored, code) = Default::default();
        let git = GitIgnore::open(folder)?;
        let mut project = Self { source, files, directories, ignored, code, git };
        let unrelated = Pattern::new(
            r"^(\.|(node_modules|bower_components|vendor|site-packages|__\w+__|tests?|spec)$)",
        );
        let irrelevant = Pattern::new(
            r"(^|/)((static\w*|assets|public|dist|docs|examples?)/.*js$|test|conftest)|\.(min|test|spec)\.",
        );
        let (mut queue, mut entries, mut bytes) = (VecDeque::from([String::new()]), 0, 0);
        while let Some(directory) = queue.pop_front().filter(|_| entries < MAX_ENTRIES) {
            for name in source.list(&directory) {
                entries += 1;
                let path = join(&directory, &name);
                let Ok(metadata) = folder.join(&path).symlink_metadata() else { continue };
                if metadata.is_dir()
                    && (unrelated.is_in(&name) || is_virtual_environment(source, &path))
                    || name.contains(char::is_control)
                {
                    continue;
                } else if project.git.excludes(&path, metadata.is_dir())? {
                    project.ignored.push(path);
                } else if metadata.is_dir() {
                    queue.extend((path.split('/').count() < MAX_DEPTH).then(|| path.clone()));
                    project.directories.push(path);
                } else {
                    let fits = metadata.len() <= MAX_FILE_BYTES && bytes < MAX_CODE_BYTES;
                    if fits && is_code(&path) && !irrelevant.is_in(&path) {
                        let code = project.text(&path);
                        bytes += code.len();
                        project.code.push((path.clone(), code));
                    }
                    project.files.push(path);
                }
            }
        }
        Ok(project)
    }

    pub fn has(&self, path: &str) -> bool {
        self.files.iter().chain(&self.directories).any(|it| it == path)
    }

    /// Without a repository, a file may be a leftover of development.
    pub fn is_committed(&self, path: &str) -> bool {
        self.git.is_tracked(path) && self.has(path)
    }

    pub fn is_ignored(&self, path: &str) -> bool {
        self.ignored.iter().any(|it| Path::new(path).starts_with(it))
    }

    /// A file without its comment lines, or nothing if it is unreadable. Detection looks only for
    /// ASCII, so an unknown encoding does no harm.
    pub fn text(&self, path: &str) -> String {
        let bytes = self.source.read(path).ok().flatten().unwrap_or_default();
        let (text, _) = text::decode_lossy(&bytes);
        let is_comment = |line: &str| ["#", "//", "* "].iter().any(|it| line.starts_with(it));
        text.split_inclusive('\n').filter(|line| !is_comment(line.trim_start())).collect()
    }

    /// The contents of all files whose paths match.
    pub fn texts(&self, paths: &str) -> String {
        self.paths(paths).into_iter().take(8).map(|path| self.text(path) + "\n").collect()
    }

    pub fn paths(&self, pattern: &str) -> Vec<&str> {
        let pattern = Pattern::new(pattern);
        self.files.iter().map(String::as_str).filter(|path| pattern.is_in(path)).collect()
    }

    /// The paths and contents of the code in a language.
    pub fn code(&self, suffixes: &[&str]) -> Vec<(&str, &str)> {
        let code = self.code.iter().map(|(path, text)| (path.as_str(), text.as_str()));
        code.filter(|(path, _)| suffixes.iter().any(|it| path.ends_with(it))).collect()
    }

    /// Every match in the code of a language, after the path of its file.
    pub fn search(&self, suffixes: &[&str], pattern: &str) -> Vec<(&str, &str)> {
        let (pattern, mut found) = (Pattern::new(pattern), Vec::new());
        for (path, text) in self.code(suffixes) {
            found.extend(pattern.all(text).map(|it| (path, it)));
        }
        found
    }

    pub fn mentions(&self, suffixes: &[&str], pattern: &str) -> bool {
        !self.search(suffixes, pattern).is_empty()
    }

    /// The environment variables that the code reads, or that an example file lists.
    pub fn variables(&self, suffixes: &[&str]) -> BTreeSet<String> {
        let read = r"(?:\benv\.|(?:(?i:env)[\w.]*[(\[]|\bconfig\()\s*`)([A-Z][A-Z0-9_]+)\b";
        let examples = self.texts(r"^\.env[.-](example|sample|template|dist)$");
        let listed = Pattern::new(r"^(?:export )?([A-Z][A-Z0-9_]+) *=");
        let read = self.search(suffixes, read).into_iter().map(|(_, name)| name);
        read.chain(listed.all(&examples)).map(str::to_owned).collect()
    }

    /// Whether a directory can hold data. Code in it would never be updated by a deploy.
    pub fn is_data_directory(&self, directory: &str) -> bool {
        let has_code = |path: &String| is_code(path) && Path::new(path).starts_with(directory);
        is_plain(directory) && !self.files.iter().any(has_code)
    }
}

/// A regular expression over ASCII, in which a backtick stands for any quote. The value of a match
/// is its last group that took part, or else all of it.
pub struct Pattern(Regex);

impl Pattern {
    pub fn new(pattern: &str) -> Self {
        thread_local!(static COMPILED: RefCell<BTreeMap<String, Regex>> = RefCell::default());
        let compile = || {
            let mut builder = RegexBuilder::new(&pattern.replace('`', "['\"`]"));
            builder.unicode(false).multi_line(true).build().expect("patterns are constants")
        };
        Self(
            COMPILED
                .with_borrow_mut(|all| all.entry(pattern.into()).or_insert_with(compile).clone()),
        )
    }

    pub fn is_in(&self, text: &str) -> bool {
        self.0.is_match(text.as_bytes())
    }

    pub fn all<'t>(&self, text: &'t str) -> impl Iterator<Item = &'t str> {
        let matches = self.0.captures_iter(text.as_bytes());
        matches.filter_map(move |groups| text.get(groups.iter().flatten().last()?.range()))
    }
}

pub fn find<'t>(pattern: &str, text: &'t str) -> Option<&'t str> {
    Pattern::new(pattern).all(text).next()
}

pub fn contains(pattern: &str, text: &str) -> bool {
    Pattern::new(pattern).is_in(text)
}

pub fn is_virtual_environment(source: &dyn Source, directory: &str) -> bool {
    ["pyvenv.cfg", "bin/activate", "Scripts/activate"]
        .iter()
        .any(|it| source.has(&join(directory, it)))
}

fn is_code(path: &str) -> bool {
    [PYTHON, JAVASCRIPT, FRONT_END, PHP].into_iter().flatten().any(|suffix| path.ends_with(suffix))
}

/// Whether a path lies in the app's folder and needs no quoting anywhere.
pub fn is_plain(path: &str) -> bool {
    path.split('/').all(|name| {
        !matches!(name, "" | "." | "..")
            && !name.starts_with('-')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    })
}

/// Joins and normalizes relative paths. The top directory is `""`.
pub fn join(directory: &str, path: &str) -> String {
    let mut names = Vec::new();
    for name in directory.split('/').chain(path.split('/')) {
        match name {
            "" | "." => {}
            ".." if names.last().is_some_and(|last| *last != "..") => _ = names.pop(),
            _ => names.push(name),
        }
    }
    names.join("/")
}

/// The directory and the file name.
pub fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
