//! `ctl init`: writes `rung.toml` and `.rungignore` from what a folder contains.

mod app_json;
mod asset_paths;
mod assets;
mod backlogs;
mod config;
mod constraints;
mod conventions;
mod declared;
mod django;
mod express;
mod frameworks;
mod letter_case;
mod node;
mod node_build;
mod procfile;
mod project;
pub(super) mod public_variables;
mod python;
mod routes;
mod sessions;
mod sites;
mod static_files;
mod storage;
#[cfg(test)]
mod tests;
mod variables;
mod worker_flags;
mod workspace;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use rung_bundle::build::{Folder, PlanError, Source, plan_source};
use rung_bundle::{check_name, ignore, parse_manifest};
use rung_compose::to_name;
use rung_proto::{Code, Failure};
use serde::Serialize;

use self::config::{Build, Config};
use self::project::{JAVASCRIPT, PYTHON, Pattern, Project, split};
use super::deploy_env;
use crate::args::InitArguments;
use crate::output::{Exit, Screen, Trouble};

const MANIFEST: &str = "rung.toml";

#[derive(Serialize, Default)]
struct Report {
    name: String,
    detected: Vec<&'static str>,
    compose_files: Vec<String>,
    /// What each declared service became.
    services: BTreeMap<String, String>,
    /// The variables that the first deploy needs.
    required: BTreeSet<String>,
    created: Vec<String>,
    /// Files that already existed.
    unchanged: Vec<String>,
    /// What the user must decide or change before deploying.
    notes: Vec<String>,
    next: Vec<String>,
}

pub fn run(screen: &Screen, arguments: &InitArguments) -> Result<Exit, Trouble> {
    let report = init(arguments)?;
    screen.show(&report, |report| vec![report.name.clone()], render);
    Ok(Exit::Done)
}

fn init(arguments: &InitArguments) -> Result<Report, Failure> {
    let folder = arguments.folder.canonicalize().ok().filter(|path| path.is_dir());
    let folder = folder.ok_or_else(|| {
        Failure::new(Code::Usage, format!("{} is not a directory", arguments.folder.display()))
            .next("run `ctl init` in the app's directory, or name that directory")
    })?;
    let source: &dyn Source = &Folder(&folder);
    let name = arguments.name.clone().unwrap_or_else(|| default_name(&folder));
    let domain = arguments.domain.clone().unwrap_or_else(|| format!("{name}.test"));
    check_name(&name).map_err(|why| {
        Failure::new(Code::Usage, "the app's name is invalid").because(why).next("set --name")
    })?;
    let project = Project::read(&folder, source)?;
    let (detected, empty) = (detect(&project, Config::new(&domain)), Config::new(&domain));
    let hints = detected.as_ref().unwrap_or(&empty);
    let mut report = Report { name: name.clone(), ..Report::default() };
    let repository =
        declared::Repository { arguments, folder: &folder, project: &project, config: hints };
    if let Some(manifest) = repository.manifest(&mut report)? {
        report.create(&folder, MANIFEST, &manifest)?;
        report.suggest_deploy(&arguments.folder, false);
        return Ok(report);
    }
    let mut config = detected?;
    let is_node = matches!(config.detected.first(), Some(&("Node.js" | "Bun")));
    let services =
        if is_node && !source.has(MANIFEST) { workspace::services(&project) } else { Vec::new() };
    if services.len() > 1 {
        return Err(Failure::new(Code::Usage, "this workspace has several services")
            .because(services.join(", "))
            .next(format!(
                "run `ctl init {}` for each",
                shell_word(&arguments.folder.join(services[0]).to_string_lossy())
            )));
    }
    if !config.is_runnable() || !services.is_empty() {
        let apps = if services.is_empty() { nested_apps(&project) } else { services };
        if let ([directory], false) = (apps.as_slice(), source.has(MANIFEST)) {
            let folder = arguments.folder.join(directory);
            let mut report = init(&InitArguments {
                folder,
                name: Some(name),
                domain: Some(domain),
                ..arguments.clone()
            })?;
            for path in report.created.iter_mut().chain(&mut report.unchanged) {
                *path = format!("{directory}/{path}");
            }
            return Ok(report);
        }
        explain_missing_command(&apps, &mut config);
    }
    if !source.has(MANIFEST) {
        workspace::configure(&folder, &mut config);
    }
    let manifest = config.manifest(&name);
    parse_manifest(&manifest).map_err(|error| {
        Failure::new(Code::Usage, "the generated rung.toml would be invalid")
            .because(error.message)
            .next("check --domain, and the names and commands in the Procfile")
    })?;

    let is_new_app = report.create(&folder, MANIFEST, &manifest)?;
    if is_new_app {
        for (path, text) in &config.files {
            report.create(&folder, path, text)?;
        }
    } else {
        // The existing manifest decides whether installed dependencies must be uploaded.
        let existing = source.text(MANIFEST).ok().flatten().and_then(|t| parse_manifest(&t).ok());
        let builds = existing.as_ref().is_some_and(|manifest| manifest.build.is_some());
        config.build = if builds { Build::Detected } else { Build::None };
        config.root = source
            .toml(MANIFEST)
            .ok()
            .flatten()
            .and_then(|it| Some(it["build"]["root"].as_str()?.to_owned()))
            .filter(|it| it.split('/').all(|it| it == ".."));
        config.ignore.retain(|pattern| pattern != "node_modules");
        config.notes.clear();
        report.name = existing.map_or(report.name, |manifest| manifest.name);
    }
    let root = config.root.as_ref().map(|up| format!("{up}/")).unwrap_or_default();
    let path = root + ignore::FILE_NAME;
    if !report.create(&folder, &path, &config.ignore_file(source, is_new_app))? {
        config.note(format!(
            "Check that .rungignore excludes secrets and installed dependencies. The line\n\
             `{}` in it excludes what Git ignores.",
            ignore::INCLUDE_GITIGNORE
        ));
    } else if is_new_app && !project.ignored.is_empty() {
        let paths: Vec<_> = project.ignored.iter().map(String::as_str).collect();
        config.note(format!(
            "What .gitignore excludes is not uploaded: {}.\n\
             If the app needs such a file, add `!/PATH` to .rungignore.",
            some_of(&paths)
        ));
    }
    report.suggest_deploy(&arguments.folder, suggests_env_file(&project, &folder, &mut config));
    report.next.extend(config.first_run.map(|run| format!("ctl run {} -- {run}", report.name)));
    report.notes.extend(config.notes);
    Ok(Report { detected: config.detected, ..report })
}

