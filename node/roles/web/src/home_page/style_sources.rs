//! Distinguishes a leftover link from a style sheet that the app fails to build or serve.

use std::path::PathBuf;

const MAX_ENTRIES: usize = 50_000;
const SUFFIXES: [&str; 5] = [".css", ".less", ".sass", ".scss", ".styl"];
const DEPENDENCIES: [&str; 2] = ["node_modules", "site-packages"];

/// Whether no file in the directories could be the source of one of these URLs.
pub(super) fn are_absent(mut directories: Vec<PathBuf>, urls: &[String]) -> bool {
    let names = urls.iter().filter_map(|url| url.split('?').next()?.rsplit('/').next());
    let stems: Vec<_> = names.map(stem).collect();
    let mut visited = 0;
    while let Some(directory) = directories.pop() {
        let Ok(entries) = std::fs::read_dir(directory) else { return false };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_source =
                SUFFIXES.iter().any(|it| name.ends_with(it)) && stems.contains(&stem(&name));
            visited += 1;
            if is_source || name.starts_with("tailwind.config") || visited > MAX_ENTRIES {
                return false;
            }
            let is_own = !name.starts_with('.') && !DEPENDENCIES.contains(&name.as_str());
            if is_own && entry.file_type().is_ok_and(|it| it.is_dir()) {
                directories.push(entry.path());
            }
        }
    }
    true
}

fn stem(name: &str) -> String {
    name.split('.').next().unwrap_or(name).to_ascii_lowercase()
}
