//! Build plans: the shell steps that turn an app's source into a runnable folder.
//!
//! Planning only reads the source, so `ctl` can report mistakes before it uploads anything. All
//! that depends on the node, such as tool versions and cached dependencies, is decided by the
//! script. Each language has a module that detects its steps and a shell library that runs them.

use std::path::Path;

use rung_proto::{Code, Failure};
use serde_json::Value;

use crate::Build;
use crate::layer::DEPENDENCY_DIRS;

mod app;
mod compiled;
mod java;
mod node;
mod php;
mod python;
pub mod resolved;
mod ruby;
mod source;
#[cfg(test)]
mod tests;
mod version;

pub use python::{EXTRA_REQUIREMENTS, django_settings};
pub use source::{Folder, Source};

const COMMON: &str = include_str!("build/common.sh");
const RUNTIME: &str = include_str!("build/runtime.sh");

/// Front-end tools write variables with these prefixes into the pages that they build.
const PUBLIC_PREFIXES: &str =
    "EXPO_PUBLIC_ GATSBY_ MIX_ NEXT_PUBLIC_ NUXT_PUBLIC_ PUBLIC_ REACT_APP_ VITE_ VUE_APP_";

/// Whether a build reads this variable even if `[build] env` does not list it.
pub fn is_public_variable(name: &str) -> bool {
    PUBLIC_PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
}

