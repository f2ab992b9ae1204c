//! References that find their file only on the author's system: Windows and macOS ignore letter
//! case.

use std::collections::{BTreeMap, BTreeSet};

use super::config::{Build, Config};
use super::project::{PYTHON, Pattern, Project, contains, join, split};
use super::shell_word;

const MAX_FILES: usize = 400;
const MAX_REFERENCES: usize = 500;
const MAX_NAMESAKES: usize = 50;
const MAX_COMMAND_BYTES: usize = 3000;
/// What imports and template names leave out.
const SUFFIXES: [&str; 10] =
    ["", ".js", ".jsx", ".ts", ".tsx", ".vue", ".ejs", "/index.js", "/index.jsx", "/index.tsx"];

/// Has the build provide each such file under the spelling that the code uses.
pub fn add_aliases(project: &Project, config: &mut Config) {
    // Load balancers follow no links.
    let copies = config.is_static_site() && config.build == Build::None;
    let mut bytes = 0;
    // In reverse order, the aliases in a directory exist before it is copied.
    for (path, name) in mismatches(project, config).iter().rev() {
        let (directory, own) = split(path);
        let (program, original) = if copies { ("cp -RT", path.as_str()) } else { ("ln -sfT", own) };
        let command =
            format!("{program} -- {} {}", shell_word(original), shell_word(&join(directory, name)));
        bytes += command.len() + 4;
        if bytes <= MAX_COMMAND_BYTES {
            config.before_build.push(command);
            config
                .note("The code spells some file names in another case. [build] adds those names.");
        } else {
            config.note("Too many file names differ in case from the code. Rename the others.");
        }
    }
}

/// Files and directories, each with another spelling of its name.
fn mismatches(project: &Project, config: &Config) -> BTreeSet<(String, String)> {
    let mut by_name: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for path in &project.files {
        by_name.entry(split(path).1.to_ascii_lowercase()).or_default().push(path);
    }
    let references = Pattern::new(
        r"(?:`|url\()([\w./][\w ./%()-]*\.\w{2,5})[`)?#]|`(\.\.?/[\w./-]+)`|render\(`([\w/-]+)`",
    );
    let mut found = BTreeSet::new();
    let texts = project.paths(r"\.(html?|s?css|php|py|[jt]sx?|vue|svelte|ejs|hbs|pug)$");
    for file in texts.into_iter().filter(|it| !it.contains(".min.")).take(MAX_FILES) {
        let text = project.text(file);
        for reference in references.all(&text).take(MAX_REFERENCES) {
            let reference = reference.replace("%20", " ");
            // Unless it is relative to the file, it is relative to an unknown directory.
            let mut files = matches(&by_name, &join(split(file).0, &reference), true);
            if files.is_empty()
                && (!reference.starts_with('.') || split(&reference).1.contains('.'))
            {
                files = matches(&by_name, reference.trim_start_matches(['.', '/']), false);
            }
            let is_exact = files.iter().any(|(path, spelling)| path.ends_with(spelling.as_str()));
            let Some((path, spelling)) = files.first().filter(|_| !is_exact) else { continue };
            let mut path = *path;
            for name in spelling.rsplit('/') {
                found.extend((split(path).1 != name).then(|| (path.to_owned(), name.to_owned())));
                path = split(path).0;
            }
        }
    }
    if config.language == PYTHON {
        let implied =
            project.directories.iter().filter(|it| contains("(^|/)(Templates|Static)$", it));
        found.extend(implied.map(|it| (it.clone(), split(it).1.to_ascii_lowercase())));
    }
    found.retain(|(path, name)| !project.has(&join(split(path).0, name)));
    found
}

/// The files whose path, or its end, is `reference` in any case, with the completed reference.
fn matches<'a>(
    by_name: &BTreeMap<String, Vec<&'a str>>,
    reference: &str,
    is_whole: bool,
) -> Vec<(&'a str, String)> {
    let mut found = Vec::new();
    for spelling in SUFFIXES.map(|suffix| format!("{reference}{suffix}")) {
        let lower = spelling.to_ascii_lowercase();
        for path in by_name.get(split(&lower).1).into_iter().flatten().take(MAX_NAMESAKES) {
            let own = path.to_ascii_lowercase();
            if own == lower || !is_whole && own.ends_with(&format!("/{lower}")) {
                found.push((*path, spelling.clone()));
            }
        }
    }
    found
}