fn detect(project: &Project, config: Config) -> Result<Config, Failure> {
    run_detectors(project, config).map_err(|error| {
        let advice = "correct that file and run `ctl init` again";
        Failure::new(Code::Usage, "the app cannot be inspected").because(error).next(advice)
    })
}

fn run_detectors(project: &Project, mut config: Config) -> Result<Config, PlanError> {
    let source = project.source;
    // The first to find a web process wins. Node.js comes last, since other apps use it for assets.
    python::detect(project, &mut config)?;
    frameworks::ruby(project, &mut config)?;
    frameworks::php(project, &mut config)?;
    frameworks::java(project, &mut config);
    frameworks::go(source, &mut config)?;
    frameworks::rust(source, &mut config)?;
    node::detect(project, &mut config)?;
    if !config.is_static_site() {
        conventions::apply(project, &mut config);
    }
    procfile::apply(source, &mut config)?;
    if !config.is_runnable() {
        sites::plain(project, &mut config);
    }
    if !config.is_static_site() {
        if config.language.is_empty() && project.has("Procfile") {
            config.language = if project.code(PYTHON).is_empty() { JAVASCRIPT } else { PYTHON };
        }
        app_json::apply(source, &mut config)?;
        storage::detect(project, &mut config);
        variables::apply(project, &mut config);
        backlogs::detect(project, &mut config);
        worker_flags::add(project, &mut config);
        sessions::detect(project, &mut config);
        routes::select_page(project, &mut config);
    }
    assets::configure(project, &mut config);
    node_build::complete(project, &mut config);
    if config.build == Build::Detected {
        variables::note_public(project, &mut config);
        match plan_source(source, None) {
            Err(PlanError::NothingDetected) if config.files.is_empty() => {
                config.build = Build::None
            }
            Ok(_) | Err(PlanError::NothingDetected) => {}
            Err(error) => config.note(format!("The build will fail: {error}; {}.", error.advice())),
        }
    }
    node::front_end_directory(project, &mut config);
    letter_case::add_aliases(project, &mut config);
    asset_paths::add_copies(project, &mut config);
    sites::publish_copy(project, &mut config);
    if config.build == Build::None && !config.before_build.is_empty() {
        config.build = Build::Command(std::mem::take(&mut config.before_build).join("; "));
    }
    Ok(config)
}

