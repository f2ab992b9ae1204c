//! Names the first page of an app that has none at `/`.

use super::config::Config;
use super::project::{JAVASCRIPT, PYTHON, Pattern, Project, contains};

pub fn note_first_page(project: &Project, config: &mut Config) {
    let routes: Vec<&str> = if config.has_variable("DJANGO_SETTINGS_MODULE") {
        return django(project, config);
    } else if config.language == PYTHON && !project.mentions(PYTHON, r"prefix *=|mount\(`/`") {
        let found = project.search(PYTHON, r"@\w+\.(?:route|get)\(\s*`([\w/-]*)`");
        found.into_iter().map(|it| it.1).collect()
    } else if config.language == JAVASCRIPT && project.paths(r"index\.html$").is_empty() {
        let route = r"\bapp\s*\.(?:(?:get|use|route|all)\(\s*\[?`(/[\w/-]*)`|use\(\w*[rR]oute())";
        project.search(JAVASCRIPT, route).into_iter().map(|it| it.1).collect()
    } else {
        return;
    };
    note(&routes, config);
}

fn django(project: &Project, config: &mut Config) {
    let module = |name: &str| {
        let file = format!("/{}.py", name.replace('.', "/"));
        let mut code = project.code(PYTHON).into_iter();
        code.find(|it| format!("/{}", it.0).ends_with(&file)).map(|it| it.1)
    };
    let root = project.search(PYTHON, r"^ROOT_URLCONF *= *`([\w.]+)`").pop();
    let root = root.and_then(|it| module(it.1)).unwrap_or_default();
    let entry = Pattern::new(r"(?:path|url)\(\s*r?`.*");
    let path = Pattern::new(r"(?:path|url)\(\s*r?`\^?([\w/-]*)\$?`");
    let included = Pattern::new(r"include\(+`?([\w.]+)");
    let mut routes = Vec::new();
    for line in entry.all(root) {
        let Some(prefix) = path.all(line).next() else { continue };
        match included.all(line).next().and_then(module) {
            Some(code) => routes.extend(path.all(code).map(|rest| format!("{prefix}{rest}"))),
            None => routes.push(prefix.to_owned()),
        }
    }
    note(&routes.iter().map(String::as_str).collect::<Vec<_>>(), config);
}

fn note(routes: &[&str], config: &mut Config) {
    let routes = routes.iter().map(|it| it.trim_start_matches('/'));
    let pages = routes.filter(|it| !contains("^(admin|api|static|public|health|css|js|_)", it));
    let first = pages.min_by_key(|it| (!it.is_empty(), it.trim_end_matches('/').contains('/')));
    if let Some(page) = first.filter(|it| !it.is_empty()) {
        config.note(format!("No route for / was found. Open another page, such as /{page}."));
    }
}
