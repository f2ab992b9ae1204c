//! What `ctl init` has found out, and the manifest and ignore file that follow from it.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::build::Source;
use rung_bundle::ignore::INCLUDE_GITIGNORE;
use rung_compose::HTTPS_REDIRECT;

use super::backlogs::Backlog;
use super::project::{contains, find, is_virtual_environment};
use super::static_files::StaticFiles;

#[derive(Default)]
pub struct Config {
    pub domain: String,
    pub detected: Vec<&'static str>,
    /// The file suffixes of the server's code.
    pub language: &'static [&'static str],
    /// The production dependencies; for Python, the words in their names.
    pub packages: BTreeSet<String>,
    /// Variables that the app reads outside its code.
    pub variables: BTreeSet<String>,
    /// More files to create, by path.
    pub files: BTreeMap<String, String>,
    pub build: Build,
    pub before_build: Vec<String>,
    pub after_build: Vec<String>,
    /// The secrets that the build reads.
    pub build_secrets: Vec<&'static str>,
    /// The path that the release check requests.
    pub page: Option<String>,
    /// The directory in which the web command runs the app.
    pub working_directory: String,
    pub port: Option<u16>,
    pub web: Option<Web>,
    /// The package for which a browser must stay with one instance.
    pub sticky: Option<&'static str>,
    pub release: Option<String>,
    /// Commands by worker name.
    pub workers: BTreeMap<String, String>,
    pub backlogs: BTreeMap<String, Backlog>,
    /// By process, where `web` is the web process.
    pub instances: BTreeMap<String, u64>,
    /// Further sections of the manifest.
    pub sections: Vec<String>,
    /// The path to the top of the app's workspace.
    pub root: Option<String>,
    pub postgres: bool,
    pub bucket: bool,
    pub redis: bool,
    /// The scheme that the app needs in its database URL.
    pub database_scheme: Option<&'static str>,
    /// Whether a framework's conventions have decided the database and the upload directory.
    pub has_framework_storage: bool,
    pub sqlite_files: BTreeSet<String>,
    pub volume: BTreeSet<String>,
    pub uploads: BTreeSet<String>,
    pub static_files: Option<StaticFiles>,
    /// Values in TOML syntax.
    env: BTreeMap<String, String>,
    /// Patterns for `.rungignore`.
    pub ignore: Vec<String>,
    /// Patterns that apply only if a build recreates the files.
    pub build_outputs: Vec<String>,
    /// Whether `.env` holds defaults that the app needs, as in Symfony, and not secrets.
    pub commits_env_file: bool,
    /// A command to suggest for `ctl run` after the first deploy.
    pub first_run: Option<String>,
    pub notes: Vec<String>,
}

pub enum Web {
    Command(String),
    DocumentRoot(String),
}

#[derive(Default, PartialEq, Eq)]
pub enum Build {
    None,
    #[default]
    Detected,
    Command(String),
}

impl Config {
    pub fn new(domain: &str) -> Self {
        Self { domain: domain.to_owned(), ..Self::default() }
    }

    /// Whether the app depends on any of these space-separated packages.
    pub fn uses(&self, packages: &str) -> bool {
        packages.split(' ').any(|name| self.packages.contains(name))
    }

    pub fn is_static_site(&self) -> bool {
        self.static_files.as_ref().is_some_and(|files| files.is_site)
    }

    pub fn is_runnable(&self) -> bool {
        self.web.is_some() || !self.workers.is_empty() || self.is_static_site()
    }

    /// Has the node redirect a server whose `code` ignores `$PORT` or `$HOST`.
    pub fn listen_as_in(&mut self, code: &str) {
        let fixed = find(
            r"(?i)(?:listen\(|port`?(?:: number)? *[=:,])(?:.*(?:\|\||\?\?))?\s*`?(\d{2,5})\b",
            code,
        );
        if !contains(r"env[\w.(\[]*`?PORT\b|\bPORT\b.*= *process\.env\b[^.]", code) {
            self.port = fixed.and_then(|port| port.parse().ok()).filter(|port| *port > 0);
        } else if let Some(Web::Command(command)) = &mut self.web
            && contains(r"`(localhost|127\.0\.0\.1)`", code)
            && !contains(r"env[\w.(\[]*`?HOST\b", code)
        {
            // On localhost, only a fixed port is redirected.
            command.insert_str(0, "export PORT=3000 && ");
            self.port = Some(3000);
        }
    }

