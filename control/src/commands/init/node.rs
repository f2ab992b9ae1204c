//! Recognizes Node.js servers, and tells them from front ends.

use rung_bundle::build::PlanError;
use serde_json::Value;

use super::config::{Build, Config};
use super::project::{JAVASCRIPT, Pattern, Project, contains, find, is_plain, join, split};
use super::static_files::StaticFiles;
use super::{node_build, shell_word, sites};

/// Commands that serve for development, or that serve only files.
pub const DEVELOPMENT_SERVER: &str = concat!(
    r"(^|[ /`])(vite|parcel|gatsby|gulp|grunt|sirv|browser-sync|(live|lite|http|webpack-dev)-server",
    r"|(react-scripts|react-app-rewired|craco|docusaurus) start|(next|nuxt|nuxi|astro) dev",
    r"|(ng|webpack|vue-cli-service|npx) serve|--serve)($|[ `])|(^|&& )serve\b",
);
const MAX_DEPENDENCIES: usize = 200;
const SERVERS: &str = "express fastify koa hono @hapi/hapi @nestjs/core restify socket.io ws \
    @remix-run/serve @react-router/serve @adonisjs/core sails elysia";

pub fn detect(project: &Project, config: &mut Config) -> Result<(), PlanError> {
    let package = project.source.json("package.json")?;
    let Some(package) = package.or_else(|| write_package(project, config)) else { return Ok(()) };
    ignore_stale_locks(project, &package, config);
    if config.web.is_some() {
        config.detected.push("Node.js");
        return Ok(());
    }
    config
        .packages
        .extend(package["dependencies"].as_object().into_iter().flat_map(|it| it.keys().cloned()));
    let is_bun = !project.paths(r"^bun\.lockb?$").is_empty();
    config.detected.push(if is_bun { "Bun" } else { "Node.js" });
    let build = script(&package, "build");
    if framework(project, &package, &build, config) {
        config.ignore.extend(project.has(".env.production").then(|| "!/.env.production".into()));
    } else {
        let server = server_command(project, &package, is_bun);
        let listens = config.uses(SERVERS) || listener(project).is_some();
        let implied = implied_build(project, &package);
        let build = implied.as_ref().unwrap_or(&build);
        let is_site = (server.is_none() || !listens)
            && (sites::bundled(project, build, config)? || sites::plain(project, config));
        if let Some(command) = implied.filter(|_| is_site) {
            config.build = Build::Detected;
            config.after_build.push(command);
        }
        if let Some(command) = server.filter(|_| !is_site) {
            // Another file may start a second server, such as a mock API.
            let named = command.split(' ').map(|it| join("", it)).filter(|it| project.has(it));
            let code = named.map(|it| project.text(&it)).find(|it| it.contains(".listen("));
            let code = code.or_else(|| listener(project).map(|it| project.text(it)));
            let assigned = find(r"(?:^|env |export )(?:\w+=\S+ )*PORT=(\d+)", &command)
                .and_then(|it| it.parse().ok());
            config.serve(command);
            select_port(project, code.unwrap_or_default(), config);
            config.port = assigned.filter(|port: &u16| *port > 0).or(config.port);
        }
    }
    if config.is_static_site() {
        return Ok(());
    }
    config.language = JAVASCRIPT;
    config.set("NODE_ENV", "production");
    config.postgres |= config.uses("pg postgres pg-promise");
    prisma(project, config);
    if config.postgres || config.uses("sqlite3 better-sqlite3") {
        let name =
            ["db:migrate", "migrate"].into_iter().find(|it| package["scripts"][it].is_string());
        config.release = config.release.take().or(name.map(|name| format!("npm run {name}")));
    }
    Ok(())
}

/// The build of a front end that has only a script for its development server.
fn implied_build(project: &Project, package: &Value) -> Option<String> {
    let is_built = !project.paths(r"bundle[\w.]*\.js$|^(dist|build)/.*\.js$").is_empty();
    if is_built || ["build", "heroku-postbuild"].iter().any(|it| package["scripts"][it].is_string())
    {
        return None;
    }
    let scripts = package["scripts"].to_string();
    if let Some(page) = find(r"\bparcel (?:serve )?([\w./-]+\.html)", &scripts) {
        Some(format!("parcel build {page}"))
    } else if contains(r"`vite( |`)", &scripts) {
        Some("vite build".into())
    } else {
        (scripts.contains("webpack") && project.has("webpack.config.js")).then(|| "webpack".into())
    }
}

