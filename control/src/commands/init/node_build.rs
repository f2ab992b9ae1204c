//! Completes the build of a JavaScript project whose scripts are meant for development.

use serde_json::Value;

use super::config::{Build, Config, Web};
use super::project::{FRONT_END, Project, contains, find, is_plain, join, split};
use super::shell_word;

const MAX_SCRIPT_BYTES: usize = 200;
/// Other names are never guessed, because anybody can publish a package under them.
const WELL_KNOWN: &str = "axios bcryptjs body-parser cookie-parser cors dotenv ejs express \
    express-session hbs method-override moment morgan multer pug react-icons socket.io \
    bootstrap bootstrap-vue classnames compression lodash prop-types react-bootstrap";

/// Development dependencies whose installation downloads or compiles a program, and often fails.
const TEST_BROWSERS: &str = "chromedriver geckodriver karma-phantomjs-launcher phantomjs-prebuilt";
const ASSET_TOOLS: &str = "grunt-sass gulp-image gulp-imagemin gulp-sass node-sass";
const WATCH_NOTE: &str =
    "In watch mode, the build would never finish. [build] before turns it off.";

pub fn complete(project: &Project, config: &mut Config) {
    let Ok(Some(package)) = project.source.json("package.json") else { return };
    let scripts = package["scripts"].as_object().into_iter().flatten();
    let scripts: Vec<(&str, &str)> = scripts
        .filter_map(|(name, text)| Some((name.as_str(), text.as_str()?)))
        .filter(|(name, text)| name.len() + text.len() < MAX_SCRIPT_BYTES)
        .filter(|(name, text)| !name.contains(char::is_control) && !text.contains(char::is_control))
        .collect();
    let build = super::node::script(&package, "build");
    let styles = scripts.iter().find(|it| writes_missing_styles(project, it.1));
    if let Some((_, text)) =
        styles.filter(|_| !contains("css|sass|vite|webpack|next|-scripts", &build))
    {
        config.after_build.push(without_watch(text));
        if config.build == Build::None {
            config.build = Build::Detected;
        }
    }
    if config.build != Build::Detected {
        return;
    }
    if config.web.is_some() && build.is_empty() && package["scripts"]["heroku-postbuild"].is_null()
    {
        let other = scripts.iter().find(|it| contains("^build[:-](all|prod|production)$", it.0));
        config.after_build.extend(other.map(|(name, _)| format!("npm run {name}")));
    }
    if config.web.is_some() && contains(r"(^| )tsc($| )", &build) {
        link_beside_compiled_code(project, config);
    }
    let mut edits = Vec::new();
    let watching = scripts.iter().filter(|it| build.contains(it.1) && without_watch(it.1) != it.1);
    for (name, text) in watching.take(2) {
        edits.push(format!(
            "p.scripts[{}] = {}",
            Value::from(*name),
            Value::from(without_watch(text))
        ));
        config.note(WATCH_NOTE);
    }
    for path in project.paths(r"^webpack[\w.]*\.js$").into_iter().take(4) {
        if contains(r"\bwatch: *true", &project.text(path)) {
            config.before_build.push(format!("sed -i 's/watch: *true/watch: false/' {path}"));
            config.note(WATCH_NOTE);
        }
    }
    edits.extend(remove_unused_tools(project, &package, config));
    let declared = package.to_string();
    let mut missing = undeclared(project, &package);
    let runs_tsx = matches!(&config.web, Some(Web::Command(it)) if contains("(^| )tsx ", it));
    missing.extend((runs_tsx && !contains("`tsx`:", &declared)).then_some("tsx"));
    if !missing.is_empty() && package["workspaces"].is_null() {
        let needs_bootstrap_4 = project.mentions(FRONT_END, "`bootstrap-vue`");
        let version = |name| if name == "bootstrap" && needs_bootstrap_4 { "4" } else { "*" };
        let added: Value = missing.iter().map(|name| (*name, version(*name))).collect();
        edits.push(format!("p.dependencies = Object.assign({added}, p.dependencies)"));
        config
            .note(format!("package.json lacks {}. [build] before adds them.", missing.join(", ")));
    }
    if !edits.is_empty() {
        // `npm pkg` needs npm 7.
        let program = format!(
            r#"p = require("./package.json"); {}; fs.writeFileSync("package.json", JSON.stringify(p))"#,
            edits.join("; ")
        );
        config.before_build.push(format!("node -e {}", shell_word(&program)));
    }
    for path in ["package-lock.json", "yarn.lock"] {
        if project.has(path) && !config.ignore.contains(&format!("/{path}")) {
            adapt_to_old_lock(project, &package, path, config);
        }
    }
}

