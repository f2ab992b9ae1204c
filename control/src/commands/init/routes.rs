//! Selects the page that the release check requests: `/`, or the first page of an app without one.

use super::config::{Config, Web};
use super::project::{
    JAVASCRIPT, PHP, PYTHON, Pattern, Project, contains, find, is_plain, join, split,
};

const MAX_ROUTERS: usize = 32;
const MAX_NESTING: usize = 2;

pub fn select_page(project: &Project, config: &mut Config) {
    let is_django = config.has_variable("DJANGO_SETTINGS_MODULE");
    let routes = match &config.web {
        Some(Web::DocumentRoot(root)) => php(project, root),
        Some(_) if is_django => {
            let root = project.search(PYTHON, r"^ROOT_URLCONF *= *`([\w.]+)`").pop();
            root.and_then(|it| django(project, it.1, 0)).unwrap_or_default()
        }
        Some(_) if config.language == PYTHON => python(project),
        Some(_) if config.language == JAVASCRIPT => javascript(project),
        _ => return,
    };
    let mut routes: Vec<_> =
        routes.iter().map(|it| format!("/{it}").replace("//", "/").replace("//", "/")).collect();
    let unsuitable =
        "^/(api|static|public|uploads|health|css|js|_)|debug|logout|delete|remove|reset|clear";
    routes.retain(|it| it.len() < 200 && !contains(unsuitable, it));
    let first = routes.into_iter().min_by_key(|it| {
        let depth = it.trim_end_matches('/').matches('/').count();
        (it.starts_with("/admin"), depth, !contains("(?i)home|index|login", it))
    });
    let templates = r"\.(html|ejs|pug|jade|hbs|handlebars|njk|jinja2?|[jt]sx|vue|svelte|astro)$";
    // Without a request handler, the pages belong to a client that is hosted elsewhere.
    let handler =
        r"createServer\(\s*[^\s)]|\.Server\(\s*[a-z]|`request`|express|fastify|koa|hono|nestjs";
    let has_only_sockets = config.uses("socket.io ws")
        && config.detected == ["Node.js"]
        && !project.mentions(JAVASCRIPT, handler);
    let has_pages = !has_only_sockets && !project.paths(templates).is_empty();
    config.page = first.or(has_pages.then(|| "/".to_owned()));
    match config.page.clone().as_deref() {
        Some("/") => {}
        Some(page) => {
            config.note(format!("No route for / was found. Open another page, such as {page}."))
        }
        None => config.note("No page was found. Name a path to check in `[release] page`."),
    }
}

fn php(project: &Project, root: &str) -> Vec<String> {
    if ["index.php", "index.html"].iter().any(|it| project.has(&join(root, it))) {
        return vec![String::new()];
    }
    let scripts = project.search(PHP, "(?i)</(?:html|body|form)>").into_iter().map(|it| it.0);
    let pages = scripts.chain(project.paths(r"\.html$"));
    pages
        .filter(|it| is_plain(it) && !contains("(?i)footer|header", it))
        .map(str::to_owned)
        .collect()
}

/// The routes without parameters of a URL module, if it is part of the source.
fn django(project: &Project, module: &str, depth: usize) -> Option<Vec<String>> {
    let file = format!("/{}.py", module.replace('.', "/"));
    let (_, code) =
        project.code(PYTHON).into_iter().find(|it| format!("/{}", it.0).ends_with(&file))?;
    // The docstring of a new project has example routes.
    let code: String = code.split("\"\"\"").step_by(2).collect();
    let mut routes = Vec::new();
    for entry in
        Pattern::new(r"(?:path|url)\(\s*(?:route=)?r?(`.*?`\s*,\s*.*)").all(&code).take(MAX_ROUTERS)
    {
        let Some(prefix) = find(r"\A`\^?([\w/-]*)(?:\??\$|\.\*\$?)?`", entry) else { continue };
        let nested = match find(r"include\(+`?([\w.]+)", entry) {
            Some("django.contrib.auth.urls" | "allauth.urls") => Some(vec!["login/".to_owned()]),
            Some(module) if depth < MAX_NESTING => django(project, module, depth + 1),
            // These views accept only POST.
            None if contains("(?i)token", entry) => Some(Vec::new()),
            _ => Some(vec![String::new()]),
        };
        // The routes of a library are unknown. One at the top, such as a CMS, serves the home page.
        let nested = nested.unwrap_or_else(|| Vec::from_iter(prefix.is_empty().then(String::new)));
        routes.extend(nested.iter().map(|rest| format!("{prefix}{rest}")));
    }
    Some(routes)
}

