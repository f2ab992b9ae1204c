//! Completes the build of a JavaScript project whose scripts are meant for development.

use serde_json::Value;

use super::config::{Build, Config};
use super::project::{FRONT_END, Project, contains, find, join};
use super::shell_word;

const MAX_SCRIPT_BYTES: usize = 200;
/// Other names are never guessed, because anybody can publish a package under them.
const WELL_KNOWN: &str = "axios bcryptjs body-parser cookie-parser cors dotenv ejs express \
    express-session hbs method-override moment morgan multer pug react-icons socket.io";

/// Development dependencies whose installation downloads or compiles a program, and often fails.
const TEST_BROWSERS: &str = "chromedriver geckodriver karma-phantomjs-launcher phantomjs-prebuilt";
const ASSET_TOOLS: &str = "grunt-sass gulp-imagemin gulp-sass node-sass";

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
    let watching = scripts.iter().filter(|it| build.contains(it.1) && without_watch(it.1) != it.1);
    for (name, text) in watching.take(2) {
        let setting = shell_word(&format!("scripts.{name}={}", without_watch(text)));
        config.before_build.push(format!("npm pkg set {setting}"));
        config.note("With --watch, the build would never finish. [build] before removes it.");
    }
    let needed = ["start", "prestart", "postinstall", "heroku-postbuild"]
        .map(|it| super::node::script(&package, it))
        .concat()
        + &build;
    let compiles = !build.is_empty()
        || contains("gulp|grunt|sass|webpack", &needed)
        || project.mentions(FRONT_END, "`node-sass");
    let tools = TEST_BROWSERS.split(' ').chain(ASSET_TOOLS.split(' ').filter(|_| !compiles));
    for name in
        tools.filter(|it| package["devDependencies"][*it].is_string() && !needed.contains(it))
    {
        config.before_build.push(format!("npm pkg delete devDependencies.{name}"));
    }
    skip_platform_check(project, config);
    let missing = undeclared(project, &package);
    if !missing.is_empty() && package["workspaces"].is_null() {
        let settings: Vec<_> = missing.iter().map(|it| format!("'dependencies[{it}]=*'")).collect();
        config.before_build.push(format!("npm pkg set {}", settings.join(" ")));
        config
            .note(format!("package.json lacks {}. [build] before adds them.", missing.join(", ")));
    }
}

/// When npm 8 converts an old lock file, it may take the optional `fsevents` for required.
fn skip_platform_check(project: &Project, config: &mut Config) {
    let Ok(Some(lock)) = project.source.json("package-lock.json") else { return };
    let fsevents = &lock["dependencies"]["react-scripts"]["requires"]["fsevents"];
    if lock["lockfileVersion"] == 1 && fsevents.is_string() {
        config.set("NPM_CONFIG_FORCE", "true");
        config.note("NPM_CONFIG_FORCE lets npm accept a macOS package in the old lock file.");
    }
}

/// Well-known packages that the code imports, and that neither the project nor its lock file has.
pub fn undeclared(project: &Project, package: &Value) -> Vec<&'static str> {
    let imported = project.search(FRONT_END, r"(?:require\(|from |view engine`, *)`([\w.-]+)`");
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
