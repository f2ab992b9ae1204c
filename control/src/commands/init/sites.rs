//! Recognizes static sites and single-page apps, which need no process.

use std::collections::BTreeSet;

use rung_bundle::build::PlanError;

use super::config::{Build, Config};
use super::project::{FRONT_END, Pattern, Project, contains, find, is_plain, join, split};
use super::static_files::StaticFiles;

const MAX_PACKAGES: usize = 20;
/// The project files of servers that are not detected.
const OTHER_SERVERS: &str = r"^(mix\.exs|rebar\.config|gleam\.toml|project\.clj|deps\.edn|build\.(sbt|zig)|Package\.swift|shard\.yml|cpanfile|dune-project|[^/]+\.(cabal|nimble|[cf]sproj|sln))$";
const INDEX: Option<&str> = Some("index.html");

/// Name, pattern of the build script, default output directory, and fallback page.
const BUNDLERS: [(&str, &str, &str, Option<&str>); 13] = [
    ("Astro", "astro build", "dist", None),
    ("Docusaurus", "docusaurus build", "build", None),
    ("Eleventy", "eleventy", "_site", None),
    ("Gatsby", "gatsby build", "public", None),
    ("Hexo", "hexo g", "public", None),
    ("VitePress", "vitepress build", ".vitepress/dist", None),
    ("Angular", r"\bng build", "dist", INDEX),
    ("React", r"(react-scripts|react-app-rewired|craco|preact) (--\S+ )?build", "build", INDEX),
    ("React Router", "react-router build", "build/client", INDEX),
    ("Vue", "vue-cli-service build|node build/build", "dist", INDEX),
    ("Vite", r"vite(-ssg)? build", "dist", INDEX),
    ("Parcel", "parcel build", "dist", INDEX),
    ("webpack", "webpack", "dist", INDEX),
];

/// Configures the output of a JavaScript build script. Returns whether it is a site.
pub fn bundled(project: &Project, build: &str, config: &mut Config) -> Result<bool, PlanError> {
    let found = BUNDLERS.into_iter().find(|(_, command, ..)| contains(command, build));
    let found = found.filter(|_| project.paths(OTHER_SERVERS).is_empty());
    let Some((name, _, default, fallback)) = found else { return Ok(false) };
    let mut settings = project.texts(
        r"^(config/|webpack/)?((vite|astro|vue|eleventy|docusaurus)\.config|\.eleventy|webpack[\w.]*)\.[cm]?[jt]s$",
    );
    // The templates of Vue CLI 2 have their own names for these settings.
    if let ("Vue", Some((_, own))) = (name, project.text("config/index.js").split_once("build:")) {
        settings += &own
            .replace("assetsPublicPath", "publicPath")
            .replace("assetsRoot", "outDir")
            .replace("../", "");
    }
    if name == "webpack" && !contains("(html|copy)-webpack-plugin", &settings) {
        return Ok(false);
    }
    let key = match name {
        "Eleventy" => r"\boutput`?: *`([\w./-]+)`|setOutputDirectory\(`([\w./-]+)`",
        "webpack" => r"\bpath: *[^`\n]*`[./]*([\w/-]+)`",
        _ => r"\bout(?:put)?Dir: *[^`\n]*`([\w./-]+)`",
    };
    let option = r"(?:--(?:outDir|out-dir|dist-dir|dest|output-path)|eleventy.* --output|BUILD_PATH)[ =]`?([\w./-]+)";
    let named = find(option, build).or(find(key, &settings));
    let root = match name {
        "Vite" if !contains("outDir:.*resolve", &settings) => {
            find(r"\broot: *[^`\n]*`([\w./-]+)`", &settings)
        }
        _ => find(r"vitepress build (\w[\w/-]*)", build),
    };
    let directory = match name {
        "Angular" => angular_output(project, named)?,
        _ => join(root.unwrap_or_default(), named.unwrap_or(default)),
    };
    // A router renders nothing outside its base path.
    let routed = project.search(FRONT_END, r"\bbasename *[=:] *\{?`/?(\w[\w./-]*)`").pop();
    let mut base = String::new();
    if name == "React" {
        let path = format!("/{}", routed.unwrap_or_default().1);
        base = format!("--base {path}");
        // Overrides `homepage`, which names the address of another host.
        config.set("PUBLIC_URL", &path);
    }
    config.detected.push(name);
    // In Eleventy's settings, `base` belongs to the feed plugin.
    let settings = if name == "Eleventy" { "" } else { settings.as_str() };
    publish(&directory, fallback, &format!("{base}\n{build}\n{settings}"), config);
    Ok(true)
}