/// For a server that declares no dependencies.
fn write_package(project: &Project, config: &mut Config) -> Option<Value> {
    let is_unclaimed = config.web.is_none()
        && project.paths(r"package\.json$|^Procfile$|^index\.html$").is_empty();
    listener(project).filter(|it| is_unclaimed && !it.contains('/'))?;
    let names = node_build::undeclared(project, &Value::Null).into_iter();
    let dependencies: Value = names.map(|name| (name, "*")).collect();
    let package = serde_json::json!({ "private": true, "dependencies": dependencies });
    config.files.insert("package.json".into(), format!("{package:#}\n"));
    Some(package)
}

/// The port may come from another variable than `PORT`, or from a settings file.
fn select_port(project: &Project, mut code: String, config: &mut Config) {
    if !contains(r"(?i)env[\w.(\[]*`?port\b|(listen\(|port\b.*)\d{2}", &code) {
        code += &project.texts(r"^(src/)?(app|config|constants|settings)(/(index|app|config|default|env))?\.(js|ts|json)$");
    }
    match find(r"\benv\.((?:APP|SERVER|HTTP|NODE|WEB|EXPRESS)_PORT|[pP]ort)\b", &code) {
        Some(name) => {
            config.prefix_web_command(&format!("export PORT=3000 {name}=3000 && "));
            config.port = Some(3000);
        }
        None => {
            config.listen_as_in(&code);
            let certain =
                r"env[\w.(\[]*`?PORT\b|\.listen\(\s*`?\d|\b(const|let|var) (?i:port) *= *\d";
            let is_node = config.detected.contains(&"Node.js");
            if is_node && code.contains(".listen(") && !contains(certain, &code) {
                config.files.insert(
                    "rung_listen.cjs".into(),
                    include_str!("templates/listen.cjs.in").into(),
                );
                config.prefix_web_command(
                    "export NODE_OPTIONS=\"$NODE_OPTIONS -r $PWD/rung_listen.cjs\" && ",
                );
            }
        }
    }
}

/// A change of package manager often leaves the old lock file behind.
fn ignore_stale_locks(project: &Project, package: &Value, config: &mut Config) {
    let locks = project.paths(r"^(package-lock\.json|pnpm-lock\.yaml|(yarn|bun)\.lock)$");
    if locks.len() < 2 {
        return;
    }
    let (current, stale): (Vec<&str>, Vec<&str>) = locks.into_iter().partition(|path| {
        let text = project.text(path);
        let sections = ["dependencies", "devDependencies"].map(|key| package[key].as_object());
        let names = sections.into_iter().flatten().flat_map(|it| it.keys());
        names.take(MAX_DEPENDENCIES).all(|name| text.contains(name.as_str()))
    });
    let Some(current) = current.first() else { return };
    for path in stale {
        config.ignore.push(format!("/{path}"));
        config.note(format!("{path} is out of date, so the build uses {current}."));
    }
}

/// A package in a subdirectory either builds the server's assets, or is an app of its own.
pub fn front_end_directory(project: &Project, config: &mut Config) {
    let packages = project.paths(r"^(client|frontend|front-end|ui)/package\.json$");
    let Some(path) = packages.first().filter(|_| config.is_runnable()) else { return };
    let (directory, package) = (split(path).0, project.source.json(path).ok().flatten());
    let own = script(&package.unwrap_or_default(), "build");
    let output = format!(r"\b{directory}(/|`[, /]+`)(build|dist)\b");
    let is_served =
        own.contains("../") || !own.is_empty() && project.mentions(config.language, &output);
    let top = project.source.json("package.json").ok().flatten();
    let is_covered = top.as_ref().is_some_and(|top| {
        !top["workspaces"].is_null()
            || ["build", "heroku-postbuild"].iter().any(|it| script(top, it).contains(directory))
    });
    let install = format!("cd {directory} && npm install --include=dev");
    let build = format!("{install} && npm run build && rm -r node_modules");
    if is_served && !is_covered && config.build == Build::Detected {
        if top.is_some() {
            return config.after_build.push(build);
        }
        let package = serde_json::json!({ "private": true, "scripts": { "build": build } });
        config.files.insert("package.json".into(), format!("{package:#}\n"));
    } else {
        config.note(format!("Unless the build script covers {directory}, deploy it separately: `ctl init {directory}`."));
    }
}

