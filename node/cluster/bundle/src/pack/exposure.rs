//! Warnings about files that a deploy publishes although they look private.

use std::path::Path;

use super::read_small;
use crate::{Manifest, text};

const MAX_BYTES: usize = 1024 * 1024;

/// Whether the name is that of a database, its journal or a dump, even if it is compressed.
pub fn is_database_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let wrappers = ["bak", "bz2", "gz", "old", "xz", "zip", "zst"];
    let extension = name.split('.').skip(1).filter(|it| !wrappers.contains(it)).last();
    let extension = extension.and_then(|it| it.split(['-', '~']).next()).unwrap_or_default();
    ["accdb", "db", "db3", "duckdb", "mdb", "s3db", "sql", "sqlite", "sqlite3"].contains(&extension)
}

pub(super) fn warning(folder: &Path, manifest: &Manifest, path: &str) -> Option<String> {
    let has_line_with = |words: &[&str]| {
        let bytes = read_small(&folder.join(path), MAX_BYTES).ok().flatten().unwrap_or_default();
        let text = text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into());
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.map(str::to_ascii_lowercase).any(|line| words.iter().any(|it| line.contains(it)))
    };
    let is_in = |directory: &str| directory == "." || Path::new(path).starts_with(directory);
    let is_static = manifest.files.as_ref().is_some_and(|files| is_in(&files.dir));
    let is_php = manifest.web.document_root.as_deref().is_some_and(is_in);
    let denials = ["deny", "require ", "[f", ",f]", ",f,", "r=40", "match 40", "redirect 40"];
    let problem = match path.rsplit('/').next()? {
        "rung_settings.py" if has_line_with(&["rung_settings.serve_media"]) => {
            "publishes every upload, even if the app's own view refuses it; unless all uploads \
             are public, remove serve_media from its MIDDLEWARE"
        }
        ".htaccess" if is_static && has_line_with(&denials) => {
            "does not apply to [static], so the files that it protects are public; add them to \
             .rungignore, or serve the site with [web] document_root"
        }
        ".htaccess"
            if is_php && has_line_with(&["<if ", "<ifdefine ", "cond expr ", "ifexpr "]) =>
        {
            "has expressions, which Rung evaluates only in part; check that the scripts and \
             images that they protect are still private"
        }
        name if is_static && is_database_name(name) && folder.join(path).is_file() => {
            "looks like a database, and [static] publishes it; add it to .rungignore if it is private"
        }
        _ => return None,
    };
    Some(format!("{path} {problem}"))
}