fn angular_output(project: &Project, named: Option<&str>) -> Result<String, PlanError> {
    let workspace = project.source.json("angular.json")?.unwrap_or_default();
    let mut projects = workspace["projects"].as_object().into_iter().flatten();
    let app = projects
        .find(|(_, it)| it["projectType"] != "library" && it["architect"]["build"].is_object());
    let Some((name, app)) = app else { return Ok("dist".into()) };
    let build = &app["architect"]["build"];
    let (output, default) = (&build["options"]["outputPath"], format!("dist/{name}"));
    let base = named.or(output.as_str()).or(output["base"].as_str()).unwrap_or(&default);
    let is_nested = build["builder"].as_str().is_some_and(|it| it.ends_with(":application"));
    Ok(join(base, output["browser"].as_str().unwrap_or(if is_nested { "browser" } else { "" })))
}

/// Serves the output of a build, below the base path that its settings name.
pub fn publish(directory: &str, fallback: Option<&str>, settings: &str, config: &mut Config) {
    let key = r"(?:\b(?:base|basePath|baseUrl|publicPath):\s*(?:.*(?i:prod|build).*\s*\?\s*)?`|--(?:base|base-href|public-url)[ =]`?)";
    let base = find(&format!(r"{key}([\w:./-]+)"), settings).unwrap_or_default();
    let mut path = join("", base);
    if base.contains("//") {
        config.note(format!("The pages load their assets from {base}. Change that base URL to /."));
    }
    if is_plain(&path) {
        config
            .note(format!("The site is built for the base path /{path}/, so it is served there."));
    } else {
        path.clear();
    }
    let mut dir = join("", directory);
    if !is_plain(&dir) {
        config.note(format!("The build writes to {directory}. Make it write to dist instead."));
        dir = "dist".into();
    }
    config.commits_env_file = true;
    config.static_files = Some(StaticFiles::site(&dir, &format!("/{path}"), fallback));
}

/// Site generators outside the JavaScript ecosystem. Returns whether the app uses one.
pub fn generated(project: &Project, config: &mut Config) -> bool {
    let is_jekyll = project.has("_config.yml")
        && (!project.has("index.html") || project.text("index.html").starts_with("---"));
    let is_hugo = project.has("archetypes") || !project.paths(r"^hugo\.(toml|ya?ml)$").is_empty();
    let (name, command) = if project.has("mkdocs.yml") {
        let packages = if project.has("requirements.txt") {
            "mkdocs -r requirements.txt"
        } else {
            "mkdocs-material"
        };
        let install = format!("python3 -m venv $HOME/env && $HOME/env/bin/pip install {packages}");
        ("MkDocs", format!("{install} && $HOME/env/bin/mkdocs build -d _site"))
    } else if is_hugo {
        ("Hugo", "hugo --baseURL / -d _site".into())
    } else if is_jekyll && project.has("Gemfile") {
        let install = "export BUNDLE_PATH=$RUNG_CACHE/gems && bundle install";
        ("Jekyll", format!("{install} && bundle exec jekyll build --baseurl '' -d _site"))
    } else if is_jekyll {
        ("Jekyll", "jekyll build --baseurl '' -d _site".into())
    } else {
        return false;
    };
    config.detected.push(name);
    config.note("Install the programs that [build] command calls on the nodes.");
    config.build = Build::Command(command);
    config.static_files = Some(StaticFiles::site("_site", "/", None));
    true
}

/// Whether the repository has a server, whose pages are only its templates or its manual.
fn has_server(project: &Project) -> bool {
    let code = r"^([^/]+/){0,2}[^/]+\.(go|rs|ex|cs|cgi|jsp|aspx?)$|^deno\.json|^Cargo\.toml";
    let listens =
        r"\b(Deno|Bun)\.serve\(|\b(serve_forever|run_app|Flask|FastAPI|get_[wa]sgi_application)\(";
    let dockerfile = project.texts(r"^(Docker|Container)file$");
    let last_stage = find(r"(?is).*^FROM (.*)", &dockerfile).unwrap_or_default();
    let serves_files =
        r"\A.*(nginx|httpd|caddy)|^(CMD|ENTRYPOINT).*(httpd|http.server|jekyll|hugo|mkdocs)";
    !project.paths(&format!("{OTHER_SERVERS}|{code}")).is_empty()
        || project.mentions(&[".js", ".ts", ".py"], listens)
        || contains("(?i)^(EXPOSE|CMD|ENTRYPOINT) ", last_stage)
            && !contains(serves_files, last_stage)
}