/// A script, followed by the scripts that it calls.
pub fn script(package: &Value, name: &str) -> String {
    let text = package["scripts"][name].as_str().unwrap_or_default();
    let calls = Pattern::new(r"(?:\brun(?:-[ps]|-all)?|yarn|pnpm) ([^&|;]+)");
    let words = calls.all(text).flat_map(|it| it.split([' ', '"', '\''])).take(16);
    let called = words.filter_map(|word| package["scripts"][word].as_str());
    [text].into_iter().chain(called).collect::<Vec<_>>().join(" && ")
}

/// Frameworks that produce either a server or static files. Returns whether the app uses one.
fn framework(project: &Project, package: &Value, build: &str, config: &mut Config) -> bool {
    let uses = |name: &str| major(package, name).is_some();
    let settings = project.texts(r"^(next|nuxt|svelte|astro|vite)\.config\.\w+$");
    if uses("next") {
        config.detected.push("Next.js");
        config.build_outputs.push("/.next".into());
        let directory = find(r"distDir: *`([\w./-]+)`", &settings);
        if contains(r"output`?: *`export`", &settings) || build.contains("next export") {
            sites::publish(directory.unwrap_or("out"), None, &settings, config);
            return true;
        }
        let own = package["scripts"]["start"].as_str().filter(|it| !contains(r"\bnext\b|\n", it));
        config.serve(own.unwrap_or("next start --hostname $HOST --port $PORT"));
        let assets = join(directory.unwrap_or(".next"), "static");
        config.static_files = Some(StaticFiles::assets(&assets, "/_next/static"));
    } else if let Some(version) = major(package, "nuxt") {
        config.detected.push("Nuxt");
        match (version, contains("nux[ti] generate", build)) {
            (1 | 2, true) => sites::publish("dist", None, &settings, config),
            (1 | 2, false) => config.serve("nuxt start"),
            (_, true) => sites::publish(".output/public", None, &settings, config),
            (_, false) => config.serve("node .output/server/index.mjs"),
        }
    } else if uses("@sveltejs/kit") {
        config.detected.push("SvelteKit");
        let directory = find(r"\b(?:pages|out): *`([\w./-]+)`", &settings).unwrap_or("build");
        if settings.contains("adapter-static") {
            sites::publish(
                directory,
                find(r"fallback: *`(\w+\.html)`", &settings),
                &settings,
                config,
            );
            return true;
        } else if settings.contains("adapter-auto") && major(package, "@sveltejs/kit") >= Some(2) {
            config.set("GCP_BUILDPACKS", "1");
            config.note("GCP_BUILDPACKS in [env] makes adapter-auto select adapter-node.");
        } else if !settings.contains("adapter-node") {
            config.note("Select the adapter @sveltejs/adapter-node; no other builds a server.");
        }
        config.serve(format!("node {directory}"));
    } else if uses("astro") && contains("@astrojs/node|output: *`server`", &settings) {
        config.detected.push("Astro");
        config.serve("node dist/server/entry.mjs");
        if !settings.contains("standalone") {
            config.note("Select the adapter @astrojs/node in standalone mode.");
        }
    } else {
        return false;
    }
    true
}

/// The major version of a dependency, or `u32::MAX` if it names none.
fn major(package: &Value, name: &str) -> Option<u32> {
    let range =
        package["dependencies"][name].as_str().or(package["devDependencies"][name].as_str())?;
    Some(find(r"^[~^]?(\d+)", range).and_then(|it| it.parse().ok()).unwrap_or(u32::MAX))
}