    pub fn prefix_web_command(&mut self, prefix: &str) {
        if let Some(Web::Command(command)) = &mut self.web {
            command.insert_str(0, prefix);
        }
    }

    /// Sets the web command, unless an earlier detector has.
    pub fn serve(&mut self, command: impl Into<String>) {
        self.web.get_or_insert(Web::Command(command.into()));
    }

    pub fn note(&mut self, note: impl Into<String>) {
        let note = note.into();
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.env.insert(name.to_owned(), string(value));
    }

    pub fn has_variable(&self, name: &str) -> bool {
        self.env.contains_key(name)
    }

    /// Takes a value from another variable. `option` is a key such as `part`, with its value.
    pub fn refer(&mut self, name: &str, from: &str, option: Option<(&str, &str)>) {
        let option =
            option.map(|(key, value)| format!(", {key} = \"{value}\"")).unwrap_or_default();
        self.env.insert(name.to_owned(), format!("{{ from = \"{from}\"{option} }}"));
    }

    pub fn template(&mut self, name: &str, template: &str) {
        self.env.insert(name.to_owned(), format!("{{ template = \"{template}\" }}"));
    }

    pub fn require(&mut self, name: &str) {
        self.env.insert(name.to_owned(), "{ required = true }".to_owned());
        self.note(format!("The app requires {name}. Pass it with `ctl deploy --env-file`."));
    }

    /// The line for a process's count. Only one instance can use a volume.
    fn instances_key(&self, process: &str) -> String {
        let count = self.instances.get(process).filter(|_| self.volume.is_empty());
        count.map(|count| format!("\ninstances = {count}")).unwrap_or_default()
    }

    /// Has the first deploy generate a secret.
    pub fn generate(&mut self, name: &str, length: u32) {
        self.env.insert(name.to_owned(), format!("{{ random = {length} }}"));
    }

    pub fn manifest(&self, name: &str) -> String {
        let mut sections = vec![format!("name = {}", string(name))];
        if self.web.is_some() || self.is_static_site() {
            sections[0] += &format!("\ndomain = {}", string(&self.domain));
        }
        sections[0] += "\nsandbox = true";
        if self.web.is_none() && self.is_static_site() {
            // A `[web]` section would suggest that the site has a process.
            sections[0] += &format!("\n{}", HTTPS_REDIRECT.replace("\nhttps", "\nweb.https"));
        }
        let mut build = "# Installs dependencies and builds on a node.\n[build]".to_owned();
        build += &key("root", self.root.as_ref());
        for (name, commands) in [("before", &self.before_build), ("after", &self.after_build)] {
            build += &key(name, Some(&commands.join("; ")).filter(|it| !it.is_empty()));
        }
        if !self.build_secrets.is_empty() {
            build += &format!("\nenv = {:?}", self.build_secrets);
        }
        match &self.build {
            Build::None => {}
            Build::Detected => sections.push(build),
            Build::Command(command) => {
                sections.push(format!("{build}{}", key("command", Some(command))))
            }
        }
        if self.web.is_some() || self.release.is_some() || self.is_static_site() {
            let comment = "# Runs once per deploy. `check` stops a release that is misconfigured.";
            let command = key("command", self.release.as_ref());
            let page = key("page", self.page.as_ref());
            sections.push(format!("{comment}\n[release]{command}\ncheck = true{page}"));
        }
        let web = self.web.as_ref().map(|web| match (web, self.port) {
            (Web::Command(command), Some(port)) => {
                format!("[web]\ncommand = {}\nport = {port}", string(command))
            }
            (Web::Command(command), None) => {
                format!("# Must listen on $HOST:$PORT.\n[web]\ncommand = {}", string(command))
            }
            (Web::DocumentRoot(root), _) => {
                format!("# Served by php-fpm.\n[web]\ndocument_root = {}", string(root))
            }
        });
        let sticky = if self.sticky.is_some() { "\nsticky = true" } else { "" };
        sections.extend(web.map(|section| {
            format!("{section}{sticky}{}\n{HTTPS_REDIRECT}", self.instances_key("web"))
        }));
        sections.extend(self.workers.iter().map(|(name, command)| {
            worker(name, command, self.backlogs.get(name)) + &self.instances_key(name)
        }));
        if self.postgres {
            sections.push(
                "# Provides DATABASE_URL.\n[db]\nengine = \"postgres\"\nlocale = \"en-US\"".into(),
            );
        }
        sections.extend(self.sections.clone());
        if self.redis {
            sections.push("# Provides REDIS_URL.\n[redis]".into());
        }
        if self.bucket || !self.uploads.is_empty() {
            let comment = "# Replicated storage for uploads: an S3 bucket, and shared directories.";
            sections.push(format!("{comment}\n[files]{}", dirs(&self.uploads)));
        }
        if !self.volume.is_empty() {
            let comment = "# Retained across deploys on one node's disk. Not replicated.";
            sections.push(format!("{comment}\n[volume]{}", dirs(&self.volume)));
        }
        sections.extend(self.static_files.iter().map(StaticFiles::section));
        if !self.env.is_empty() {
            let lines = self.env.iter().map(|(name, value)| format!("\n{name} = {value}"));
            let comment = "# Pass secrets with `ctl deploy --env-file`, not here.";
            sections.push(format!("{comment}\n[env]{}", lines.collect::<String>()));
        }
        sections.join("\n\n") + "\n"
    }