/// The outermost subdirectories that look like apps.
fn nested_apps<'a>(project: &'a Project) -> Vec<&'a str> {
    let markers = r"/(package\.json|requirements\.txt|pyproject\.toml|Pipfile|(manage|app)\.py|composer\.json|Gemfile|index\.(php|html))$";
    let parts = Pattern::new(
        r"(^|/)(templates|views|examples?|cypress|playwright|([\w-]+[-_])?(tests|e2e))(/|$)",
    );
    let mut apps: Vec<&str> = Vec::new();
    let mut files = project.paths(markers);
    if files.is_empty() {
        files = project.paths(r"/.*\.(php|html)$");
    }
    sites::exclude_parts(project, &mut files);
    for directory in files.into_iter().map(|path| split(path).0).take(100) {
        if !parts.is_in(directory) && !apps.iter().any(|it| Path::new(directory).starts_with(it)) {
            apps.push(directory);
        }
    }
    apps
}

fn explain_missing_command(apps: &[&str], config: &mut Config) {
    config.serve("echo 'Set [web] command in rung.toml' >&2; exit 1");
    config.note("No start command was found. Set [web] command; it must listen on $HOST:$PORT.");
    if !apps.is_empty() {
        config
            .note(format!("Run `ctl init DIR` for each app in a subdirectory: {}.", some_of(apps)));
    }
}

/// Whether `.env` has secrets that the deploy should pass, and nothing that is for development.
fn suggests_env_file(project: &Project, folder: &Path, config: &mut Config) -> bool {
    let path = folder.join(".env");
    let is_uploaded = config.commits_env_file && project.has(".env");
    if !path.is_file() {
        return false;
    }
    let problem = match crate::env_file::read(&path, deploy_env::SKIPPED_VARIABLES) {
        Ok(variables) => match deploy_env::for_development(&variables.set).as_slice() {
            [] => return !is_uploaded,
            names => format!("has development values ({})", some_of(names)),
        },
        Err(_) if is_uploaded => return false,
        Err(_) => "is not valid for --env-file".to_owned(),
    };
    config.note(format!(
        ".env {problem}.\n\
         Put production values in another file, and pass that with `ctl deploy --env-file`."
    ));
    false
}

/// The start of a list.
pub(super) fn some_of(names: &[&str]) -> String {
    match names.split_at_checked(5) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

impl Report {
    fn suggest_deploy(&mut self, folder: &Path, has_env_file: bool) {
        let word = |path: &Path| shell_word(&path.to_string_lossy());
        let mut file = has_env_file.then(|| word(&folder.join(".env")));
        if !self.required.is_empty() {
            // A Dockerfile may copy every file of the folder into the image.
            let outside = word(&folder.join(format!("../{}.env", self.name)));
            let names = Vec::from_iter(self.required.clone()).join(", ");
            self.notes.push(format!("Set these in {}: {names}.", file.get_or_insert(outside)));
        }
        let option = file.map(|file| format!(" --env-file {file}")).unwrap_or_default();
        self.next.push(format!("ctl deploy {}{option}", word(folder)));
    }

    /// Writes a file unless it exists. Returns whether it did.
    fn create(&mut self, folder: &Path, name: &str, text: &str) -> Result<bool, Failure> {
        let path = folder.join(name);
        let file = OpenOptions::new().write(true).create_new(true).open(&path);
        let written = file.and_then(|mut file| {
            // A partial file would never be replaced.
            file.write_all(text.as_bytes()).inspect_err(|_| _ = std::fs::remove_file(&path))
        });
        match written {
            Ok(()) => self.created.push(name.into()),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.unchanged.push(name.into())
            }
            Err(error) => {
                return Err(Failure::new(Code::Usage, format!("cannot write {}", path.display()))
                    .because(error)
                    .next("check the directory's permissions and free space"));
            }
        }
        Ok(self.created.iter().any(|it| it == name))
    }
}

fn default_name(folder: &Path) -> String {
    to_name(&folder.file_name().unwrap_or_default().to_string_lossy())
}

/// `text` as one shell word, quoted only if necessary.
pub(super) fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_alphanumeric() || "-_./:".contains(c)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn render(report: &Report) -> String {
    let mut lines = Vec::new();
    lines.extend(report.compose_files.iter().map(|file| format!("Read {file}")));
    lines.extend(report.services.iter().map(|(name, result)| format!("Service {name}: {result}")));
    if !report.detected.is_empty() {
        lines.push(format!("Detected {}", report.detected.join(", ")));
    }
    lines.extend(report.created.iter().map(|file| format!("Created {file}")));
    lines.extend(report.unchanged.iter().map(|file| format!("{file} exists and was not changed")));
    if !report.notes.is_empty() {
        lines.push("\nBefore you deploy:".into());
        lines.extend(
            report.notes.iter().map(|note| format!("  - {}", note.replace('\n', "\n    "))),
        );
    }
    lines.push("\nNext:".into());
    lines.extend(report.next.iter().map(|command| format!("  {command}")));
    lines.join("\n") + "\n"
}
