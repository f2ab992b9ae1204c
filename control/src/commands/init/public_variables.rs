//! Variables such as `VITE_API_URL`. A build succeeds without them, and its pages then fail.

use std::collections::BTreeSet;
use std::path::Path;

use rung_bundle::build::{Folder, is_public_variable};

use super::project::{FRONT_END, Pattern, Project, contains};

/// Like [`required`], for a folder. An unreadable one is reported when it is packed.
pub fn required_in(folder: &Path) -> BTreeSet<String> {
    Project::read(folder, &Folder(folder)).map(|it| required(&it)).unwrap_or_default()
}

/// Those that the code reads without a default or a test, and that no `.env` file defines.
pub(super) fn required(project: &Project) -> BTreeSet<String> {
    let (mut names, mut optional) = (BTreeSet::new(), BTreeSet::new());
    let read = Pattern::new(r"(?:process|meta)\.env(?:\??\.|\[`)(\w+)");
    let tested = Pattern::new(concat!(
        r"\.env(?:\??\.|\[`)(\w+)`?\]?(?: as [\w |]+)?\)*\s*(?:\|\||&&|\?|[=!]=)",
        r"|(?:\bif *\(|!!|Boolean\(|\|\| *|\?\? *)[\w.]+\.env\.(\w+)",
    ));
    let destructured = Pattern::new(r"\{([^{}]*)\} *= *(?:process|import\.meta)\.env\b");
    for (path, code) in project.code(FRONT_END) {
        if !contains(r"^[^/]*\.config\.|\.d\.ts$", path) {
            names.extend(read.all(code));
            optional.extend(tested.all(code));
            let fields = destructured.all(code).flat_map(|it| it.split(','));
            let fields = fields.filter(|it| !it.contains('='));
            names.extend(fields.filter_map(|it| it.split(':').next()).map(str::trim));
        }
    }
    // Elsewhere, names such as PUBLIC_KEY and PUBLIC_URL have other meanings.
    if project.paths(r"^(astro|rsbuild)\.config\.").is_empty() {
        names.retain(|it: &&str| !it.starts_with("PUBLIC_"));
    }
    // Scripts and the bundler's settings can define variables too.
    let files = project
        .texts(r"^(\.env(\.production)?|package\.json|(vite|vue|next|webpack)\.config\.\w+)$");
    optional.extend(Pattern::new(r"(\w+)`? *[=:]").all(&files));
    names
        .difference(&optional)
        .filter(|it| is_public_variable(it))
        .map(|it| (*it).to_owned())
        .collect()
}
