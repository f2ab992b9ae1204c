//! Queries a framework for its effective settings, with a script in the framework's language.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;

use crate::cause::LastWords;

const TIMEOUT: Duration = Duration::from_secs(120);
const MAX_OUTPUT_BYTES: u64 = 4 << 20;
/// Distinguishes the report from what the app prints while it loads.
const REPORT_PREFIX: &str = "rung-settings:";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Framework {
    Django,
    Rails,
    Laravel,
}

/// The report of a probe script.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    /// `None` if the app needs no database.
    pub database: Option<Database>,
    pub debug: bool,
    pub secret_key: String,
    /// The source files that could contain the key.
    pub sources: Vec<PathBuf>,
    pub rejected_domains: Vec<String>,
    /// The local directories that receive uploads.
    pub uploads: Vec<PathBuf>,
    /// The environment variables that the settings read.
    pub variables: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct Database {
    pub engine: String,
    pub name: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the app did not load within {} s", TIMEOUT.as_secs())]
    TimedOut,
    #[error("the app did not load{0}")]
    NotLoaded(String),
    /// The parser's message could quote the secret key.
    #[error("a setting has an unexpected type")]
    Malformed,
}

impl Framework {
    /// The framework in a release's folder, and its directory relative to that folder. A project
    /// in a subdirectory counts if that is `src` or one of the `commands` names it.
    pub fn detect(folder: &Path, commands: &str) -> Option<(Self, PathBuf)> {
        let markers: [(Self, &[&str]); 3] = [
            (Self::Django, &["manage.py"]),
            (Self::Rails, &["config/application.rb", "config/environment.rb"]),
            (Self::Laravel, &["artisan", "bootstrap/app.php"]),
        ];
        let words = commands.split(|c: char| !c.is_alphanumeric() && !"-_".contains(c));
        ["", "src"].into_iter().chain(words).find_map(|root| {
            let exists = |file: &&str| fs::symlink_metadata(folder.join(root).join(file)).is_ok();
            let (framework, _) = markers.iter().find(|(_, files)| files.iter().all(exists))?;
            Some((*framework, root.into()))
        })
    }

    /// The working directory of the web process, given the result of [`Framework::detect`].
    pub(super) fn working_directory(self, project: &Path, web_command: &str) -> PathBuf {
        let enters = |how: &&str| web_command.contains(&format!("{how}{}", project.display()));
        let is_inside = self != Self::Django || ["cd ", "--chdir ", "--chdir="].iter().any(enters);
        if is_inside { project.to_owned() } else { PathBuf::new() }
    }

    /// Loads the app in `project`. Returns `None` if it does not use this framework after all.
    pub(super) async fn probe(
        self,
        folder: &Path,
        project: &Path,
        web_command: &str,
        domains: &[&String],
        env: &BTreeMap<String, String>,
    ) -> Result<Option<Settings>, ProbeError> {
        let laravel = include_str!("laravel_probe.php").trim_start_matches("<?php");
        let vendored = folder.join(".venv/bin/python");
        let python = vendored.to_str().filter(|_| vendored.exists()).unwrap_or("python3");
        let script: &[&str] = match self {
            Self::Django => &[python, "-c", include_str!("django_probe.py")],
            Self::Rails => &["ruby", "-e", include_str!("rails_probe.rb"), "--"],
            Self::Laravel => &["php", "-r", laravel, "--"],
        };
        let line = format!("exec env {} \"$@\" 2>&1", assignments(web_command).join(" "));
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &line, "sh"]).args(script).arg(web_command).args(domains);
        command.current_dir(folder.join(self.working_directory(project, web_command)));
        command.env_clear().envs(env).env("RUNG_PROJECT", folder.join(project)).kill_on_drop(true);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().ok_or_else(|| io::Error::other("there is no pipe"))?;
        let mut lines = BufReader::new(output.take(MAX_OUTPUT_BYTES)).split(b'\n');
        let report = async {
            let printed = LastWords::default();
            while let Some(line) = lines.next_segment().await? {
                let line = String::from_utf8_lossy(&line);
                if let Some(report) = line.strip_prefix(REPORT_PREFIX) {
                    return serde_json::from_str(report).map_err(|_| ProbeError::Malformed);
                }
                printed.add(line.lines());
            }
            Err(ProbeError::NotLoaded(printed.text().lines().next().unwrap_or("").to_owned()))
        };
        tokio::time::timeout(TIMEOUT, report).await.map_err(|_| ProbeError::TimedOut)?
    }
}

/// The simple `NAME=value` words of a command, which often select the settings.
fn assignments(command: &str) -> Vec<String> {
    let is_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,*$".contains(c);
    let assignment = |word: &str| {
        let (name, value) = word.split_once('=')?;
        let value = value.trim_matches(['"', '\'']);
        (!name.is_empty() && name.chars().all(is_name) && value.chars().all(is_plain))
            .then(|| format!("{name}=\"{value}\""))
    };
    command.split([' ', ';']).filter_map(assignment).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_django_probe_has_the_syntax_of_python_3_6() {
        let parse = "import ast, sys; ast.parse(sys.argv[1], feature_version=(3, 6))";
        let arguments = ["-c", parse, include_str!("django_probe.py")];
        assert!(std::process::Command::new("python3").args(arguments).status().unwrap().success());
    }
}
