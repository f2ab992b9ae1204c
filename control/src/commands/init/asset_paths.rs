//! References that assume another document root. GitHub Pages and XAMPP serve a site below the
//! name of its folder, and an editor's preview serves the whole repository.

use std::collections::{BTreeMap, BTreeSet};

use super::config::{Build, Config};
use super::project::{Pattern, Project, contains, join, split};
use super::shell_word;

const MAX_FILES: usize = 400;
const MAX_REFERENCES: usize = 500;
const MAX_COMMAND_BYTES: usize = 3000;
const REFERENCE: &str = concat!(
    r"(?:(?:src|href) *= *`|url\(`?)",
    r"([\w./][\w ./%()-]*\.(?i:css|js|html|png|jpe?g|gif|svg|webp|avif|ico|woff2?|ttf|mp4))\b",
);

/// Has the build copy such files to where the pages expect them.
pub fn add_copies(project: &Project, config: &mut Config) {
    // Rules in .htaccess would not apply to the copies.
    if config.build != Build::None || project.has(".htaccess") {
        return;
    }
    let site = config.static_files.as_ref().filter(|it| it.is_site);
    let root = site.map(|it| join("", &it.dir)).unwrap_or_default();
    for (directory, sources) in copies(project, &root) {
        let sources = sources.iter().map(|it| shell_word(it)).collect::<Vec<_>>().join(" ");
        let option = if directory == root { "--parents" } else { "-R" };
        let command =
            format!("mkdir -p -- {0}; cp {option} -- {sources} {0}", shell_word(&directory));
        let advice = if config.before_build.join(" && ").len() + command.len() > MAX_COMMAND_BYTES {
            "Correct their URLs.".to_owned()
        } else {
            config.before_build.push(command);
            format!("[build] copies {sources} there.")
        };
        config.note(format!("The pages expect files in {directory}/. {advice}"));
    }
}

/// Directories, each with the files and directories to copy into it.
fn copies(project: &Project, root: &str) -> BTreeMap<String, BTreeSet<String>> {
    let prefix = if root.is_empty() { String::new() } else { format!("{root}/") };
    // Each file with its URL. A copy is scanned again, because its relative references move too.
    let mut files: Vec<_> = (project.paths(r"\.(html?|css|php)$").into_iter())
        .filter_map(|it| Some((it.to_owned(), it.strip_prefix(&prefix)?.to_owned())))
        .collect();
    let entries = project.directories.iter().chain(&project.files);
    let existing: BTreeSet<_> = entries.map(|it| it.to_ascii_lowercase()).collect();
    let (mut found, mut seen) = (BTreeMap::<_, BTreeSet<_>>::new(), BTreeSet::new());
    for index in 0..MAX_FILES {
        let Some((file, url)) = files.get(index).cloned() else { break };
        for reference in Pattern::new(REFERENCE).all(&project.text(&file)).take(MAX_REFERENCES) {
            let Some(url) = resolve(&url, reference) else { continue };
            let (first, rest) = url.split_once('/').unwrap_or((&url, ""));
            let expected = join(root, first);
            let is_present = existing.contains(&expected.to_ascii_lowercase());
            if is_present || contains(r"^\.|^node_modules$", first) || !seen.insert(url.clone()) {
                continue;
            }
            let (source, entry, directory) = if project.files.contains(&join(root, rest)) {
                (join(root, rest), join(root, rest.split('/').next().unwrap_or(rest)), expected)
            } else if project.files.contains(&url) && !prefix.starts_with(&format!("{first}/")) {
                // The other files in a directory outside the site may be private.
                (url.clone(), url.clone(), root.to_owned())
            } else {
                continue;
            };
            found.entry(directory).or_default().insert(entry);
            files.extend(contains(r"\.(html|css)$", &url).then_some((source, url)));
        }
    }
    found
}

/// The path that a browser requests, without its leading slash.
fn resolve(page: &str, reference: &str) -> Option<String> {
    let base = if reference.starts_with('/') { "" } else { split(page).0 };
    let path = join(base, &reference.replace("%20", " "));
    (!reference.starts_with("//")).then(|| path.trim_start_matches("../").to_owned())
}
