//! `ctl init`: writes `rung.toml` and `.rungignore` from what a folder contains.

mod config;
mod frameworks;
mod procfile;
mod python;
#[cfg(test)]
mod tests;

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use rung_bundle::build::{Folder, PlanError, Source, plan_source};
use rung_bundle::{check_name, ignore, parse_manifest};
use rung_proto::{Code, Failure};
use serde::Serialize;

use self::config::Config;
use crate::args::InitArguments;
use crate::output::{Exit, Screen, Trouble};

const MANIFEST: &str = "rung.toml";

#[derive(Serialize, Default)]
struct Report {
    name: String,
    detected: Vec<&'static str>,
    created: Vec<&'static str>,
    /// Files that already existed.
    unchanged: Vec<&'static str>,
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
    let mut config = detect(source, &domain).map_err(|error| {
        let advice = "correct that file and run `ctl init` again";
        Failure::new(Code::Usage, "the app cannot be inspected").because(error).next(advice)
    })?;
    let manifest = config.manifest(&name, &domain);
    parse_manifest(&manifest).map_err(|error| {
        Failure::new(Code::Usage, "the generated rung.toml would be invalid")
            .because(error.message)
            .next("check --domain, and the names and commands in the Procfile")
    })?;

    let mut report = Report { name, ..Report::default() };
    if !report.create(&folder, MANIFEST, &manifest)? {
        // The existing manifest decides whether installed dependencies must be uploaded.
        let existing = source.text(MANIFEST).ok().flatten().and_then(|t| parse_manifest(&t).ok());
        config.build = existing.as_ref().is_some_and(|manifest| manifest.build.is_some());
        config.notes.clear();
        report.name = existing.map_or(report.name, |manifest| manifest.name);
    }
    if !report.create(&folder, ignore::FILE_NAME, &config.ignore_file(source))? {
        config.note("Check that .rungignore excludes secrets and installed dependencies.");
    }
    let secrets = if source.has(".env") && !config.commits_env_file {
        format!(" --env-file {}", shell_word(&arguments.folder.join(".env").to_string_lossy()))
    } else {
        String::new()
    };
    let folder = shell_word(&arguments.folder.to_string_lossy());
    report.next.push(format!("ctl deploy {folder}{secrets}"));
    report.next.extend(config.first_run.map(|run| format!("ctl run {} -- {run}", report.name)));
    Ok(Report { detected: config.detected, notes: config.notes, ..report })
}

/// Dependency files, and the libraries in them that store uploads in a bucket.
const S3_LIBRARIES: [(&str, &str); 3] = [
    ("Gemfile.lock", "aws-sdk-s3"),
    ("composer.json", "flysystem-aws-s3"),
    ("package.json", "@aws-sdk/client-s3"),
];

fn detect(source: &dyn Source, domain: &str) -> Result<Config, PlanError> {
    let mut config = Config::default();
    // The first to find a web process wins. Node.js comes last, since other apps use it for assets.
    python::detect(source, domain, &mut config)?;
    frameworks::ruby(source, &mut config)?;
    frameworks::php(source, domain, &mut config)?;
    frameworks::go(source, &mut config)?;
    frameworks::rust(source, &mut config)?;
    frameworks::node(source, &mut config)?;
    procfile::apply(source, &mut config)?;
    config.bucket |= S3_LIBRARIES.iter().any(|(file, library)| {
        source.text(file).ok().flatten().is_some_and(|text| text.contains(library))
    });
    for example in [".env.example", ".env.sample"] {
        config.map_variables(&source.text(example).ok().flatten().unwrap_or_default());
    }
    match plan_source(source, None) {
        Ok(_) => config.build = true,
        Err(PlanError::NothingDetected) => {}
        Err(error) => {
            config.build = true;
            config.note(format!("The build will fail: {error}; {}.", error.advice()));
        }
    }
    if config.web.is_none() && config.workers.is_empty() {
        config.serve("echo 'Set [web] command in rung.toml' >&2; exit 1");
        config
            .note("No start command was found. Set [web] command; it must listen on $HOST:$PORT.");
    }
    Ok(config)
}

impl Report {
    /// Writes a file unless it exists. Returns whether it did.
    fn create(&mut self, folder: &Path, name: &'static str, text: &str) -> Result<bool, Failure> {
        let path = folder.join(name);
        let file = OpenOptions::new().write(true).create_new(true).open(&path);
        let written = file.and_then(|mut file| {
            // A partial file would never be replaced.
            file.write_all(text.as_bytes()).inspect_err(|_| _ = std::fs::remove_file(&path))
        });
        match written {
            Ok(()) => self.created.push(name),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.unchanged.push(name),
            Err(error) => {
                return Err(Failure::new(Code::Usage, format!("cannot write {}", path.display()))
                    .because(error)
                    .next("check the directory's permissions and free space"));
            }
        }
        Ok(self.created.contains(&name))
    }
}

fn default_name(folder: &Path) -> String {
    to_name(&folder.file_name().unwrap_or_default().to_string_lossy())
}

/// The closest valid name of an app or worker; empty if `text` has no ASCII letter or digit.
fn to_name(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    name.truncate(63);
    name.trim_end_matches('-').to_owned()
}

/// `text` as one shell word, quoted only if necessary.
fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_alphanumeric() || "-_./:".contains(c)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn render(report: &Report) -> String {
    let mut lines = Vec::new();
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
