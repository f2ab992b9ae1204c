//! Distinguishes a leftover link from a style sheet that the app fails to build or serve.

use std::fs::DirEntry;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use rung_bundle::ignore::IgnoreList;

const MAX_ENTRIES: usize = 50_000;
const MAX_URLS: usize = 16;
const MAX_IGNORE_FILES: usize = 32;
const MAX_PATTERNS: usize = 1000;
const SUFFIXES: [&str; 5] = [".css", ".less", ".sass", ".scss", ".styl"];
const DEPENDENCIES: [&str; 2] = ["node_modules", "site-packages"];
/// Directories whose names are often not part of the URLs of their files.
const ROOTS: [&str; 2] = ["public", "static"];

/// Whether no file in the directories could be the source of one of these URLs, and no
/// `.gitignore` could have excluded one.
pub(crate) fn are_absent(mut directories: Vec<PathBuf>, urls: &[String]) -> bool {
    if urls.len() > MAX_URLS {
        return false;
    }
    let urls: Vec<_> =
        urls.iter().map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned()).collect();
    let names = urls.iter().filter_map(|url| url.split('?').next()?.rsplit('/').next());
    let stems: Vec<_> = names.map(stem).collect();
    let (mut visited, mut ignore_files) = (0, 0);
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
            ignore_files += usize::from(name == ".gitignore");
            if ignore_files > MAX_IGNORE_FILES || name == ".gitignore" && may_exclude(&entry, &urls)
            {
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

/// The directory behind a URL is unknown, so only the last name of each pattern is compared.
fn may_exclude(gitignore: &DirEntry, urls: &[String]) -> bool {
    let path = gitignore.path();
    let is_file = gitignore.file_type().is_ok_and(|it| it.is_file());
    let text = is_file.then(|| crate::check::read_start(&path)).flatten();
    let Some(text) = text.filter(|it| !it.contains('\0')) else { return true };
    let directory = path.iter().nth_back(1).unwrap_or_default().to_string_lossy();
    let lines =
        text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with(['#', '!']));
    let patterns = lines.take(MAX_PATTERNS).map(|line| {
        line.rsplit('/').find(|it| !matches!(*it, "" | "*" | "**")).unwrap_or(&directory)
    });
    let Ok(list) = IgnoreList::new(&patterns.collect::<Vec<_>>().join("\n")) else { return true };
    let names = urls.iter().flat_map(|it| it.split(['/', '?'])).filter(|it| !it.is_empty());
    names.chain(ROOTS).any(|name| list.matches(name, true))
}

fn stem(name: &str) -> String {
    name.split('.').next().unwrap_or(name).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escaped_url_finds_its_source() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("a b.scss"), "").unwrap();
        assert!(!are_absent(vec![root.path().into()], &["/a%20b.css".into()]));
    }

    #[test]
    fn a_style_sheet_that_git_ignores_is_no_leftover() {
        for (directory, patterns, is_leftover) in [
            ("", "# css\n\n*.log\n/dist/\n!a.css", true),
            ("logs", "*", true),
            ("css", "*\n!.gitignore", false),
            ("", "\u{feff}*.css\r\n", false),
            ("", "*.log\n*\0.\0c\0s\0s\0", false),
            ("", "/web/css/**", false),
            ("", "public/", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
            std::fs::write(root.path().join(directory).join(".gitignore"), patterns).unwrap();
            let urls = ["/css/a.css?v=1".to_owned()];
            assert_eq!(are_absent(vec![root.path().into()], &urls), is_leftover, "{patterns}");
        }
    }
}
