//! Files that a deploy would publish although they are private, or look so.

use std::path::Path;

use super::{PackError, read_small};
use crate::Manifest;
use crate::htaccess::{Layout, unevaluable_denial};
use crate::text::{self, TextError};

const MAX_BYTES: usize = 1024 * 1024;

/// Whether the name is that of a database, its journal or a dump, even if it is compressed.
pub fn is_database_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let wrappers = ["bak", "bz2", "gz", "old", "xz", "zip", "zst"];
    let extension = name.split('.').skip(1).filter(|it| !wrappers.contains(it)).last();
    let extension = extension.and_then(|it| it.split(['-', '~']).next()).unwrap_or_default();
    ["accdb", "db", "db3", "duckdb", "mdb", "s3db", "sql", "sqlite", "sqlite3"].contains(&extension)
}

/// Stops a deploy whose file at `path` would defeat one of the app's guards.
pub(super) fn check(folder: &Path, manifest: &Manifest, path: &str) -> Result<(), PackError> {
    let (directory, name) = path.rsplit_once('/').unwrap_or((".", path));
    let is_root = || {
        manifest.web.document_root.as_deref() == Some(directory)
            || Layout::of(manifest).is_some_and(|it| it.root() == directory)
    };
    let rules = || match read(folder, path) {
        (_, Some(source)) if source.affects_ascii() => {
            Err(PackError::NotText { path: path.to_owned(), source })
        }
        (text, _) => Ok(text),
    };
    match name {
        "rung_settings.py" if has_line_with(&rules()?, &["rung_settings.serve_media"]) => {
            Err(PackError::PublicUploads(path.to_owned()))
        }
        ".htaccess" if is_root() => unevaluable_denial(&rules()?)
            .map_or(Ok(()), |line| Err(PackError::UnevaluableDenial { path: path.into(), line })),
        ".htaccess" if is_served(manifest, path) => rules().map(drop),
        _ => Ok(()),
    }
}

pub(super) fn warning(folder: &Path, manifest: &Manifest, path: &str) -> Option<String> {
    let is_static = manifest.files.as_ref().is_some_and(|files| is_in(path, &files.dir));
    let problem = match path.rsplit('/').next()? {
        ".htaccess" if is_served(manifest, path) => {
            let (rules, error) = read(folder, path);
            if !has_line_with(&rules, &["cond expr ", "ifexpr "]) {
                return error.map(|error| format!("{path}, {error}"));
            }
            "has expressions, which Rung evaluates only in part; check that the scripts and \
             images that they protect are still private"
        }
        name if is_static && is_database_name(name) && folder.join(path).is_file() => {
            "looks like a database, and [static] publishes it unless .htaccess denies it; add it \
             to .rungignore if it is private"
        }
        _ => return None,
    };
    Some(format!("{path} {problem}"))
}

fn is_in(path: &str, directory: &str) -> bool {
    directory == "." || Path::new(path).starts_with(directory)
}

fn is_served(manifest: &Manifest, path: &str) -> bool {
    let directories = manifest.files.iter().map(|files| &files.dir);
    directories.chain(&manifest.web.document_root).any(|directory| is_in(path, directory))
}

fn read(folder: &Path, path: &str) -> (String, Option<TextError>) {
    let bytes = read_small(&folder.join(path), MAX_BYTES).ok().flatten().unwrap_or_default();
    text::decode_lossy(&bytes)
}

fn has_line_with(text: &str, words: &[&str]) -> bool {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.map(str::to_ascii_lowercase).any(|line| words.iter().any(|it| line.contains(it)))
}