/// Linux limits one argument to 128 KiB.
const MAX_SCRIPT_BYTES: usize = 120 * 1024;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlanError {
    #[error(
        "no build steps were detected: the folder has no requirements.txt, pyproject.toml, \
         Pipfile, package.json, Gemfile, composer.json, pom.xml, build.gradle, go.mod or Cargo.toml"
    )]
    NothingDetected,
    #[error("cannot read {path}: {reason}")]
    Unreadable { path: String, reason: String },
    #[error("{path} is invalid: {reason:.400}")]
    Invalid { path: String, reason: String },
    #[error("the lock file {path} is broken: {reason:.400}")]
    BrokenLock { path: String, reason: String, regenerate: &'static str },
    #[error("{path} specifies the unknown {tool} version \"{text:.100}\"")]
    UnknownVersion { path: String, tool: &'static str, text: String },
    #[error("no {tool} version satisfies {wanted}")]
    ConflictingVersions { tool: &'static str, wanted: String },
    #[error("the build script exceeds {MAX_SCRIPT_BYTES} bytes")]
    TooLarge,
}

impl PlanError {
    /// What the user should do about it.
    pub fn advice(&self) -> String {
        match self {
            Self::NothingDetected => {
                "set `[build] command` in rung.toml, or remove [build] if nothing needs building"
                    .into()
            }
            Self::Unreadable { path, .. }
            | Self::Invalid { path, .. }
            | Self::UnknownVersion { path, .. } => format!("correct {path} and deploy again"),
            Self::BrokenLock { regenerate, .. } => {
                format!("regenerate it with `{regenerate}` and deploy again")
            }
            Self::ConflictingVersions { .. } => "make the versions agree and deploy again".into(),
            Self::TooLarge => "put the steps in a script and name it in `[build] command`".into(),
        }
    }

    fn invalid(path: &str, reason: impl ToString) -> Self {
        Self::Invalid { path: path.to_owned(), reason: reason.to_string() }
    }
}

impl From<PlanError> for Failure {
    fn from(error: PlanError) -> Self {
        let advice = error.advice();
        Failure::new(Code::InvalidManifest, "the app cannot be built").because(error).next(advice)
    }
}

/// Orders the steps of an app that mixes languages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    Check,
    Install,
    /// JavaScript bundles, which binaries may embed and frameworks collect.
    Frontend,
    Compile,
    Assets,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    pub name: String,
    phase: Phase,
    /// Defines the shell functions that `command` calls.
    library: &'static str,
    command: String,
    /// The dependency directory that the step fills.
    directory: Option<&'static str>,
}

impl Step {
    /// A call of a shell function. The words are quoted, so they may come from the source.
    fn call<W: AsRef<str>>(
        phase: Phase,
        name: impl Into<String>,
        library: &'static str,
        words: impl IntoIterator<Item = W>,
    ) -> Self {
        let words: Vec<_> = words.into_iter().map(|word| quote(word.as_ref())).collect();
        Self { name: name.into(), phase, library, command: words.join(" "), directory: None }
    }

    /// Makes this an install step, whose key covers its own code and the paths in `inputs`.
    fn installing<P: AsRef<str>>(mut self, directory: &'static str, inputs: &[P]) -> Self {
        let code = blake3::hash([COMMON, self.library, &self.command].concat().as_bytes());
        let paths: Vec<_> =
            inputs.iter().map(|path| quote(&format!("./{}", path.as_ref()))).collect();
        self.command = format!("hash_inputs {code} {}\n{}", paths.join(" "), self.command);
        self.directory = Some(directory);
        self
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub steps: Vec<Step>,
    is_custom: bool,
    /// The first lines of the build's [record](resolved).
    inherited: Vec<String>,
}

impl Plan {
    /// A POSIX script for `/bin/sh -c`. It runs in the app's folder and needs `$RUNG_CACHE`.
    pub fn script(&self) -> String {
        let mut parts = vec![COMMON, RUNTIME];
        for step in &self.steps {
            if !parts.contains(&step.library) {
                parts.push(step.library);
            }
        }
        let mut script = parts.join("\n");
        script += &format!("begin_record {}\nsteps() {{\n", quote(&self.inherited.join("\n")));
        // A custom command manages the dependency directories itself.
        if !self.is_custom {
            for directory in DEPENDENCY_DIRS {
                if self.steps.iter().all(|step| step.directory != Some(directory)) {
                    script += &format!("remove_cached {directory}\n");
                }
            }
        }
        for step in &self.steps {
            script += &format!("step {}\n{}\n", quote(&step.name), step.command);
        }
        script += "remove_unused_tools\nwrite_record\n}\n";
        script + if self.is_custom { "steps\n" } else { "run_steps\n" }
    }
}

/// Plans the build of the source in `folder`.
///
/// # Errors
/// As [`plan_source`].
pub fn plan(folder: &Path, build: &Build) -> Result<Plan, PlanError> {
    plan_source(&source::Stored(Folder(folder)), build.command.as_deref())
}

/// Plans a build that runs `command`, or else the steps detected in `source`.
///
/// # Errors
/// When nothing is detected, or a project, lock or version file is invalid.
pub fn plan_source(source: &dyn Source, command: Option<&str>) -> Result<Plan, PlanError> {
    let filtered = resolved::Filtered::new(source);
    let (steps, inherited) = match steps(&filtered, command) {
        // The app has switched to a builder that it did not use before.
        Err(PlanError::NothingDetected) => (steps(source, command)?, Vec::new()),
        steps => (steps?, filtered.inherited()),
    };
    let plan = Plan { steps, is_custom: command.is_some(), inherited };
    if plan.script().len() > MAX_SCRIPT_BYTES { Err(PlanError::TooLarge) } else { Ok(plan) }
}

fn steps(source: &dyn Source, command: Option<&str>) -> Result<Vec<Step>, PlanError> {
    let mut steps = Vec::new();
    let app = app::App::read(source);
    let languages = [
        python::steps,
        ruby::steps,
        php::steps,
        node::steps,
        java::steps,
        compiled::go,
        compiled::rust,
    ];
    if let Some(command) = command {
        // The command may not use a project file at all, so its errors do not count.
        steps.extend(languages.iter().flat_map(|detect| detect(source).unwrap_or_default()));
        steps.retain(|step| step.phase == Phase::Check);
        steps.iter_mut().for_each(|step| step.command.insert_str(0, "offer "));
        let words = ["/bin/sh", "-ec", command];
        steps.push(Step::call(Phase::Compile, "run the build command", "", words));
    } else {
        for detect in languages {
            steps.extend(detect(source)?);
        }
        if steps.is_empty() {
            steps = without_project_file(source, &app)?;
        }
        steps.extend(app.steps());
    }
    steps.extend(app.hooks());
    steps.sort_by_key(|step| step.phase);
    Ok(steps)
}

/// The steps for an app that needs nothing but its runtime.
fn without_project_file(source: &dyn Source, app: &app::App) -> Result<Vec<Step>, PlanError> {
    if app.has_document_root() {
        Ok(vec![php::check(source, &Value::Null)?])
    } else if app.runs("python") || app.runs("python3") {
        python::script_steps(source)
    } else if app.runs("node") || app.runs("bun") {
        Ok(vec![node::check(source, &Value::Null)?])
    } else {
        Err(PlanError::NothingDetected)
    }
}

/// One shell word with the value `text`.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\0', "").replace('\'', r"'\''"))
}
