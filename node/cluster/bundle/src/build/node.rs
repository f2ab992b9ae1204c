//! Node.js: `node_modules` by the lock file's package manager, then the `build` script.

use serde_json::Value;

use super::app::{App, mentions};
use super::source::{broken_lock, resolve};
use super::version::{Dialect, Wanted, directive, matches, version_file};
use super::{Phase, PlanError, Source, Step};

const LIBRARY: &str = include_str!("node.sh");

/// Lock files with their package managers, in order of precedence.
const LOCKS: [(&str, &str); 6] = [
    ("pnpm-lock.yaml", "pnpm"),
    ("yarn.lock", "yarn"),
    ("npm-shrinkwrap.json", "npm"),
    ("package-lock.json", "npm"),
    ("bun.lock", "bun"),
    ("bun.lockb", "bun"),
];

/// The code names of the long-term support releases 4, 6 and so on.
const LTS_NAMES: &str =
    "argon boron carbon dubnium erbium fermium gallium hydrogen iron jod krypton lithium";

/// Packages and their versions, with the Node.js versions on which they work.
const LIMITS: &[(&str, &str, &str)] = &[
    ("node-sass", "<5", "<15"),
    ("node-sass", "<8", "<17"),
    ("react-scripts", "2 - 4", "<17"),
    ("@angular/cli", "6 - 11", "<15"),
    ("next", "7 - 10", "<17"),
    ("next", ">=16", ">=20.9"),
    ("vite", ">=7", "^20.19 || >=22.12"),
];

pub(super) fn steps(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let Some(package) = source.json("package.json")? else { return Ok(Vec::new()) };
    let manager = Manager::detect(source, &package)?;
    let mut inputs = ["package.json", ".npmrc", ".yarnrc", ".yarnrc.yml", "pnpm-workspace.yaml"]
        .into_iter()
        .chain(["patches", "bunfig.toml"])
        .chain(manager.lock)
        .map(str::to_owned)
        .collect::<Vec<_>>();
    inputs.extend(local_dependencies(&package));
    // These write outside node_modules, so their install runs in every build.
    let scattered = !package["workspaces"].is_null()
        || source.text("pnpm-workspace.yaml")?.is_some_and(|text| text.contains("packages:"))
        || manager.function == "with_yarn_berry";
    let has_script = |name: &&str| package["scripts"][*name].is_string();
    let mut words = vec!["node_install", manager.name, manager.function];
    words.push(if scattered { "always" } else { "once" });
    // Running `install` runs its pre- and post-scripts too.
    let hooks: &[&str] =
        if has_script(&"install") { &["install"] } else { &["preinstall", "postinstall"] };
    words.extend(hooks.iter().copied().chain(["prepare"]).filter(has_script));
    let name = format!("install Node.js dependencies with {}", manager.name);
    let mut steps = vec![
        check(source, &package)?,
        Step::call(Phase::Install, name, LIBRARY, words).installing("node_modules", &inputs),
    ];
    if source.has("prisma/schema.prisma") {
        let name = "generate the Prisma client";
        steps.push(Step::call(Phase::Frontend, name, LIBRARY, ["prisma_generate"]));
    }
    if let Some(script) = ["heroku-postbuild", "build"].into_iter().find(has_script) {
        let name = format!("{} run {script}", manager.name);
        steps.push(Step::call(Phase::Frontend, name, LIBRARY, ["node_build", script]));
    }
    Ok(steps)
}

/// Selects Node.js, the app's package manager, and any other that its commands call.
pub(super) fn check(source: &dyn Source, package: &Value) -> Result<Step, PlanError> {
    let (app, manager) = (App::read(source), Manager::detect(source, package)?);
    let scripts = ["start", "prestart", "build", "prebuild", "heroku-postbuild", "postinstall"];
    let mut packages = vec![manager.package.as_str()];
    for (name, default) in [("pnpm", "pnpm@10"), ("yarn", "yarn@1"), ("bun", "bun@1")] {
        let is_called = scripts.iter().any(|script| mentions(&package["scripts"][*script], name));
        if name != manager.name && (is_called || app.runs(name)) {
            packages.push(default);
        }
    }
    let mut wanted = wanted(source, package)?;
    if manager.package.strip_prefix("pnpm@").is_some_and(|version| matches(version, ">=11")) {
        wanted.prefer("pnpm", ">=22.13");
    }
    Ok(wanted.check_with(LIBRARY, &["node_check", packages.join(" ").trim()]))
}

struct Manager {
    name: &'static str,
    lock: Option<&'static str>,
    /// The npm package that provides it, for nodes that lack this version.
    package: String,
    /// The function in node.sh that installs with it.
    function: &'static str,
}