/// Removes the files in subdirectories that belong to a server, and so mark no app of their own.
pub fn exclude_parts(project: &Project, markers: &mut Vec<&str>) {
    let (has_server, is_other) = (has_server(project), !project.paths(OTHER_SERVERS).is_empty());
    markers.retain(|path| !(is_other || has_server && contains(r"\.html$|^docs?/", path)));
}

/// HTML pages that are part of the source. Returns whether there are any.
pub fn plain(project: &Project, config: &mut Config) -> bool {
    if has_server(project) {
        return false;
    } else if generated(project, config) {
        return true;
    }
    let roots =
        ["", "dist", "public", "build", "_site", "site", "www", "public_html", "docs", "src"];
    let mut pages = roots.into_iter().map(|root| join(root, "index.html"));
    let index = pages.find(|page| project.has(page));
    let has_only_pages = config.detected.is_empty()
        && project.paths(r"\.(py|php)$|index\.html$|Dockerfile").is_empty();
    let mut others = project.paths(r"^\w[\w.-]*\.html?$");
    others.sort_by_key(|page| !contains("(?i)^(index|home|main)", page));
    let home = others.first().copied().filter(|_| index.is_none() && has_only_pages);
    let Some(page) = index.or(home.map(str::to_owned)) else { return nested_page(project, config) };
    let (root, html) = (split(&page).0, project.text(&page));
    let assets = Pattern::new(r"(?:src|href)=`(/?[\w.][\w./@-]*\.(?:css|js))[?`]");
    let is_complete = assets.all(&html).all(|asset| {
        project.source.has(&join(root, asset)) && !project.is_ignored(&join(root, asset))
    });
    let has_build = contains(r#""build" *:"#, &project.text("package.json"));
    let needs_packages = html.contains("node_modules/") && project.has("package.json");
    if is_complete || !(has_build || needs_packages) {
        config.build = Build::None;
        config.ignore.extend((!html.contains("node_modules/")).then(|| "node_modules".into()));
    }
    if is_complete && has_build {
        config
            .note("The source contains the built site. To rebuild it in each deploy, add [build].");
    }
    if root.is_empty() {
        config.note("Every file in the folder becomes public. List private ones in .rungignore.");
    }
    config.detected.push("a static site");
    config.static_files =
        Some(StaticFiles::site(if root.is_empty() { "." } else { root }, "/", home));
    true
}

/// Load balancers serve neither links nor a build's dependency directories, so a site that is built
/// in place and uses them is published as a copy. This must be the last step of the build.
pub fn publish_copy(project: &Project, config: &mut Config) {
    let Some(files) = config.static_files.as_mut().filter(|it| it.is_site && it.dir == ".") else {
        return;
    };
    let pages = project.texts(r"^[^/]+\.html?$") + &project.text("index.html");
    let is_needed = contains(r"`[./]*(node_modules|vendor)/", &pages)
        || contains(r"\bln -s|symlink", &project.text("package.json"));
    let steps = match &config.build {
        Build::Detected if is_needed => &mut config.after_build,
        Build::None if is_needed && !config.before_build.is_empty() => &mut config.before_build,
        _ => return,
    };
    files.dir = "_site".into();
    steps.push(
        "mkdir -p _site; find . -mindepth 1 -maxdepth 1 ! -name _site ! -name node_modules \
         ! -name '.rung*' -exec cp -RLt _site {} +"
            .into(),
    );
    let named = Pattern::new(r"`[./]*(node_modules/(?:@[\w.-]+/)?\w[\w.-]*)/");
    let packages: BTreeSet<_> = named.all(&pages).collect();
    for path in packages.into_iter().take(MAX_PACKAGES) {
        steps.push(format!("[ ! -e {path} ] || cp -RL --parents {path} _site"));
    }
}

/// A site whose only index page loads its assets from a parent directory.
fn nested_page(project: &Project, config: &mut Config) -> bool {
    let [page] = project.paths(r"/index\.html$")[..] else { return false };
    let html = project.text(page);
    let parents = Pattern::new(r"(?:src|href)=`((?:\.\./)+)").all(&html).max();
    let Some(parents) = parents else { return false };
    let root = join(split(page).0, parents);
    let has_code =
        !project.paths(r"\.(py|php|rb|go|java|cs)$|package\.json$|Dockerfile").is_empty();
    if has_code || !config.detected.is_empty() || !is_plain(page) || root.starts_with("..") {
        return false;
    }
    let home = page[root.len()..].trim_start_matches('/');
    let dir = if root.is_empty() { "." } else { root.as_str() };
    config.note(format!("Every file in {dir}/ becomes public. The home page is /{home}."));
    config.detected.push("a static site");
    config.build = Build::None;
    config.static_files = Some(StaticFiles::site(dir, "/", Some(home)));
    true
}