/// `tsc` emits only code, which then looks for templates and assets in the output directory.
fn link_beside_compiled_code(project: &Project, config: &mut Config) {
    let settings = project.text("tsconfig.json");
    let output = join("", find(r"`outDir`: *`([\w./-]+)`", &settings).unwrap_or_default());
    let named = r"__dirname(?: *[,+] *`\.?|\})/?(views|templates|public|static)\b";
    for (file, name) in project.search(&[".ts"], named) {
        let (directory, path) = (split(file).0, join(split(file).0, name));
        let command =
            format!("[ ! -d {output} ] || [ -e {output}/{name} ] || ln -sr {path} {output}");
        if matches!(directory, "" | "src")
            && is_plain(&output)
            && project.has(&path)
            && !config.after_build.contains(&command)
        {
            config.after_build.push(command);
        }
    }
}

/// JavaScript statements that remove them from the package `p`.
fn remove_unused_tools(project: &Project, package: &Value, config: &Config) -> Vec<String> {
    let script = |name| super::node::script(package, name);
    let build = script("build") + &config.after_build.concat();
    let mut needed = script("postinstall") + &script("heroku-postbuild") + &build;
    if let Some(Web::Command(command)) = &config.web {
        needed += command;
        if contains("npm|yarn|run-[ps]", command) {
            needed += &(script("prestart") + &script("start"));
        }
    }
    let compiles = !build.is_empty()
        || contains("gulp|grunt|sass|webpack", &needed)
        || project.mentions(FRONT_END, "`node-sass");
    let assets = ASSET_TOOLS.split(' ').filter(|_| !compiles);
    let tools = TEST_BROWSERS.split(' ').chain(assets.clone()).map(|it| ("devDependencies", it));
    tools
        .chain(assets.map(|it| ("dependencies", it)))
        .filter(|(section, name)| package[section][name].is_string() && !needed.contains(name))
        .map(|(section, name)| format!("delete p.{section}[\"{name}\"]"))
        .collect()
}

fn adapt_to_old_lock(project: &Project, package: &Value, path: &str, config: &mut Config) {
    let lock = project.text(path);
    // On later versions, the compiler of Vue 2.5 never exits, webpack 4 lacks its hash function,
    // and npm takes optional packages of an old lock file for required.
    let is_old = lock.contains("/vue-template-compiler-2.5.")
        || config.is_static_site()
            && lock.contains("\"lockfileVersion\": 1")
            && contains(r"/webpack-[1-4]\.", &lock);
    let engine = package["engines"]["node"].as_str();
    let needs_another = !project.paths(r"^\.(nvmrc|node-version|tool-v)|mise\.toml$").is_empty()
        || engine.is_some_and(|it| !contains(r"^>=? *(\d|1[0-3])\b[\d.x]*$", it))
        || contains("openssl-legacy|`(node-sass|gulp|vite)`", &package.to_string());
    if is_old && !needs_another {
        config.files.insert(".node-version".into(), "14\n".into());
        config.note(format!("The tools in {path} need Node.js 14. .node-version selects it."));
    }
}

/// Well-known packages that the code imports, and that neither the project nor its lock file has.
pub fn undeclared(project: &Project, package: &Value) -> Vec<&'static str> {
    let imported = project
        .search(FRONT_END, r"(?:require\(|from |import |view engine`, *)`([\w.-]+)[\w./-]*`");
    let declared = format!("{package}{}", project.texts(r"/package\.json$"));
    let locked = project.texts(r"^(package-lock\.json|pnpm-lock\.yaml|(yarn|bun)\.lock)$");
    let is_missing = |name: &&str| {
        let key = format!("\"{name}\":");
        imported.iter().any(|it| it.1 == *name)
            && !declared.contains(&key)
            && !locked.contains(&key)
            && !locked.contains(&format!("{name}@"))
    };
    WELL_KNOWN.split(' ').filter(is_missing).collect()
}

/// Whether a script only compiles a style sheet that is not part of the source.
fn writes_missing_styles(project: &Project, script: &str) -> bool {
    let compiler = r"^(?:npx )?(?:@?tailwind\S*|postcss|sass|lessc) [^&|;]*[ :]([\w./-]*\bcss)/?(?: -[\w =-]*)?$";
    find(compiler, script).is_some_and(|output| !project.has(&join("", output)))
}

fn without_watch(script: &str) -> String {
    // To package managers, -w names a workspace.
    let has_short = contains(r"^(npx )?(tailwind|postcss|sass|tsc|webpack)", script);
    let words = script.split(' ').filter(|it| !(*it == "--watch" || has_short && *it == "-w"));
    words.collect::<Vec<_>>().join(" ")
}