impl Manager {
    fn detect(source: &dyn Source, package: &Value) -> Result<Self, PlanError> {
        let declared = package["packageManager"].as_str().and_then(|text| text.split_once('@'));
        let allowed = || LOCKS.into_iter().filter(|l| declared.is_none_or(|d| d.0 == l.1));
        let found = allowed().find(|(lock, _)| source.has(lock));
        let name = match (found, declared) {
            (Some((_, name)), _) => name,
            (None, None) => "npm",
            (None, Some((other, _))) => allowed().next().map(|l| l.1).ok_or_else(|| {
                let reason = format!("the package manager {other} needs a `[build] command`");
                PlanError::invalid("package.json", reason)
            })?,
        };
        let lock = found.map(|(lock, _)| lock);
        let pinned = declared.and_then(|(_, version)| version.split('+').next());
        let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-^~".contains(c);
        if pinned.is_some_and(|version| name != "npm" && !version.chars().all(is_plain)) {
            return Err(PlanError::invalid("package.json", "packageManager has no valid version"));
        }
        let (package, function) = match name {
            "bun" => (format!("bun@{}", pinned.unwrap_or("1")), "with_bun"),
            "pnpm" => {
                let major = pnpm_major(source).map_err(broken_lock("pnpm install"))?;
                (format!("pnpm@{}", pinned.unwrap_or(major)), "with_pnpm")
            }
            "yarn" => {
                let text = source.merged_text("yarn.lock").map_err(broken_lock("yarn install"))?;
                let berry = text.is_some_and(|text| text.contains("\n__metadata:"));
                match pinned.unwrap_or(if berry { "4" } else { "1" }) {
                    version if version.starts_with('1') => (format!("yarn@{version}"), "with_yarn"),
                    version => (format!("@yarnpkg/cli-dist@{version}"), "with_yarn_berry"),
                }
            }
            _ => {
                if let Some(lock) = lock {
                    source.json(lock).map_err(broken_lock("npm install"))?;
                }
                (String::new(), "with_npm")
            }
        };
        Ok(Self { name, lock, package, function })
    }
}

/// The major version of pnpm that reads the lock file.
fn pnpm_major(source: &dyn Source) -> Result<&'static str, PlanError> {
    let Some(text) = source.merged_text("pnpm-lock.yaml")? else { return Ok("10") };
    let version = directive(&text, "lockfileVersion:")
        .ok_or_else(|| PlanError::invalid("pnpm-lock.yaml", "it has no lockfileVersion"))?;
    Ok(match version.trim_matches(['\'', '"']).split('.').next() {
        Some("5") => "7",
        Some("6") => "8",
        _ => "10",
    })
}

fn local_dependencies(package: &Value) -> impl Iterator<Item = String> {
    ["dependencies", "devDependencies", "optionalDependencies"]
        .into_iter()
        .filter_map(|section| package[section].as_object())
        .flat_map(|section| section.values().filter_map(Value::as_str))
        .filter_map(|spec| spec.strip_prefix("file:").or(spec.starts_with("./").then_some(spec)))
        .filter_map(|path| resolve("", path))
}

fn wanted(source: &dyn Source, package: &Value) -> Result<Wanted, PlanError> {
    let mut wanted = Wanted::any("Node.js")
        .defaulting_to(&["22", "24", "26", "20", "18", "16", "14", "12", "10"]);
    let path = if source.has(".nvmrc") { ".nvmrc" } else { ".node-version" };
    match version_file(source, path)?.map(|text| text.to_ascii_lowercase()).as_deref() {
        None => wanted.pin_from_tool_versions(source, "nodejs", 1)?,
        Some("node" | "stable" | "latest" | "system" | "lts" | "lts/*") => {}
        Some(text) => {
            let named =
                LTS_NAMES.split(' ').position(|name| text.strip_prefix("lts/") == Some(name));
            let version = named.map_or(text.to_owned(), |index| (4 + 2 * index).to_string());
            wanted.pin(path, &version, 1)?;
        }
    }
    // npm only warns about `engines`, so it often contradicts the pin or is no range at all.
    if let Some(range) = package["engines"]["node"].as_str() {
        let mut constrained = wanted.clone();
        if constrained.constrain("package.json", Some(range), Dialect::Npm).is_ok() {
            wanted = constrained;
        }
    }
    wanted.accept_series(1);
    wanted.accept_next_lts();
    let options = package["scripts"].to_string() + &source.text(".npmrc")?.unwrap_or_default();
    if options.contains("openssl-legacy-provider") {
        wanted.prefer("--openssl-legacy-provider", ">=17");
    }
    for (name, versions, node) in LIMITS {
        let range = package["dependencies"][*name].as_str();
        let range = range.or(package["devDependencies"][*name].as_str()).unwrap_or_default();
        if matches(range.trim_start_matches(['^', '~']), versions) {
            wanted.prefer(name, node);
        }
    }
    Ok(wanted)
}
