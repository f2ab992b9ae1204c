//! What `ctl init` has found out, and the two files that it writes from that.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::build::Source;

/// Suffixes of the variables that apps use in place of a database URL, with the URL's parts.
const DATABASE_PARTS: [(&str, &str); 8] = [
    ("HOST", "host"),
    ("PORT", "port"),
    ("NAME", "name"),
    ("DATABASE", "name"),
    ("DB", "name"),
    ("USER", "user"),
    ("USERNAME", "user"),
    ("PASSWORD", "password"),
];

#[derive(Default)]
pub struct Config {
    pub detected: Vec<&'static str>,
    pub build: bool,
    pub web: Option<Web>,
    pub release: Option<String>,
    /// Commands by worker name.
    pub workers: BTreeMap<String, String>,
    pub postgres: bool,
    pub bucket: bool,
    /// The directory and URL path of `[static]`.
    pub static_files: Option<(String, String)>,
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

impl Config {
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

    /// Maps Rung's URLs to the variable names that occur in `text`.
    pub fn map_variables(&mut self, text: &str) {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        for word in words.collect::<BTreeSet<_>>() {
            let prefixes = ["DB_", "DATABASE_", "POSTGRES_", "PG"];
            let suffix = prefixes.iter().find_map(|prefix| word.strip_prefix(prefix));
            let part = DATABASE_PARTS.iter().find(|(name, _)| Some(*name) == suffix);
            let is_broker = ["CELERY_BROKER_URL", "BROKER_URL", "AMQP_URL"].contains(&word);
            if let Some((_, part)) = part.filter(|_| self.postgres) {
                let value = format!("{{ from = \"DATABASE_URL\", part = \"{part}\" }}");
                self.env.insert(word.to_owned(), value);
            } else if is_broker && !self.workers.is_empty() {
                self.env.insert(word.to_owned(), "{ from = \"QUEUE_URL\" }".into());
            } else if word == "REDIS_URL" {
                self.note("The app may read REDIS_URL. Add [redis] to provide it.");
            }
        }
    }

    pub fn manifest(&self, name: &str, domain: &str) -> String {
        let mut sections = vec![format!("name = {}", string(name))];
        if self.web.is_some() {
            sections[0] += &format!("\ndomain = {}", string(domain));
        }
        if self.build {
            sections.push("# Installs dependencies and builds on a node.\n[build]".into());
        }
        sections.extend(self.release.iter().map(|command| {
            let comment = "# Runs once per deploy, before the new processes start.";
            format!("{comment}\n[release]\ncommand = {}", string(command))
        }));
        sections.extend(self.web.iter().map(|web| match web {
            Web::Command(command) => {
                format!("# Must listen on $HOST:$PORT.\n[web]\ncommand = {}", string(command))
            }
            Web::DocumentRoot(root) => {
                format!("# Served by the node's PHP.\n[web]\ndocument_root = {}", string(root))
            }
        }));
        sections.extend(self.workers.iter().map(|(name, command)| worker(name, command)));
        if self.postgres {
            sections.push("# Provides DATABASE_URL.\n[db]\nengine = \"postgres\"".into());
        }
        if self.bucket {
            let comment = "# Provides an S3 bucket. Uploads with a private ACL are never public.";
            sections.push(format!("{comment}\n[files]\nhonor_private_acl = true"));
        }
        sections.extend(self.static_files.iter().map(|(dir, path)| {
            let comment = "# Served by the load balancers.";
            format!("{comment}\n[static]\ndir = {}\npath = {}", string(dir), string(path))
        }));
        if !self.env.is_empty() {
            let lines = self.env.iter().map(|(name, value)| format!("\n{name} = {value}"));
            let comment = "# Pass secrets with `ctl deploy --env-file`, not here.";
            sections.push(format!("{comment}\n[env]{}", lines.collect::<String>()));
        }
        sections.join("\n\n") + "\n"
    }

    pub fn ignore_file(&self, source: &dyn Source) -> String {
        let secrets =
            if self.commits_env_file { ".env.local\n.env.*.local" } else { ".env\n.env.*" };
        let mut text = format!(
            "# Files that `ctl deploy` does not upload, in .gitignore syntax.\n\n\
             # Secrets and local data\n{secrets}\n*.sqlite\n*.sqlite3\n*.sqlite3-*\n*.log\n"
        );
        text.extend(self.ignore.iter().map(|pattern| format!("{pattern}\n")));
        if self.build {
            text += "\n# Recreated by the build\n.venv\nnode_modules\n/.gems\n";
            let is_plain = |name: &String| super::shell_word(name) == *name && name != ".venv";
            let names = source.list("").into_iter().filter(is_plain);
            let environments = names.filter(|name| source.has(&format!("{name}/pyvenv.cfg")));
            text.extend(environments.map(|name| format!("/{name}\n")));
            text.extend(self.build_outputs.iter().map(|pattern| format!("{pattern}\n")));
        }
        text
    }
}

fn worker(name: &str, command: &str) -> String {
    let mut section = format!("[worker.{name}]\ncommand = {}", string(command));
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

/// A TOML string. TOML accepts the escapes that JSON encoders produce.
fn string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