/// The file that opens the server's port.
fn listener<'a>(project: &'a Project) -> Option<&'a str> {
    let found = project.search(JAVASCRIPT, r"\.listen\(\s*(?:[\d{]|.*(?i:port))|\bserve\(\{");
    let tools = Pattern::new(r"^(scripts|build|tools|config)/|gulp|webpack|dev-?[sS]erver");
    found.into_iter().map(|(path, _)| path).find(|path| !tools.is_in(path))
}

/// ts-node loads only CommonJS, and needs a `tsconfig.json` for that. The build adds a missing tsx.
fn typescript_loader(project: &Project, package: &Value) -> &'static str {
    let uses = |name| major(package, name).is_some();
    if uses("tsx") || package["type"] == "module" || !project.has("tsconfig.json") {
        "tsx"
    } else if uses("ts-node") {
        "ts-node"
    } else if uses("ts-node-dev") {
        "ts-node --transpile-only"
    } else {
        "tsx"
    }
}

fn server_command(project: &Project, package: &Value, is_bun: bool) -> Option<String> {
    let scripts = &package["scripts"];
    let name = if scripts["start:prod"].is_string() { "start:prod" } else { "start" };
    let run = |path: &str| {
        let program = match path.ends_with(".ts") {
            _ if is_bun => "bun",
            true => typescript_loader(project, package),
            false => "node",
        };
        format!("{program} {}", shell_word(path))
    };
    if let Some(start) =
        scripts[name].as_str().filter(|_| !contains(DEVELOPMENT_SERVER, &script(package, name)))
    {
        // npm stands between Rung's signals and the app, so it runs only where it is needed.
        let needs_npm = start.contains("npm_")
            || start.contains(char::is_control)
            || scripts[format!("pre{name}")].is_string();
        if !contains(r"\b(nodemon|node-dev|pm2|forever|supervisor)( |$)", start) {
            // The variables come from Rung, and Node.js fails if the file is missing.
            let start = start.replace(" --env-file=.env ", " ").replace(" --env-file .env ", " ");
            let is_missing =
                find(r"^node ([\w./-]+\.js|[./]*bin/www)$", &start).is_some_and(|it| {
                    ["", ".js"].iter().all(|end| !project.has(&(join("", it) + end)))
                });
            if let Some(path) = listener(project).filter(|_| {
                is_missing
                    && !needs_npm
                    && scripts["build"].is_null()
                    && scripts["postinstall"].is_null()
            }) {
                return Some(run(path));
            }
            return Some(if needs_npm { format!("npm run {name}") } else { start });
        } else if start.contains("--exec") && major(package, "nodemon").is_some() {
            return Some(format!("npm run {name}"));
        }
        let words = start.split(' ').flat_map(|it| [join("", it), join("", it) + ".js"]);
        if let Some(path) = words.rev().find(|it| project.files.contains(it)) {
            return Some(run(&path));
        }
    }
    let usual = package["main"].as_str().into_iter().chain(["server.js", "index.js", "app.js"]);
    listener(project).into_iter().chain(usual).find(|it| project.has(&join("", it))).map(run)
}

fn prisma(project: &Project, config: &mut Config) {
    let schema = project.text("prisma/schema.prisma");
    let Some(provider) = find("`(postgresql|sqlite|mysql|mongodb)`", &schema) else { return };
    config.detected.push("Prisma");
    config.packages.insert(provider.to_owned());
    config.postgres |= provider == "postgresql";
    if provider == "sqlite" {
        let literal = find("`file:([^`]+)`", &schema).map(|path| join("prisma", path));
        if let Some(path) = literal.filter(|path| is_plain(path)) {
            config.sqlite_files.insert(path);
        } else {
            let file = join(super::storage::data_directory(project), "db.sqlite3");
            // A URL in the schema is relative to the schema.
            let base = if schema.contains("DATABASE_URL") { ".." } else { "." };
            config.set("DATABASE_URL", &format!("file:{base}/{file}"));
            config.volume.insert(split(&file).0.to_owned());
        }
    }
    let command = if project.has("prisma/migrations") { "migrate deploy" } else { "db push" };
    config.release = Some(format!("prisma {command}"));
}