fn python(project: &Project) -> Vec<String> {
    let prefixed = project.search(
        PYTHON,
        r"^.*(?:Blueprint|APIRouter|register_blueprint|include_router)\([^)]*prefix *= *`[\w/-]*`",
    );
    let mut routes =
        Vec::from_iter(project.mentions(PYTHON, r"(mount|add_url_rule)\(\s*`/`").then(String::new));
    for (file, line) in project.search(PYTHON, r"@\w+\.(?:route|get)\(\s*`[\w/-]*`.*") {
        let (Some(owner), Some(path)) = (find(r"\w+", line), find(r"`([\w/-]*)`", line)) else {
            continue;
        };
        let (directory, name) = split(file.trim_end_matches(".py"));
        let applies =
            |(other, call): &&(&str, &str)| match find(r"_(?:blueprint|router)\(\s*(\w+)", call) {
                Some(named) => {
                    named == owner
                        || owner != "app"
                            && [name, split(directory).1]
                                .contains(&named.split('_').next().unwrap_or(named))
                }
                None => {
                    find(r"\w+", call) == Some(owner)
                        && (*other == file || *other == join(directory, "__init__.py"))
                }
            };
        let prefix = prefixed
            .iter()
            .take(MAX_ROUTERS)
            .find(applies)
            .and_then(|it| find(r"prefix *= *`([\w/-]*)", it.1));
        if !line.contains("methods") || contains("(?i)`get`", line) {
            routes.push(format!("{}{path}", prefix.unwrap_or_default()));
        }
    }
    routes
}

fn javascript(project: &Project) -> Vec<String> {
    if let Some(base) = find(r"basePath: *`([\w/-]+)`", &project.texts(r"^next\.config\.")) {
        return vec![base.to_owned()];
    }
    let apps = project.search(JAVASCRIPT, r"\bexpress(?:`\))?\(\)");
    let mut routes: Vec<_> = apps.iter().take(2).flat_map(|it| express(project, it.0, 0)).collect();
    let has_root = project.mentions(JAVASCRIPT, r"\bapp\s*\.get\(\s*\[?`(/|/?\*)`");
    let pages = project.paths(r"\.html$");
    let has_index = pages.iter().any(|it| split(it).1 == "index.html" && !it.contains("views/"));
    routes.extend((has_root || has_index).then(String::new));
    if !apps.is_empty() {
        let public = pages.iter().filter_map(|it| it.strip_prefix("public/"));
        routes.extend(public.filter(|it| is_plain(it)).map(str::to_owned));
    }
    routes
}

/// The routes of a file and of the routers that it mounts.
fn express(project: &Project, file: &str, depth: usize) -> Vec<String> {
    let code = project.text(file);
    let own = Pattern::new(r"\.(?:get|route|all)\(\s*\[?`(/[\w/-]*)`");
    let mut routes: Vec<_> = own.all(&code).map(str::to_owned).collect();
    let limit = if depth < MAX_NESTING { MAX_ROUTERS } else { 0 };
    for call in Pattern::new(r"\.use\(\s*(.*)").all(&code).take(limit) {
        let prefix = find(r"^`([^`]*)`", call).unwrap_or_default();
        let name =
            find(r"(\w+)(?:\.\w+)?(?:\(.*\))? *\)[; ]*(?://.*)?$", call).unwrap_or("require");
        let mut imports = code.lines().filter(|it| contains(r"(require\(|from )`\.", it));
        let import = match name {
            "require" => Some(call),
            _ => imports.find(|it| it.split([' ', '=', ',', '{', '}']).any(|word| word == name)),
        };
        let Some(module) = import.and_then(|it| find(r"`(\.[^`]*)`", it)) else { continue };
        let base = join(split(file).0, module.trim_end_matches(".js"));
        let files = [".js", ".ts", "/index.js", "/index.ts", ""].map(|it| format!("{base}{it}"));
        if let Some(router) = files.iter().find(|it| project.files.contains(it))
            && contains(r"\A[\w/-]*\z", prefix)
        {
            routes.extend(
                express(project, router, depth + 1).iter().map(|it| format!("{prefix}{it}")),
            );
        }
    }
    routes
}