    pub fn ignore_file(&self, source: &dyn Source, is_new_app: bool) -> String {
        let secrets =
            if self.commits_env_file { ".env.local\n.env.*.local" } else { ".env\n.env.*" };
        let mut text = format!(
            "# Files that `ctl deploy` does not upload, in .gitignore syntax.\n\n\
             # Secrets and local data\n{secrets}\n*.sqlite\n*.sqlite3\n*.sqlite3-*\n*.log\n"
        );
        text.extend(self.ignore.iter().map(|pattern| format!("{pattern}\n")));
        if self.build != Build::None {
            text += "\n# Recreated by the build\n.venv\nnode_modules\n/.gems\n";
            let is_plain = |name: &String| super::shell_word(name) == *name && name != ".venv";
            let names = source.list("").into_iter().filter(is_plain);
            let environments = names.filter(|name| is_virtual_environment(source, name));
            text.extend(environments.map(|name| format!("/{name}\n")));
            text.extend(self.build_outputs.iter().map(|pattern| format!("{pattern}\n")));
        }
        // An existing app may depend on files that Git ignores, such as a local build.
        if is_new_app {
            text +=
                "\n# The next line also excludes what Git ignores. `!/PATH` makes an exception.\n";
            text += &format!("{INCLUDE_GITIGNORE}\n");
            text.extend(self.files.keys().map(|path| format!("!/{path}\n")));
        }
        text
    }
}

fn worker(name: &str, command: &str, backlog: Option<&Backlog>) -> String {
    let mut section = format!("[worker.{name}]\ncommand = {}", string(command));
    if let Some((library, queues)) = backlog {
        section +=
            "\n# With a range such as `instances = \"1..6\"`, the workers follow this backlog.";
        section += &format!("\nbacklog = {}", string(library));
        if !queues.is_empty() {
            let names: Vec<_> = queues.iter().map(|queue| string(queue)).collect();
            section += &format!("\nqueue = [{}]", names.join(", "));
        }
    }
    let schedulers =
        ["beat", "celerybeat", "clock", "clockwork", "cron", "scheduler", "rqscheduler"];
    let mut words = name.split('-').chain(command.split([' ', '-']));
    let embeds_beat = command.contains("celery") && command.split(' ').any(|word| word == "-B");
    if embeds_beat || command.contains("schedule:work") || words.any(|w| schedulers.contains(&w)) {
        section += "\n# A scheduler must not run twice, so the old process stops first.";
        section += "\nstrategy = \"replace\"";
    }
    section
}

/// An optional line of a section.
fn key(name: &str, value: Option<&String>) -> String {
    value.map(|value| format!("\n{name} = {}", string(value))).unwrap_or_default()
}

/// The line `dirs`, without directories that lie in another one.
fn dirs(all: &BTreeSet<String>) -> String {
    let is_nested = |dir: &str| all.iter().any(|parent| dir.starts_with(&format!("{parent}/")));
    let names: Vec<_> = all.iter().filter(|dir| !is_nested(dir)).map(|dir| string(dir)).collect();
    if names.is_empty() { String::new() } else { format!("\ndirs = [{}]", names.join(", ")) }
}

/// A TOML string. TOML accepts the escapes that JSON encoders produce.
fn string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
