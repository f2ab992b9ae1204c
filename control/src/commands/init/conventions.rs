//! Applies the rows of `frameworks.toml` to the frameworks that were detected.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;

use super::config::Config;
use super::project::{Pattern, Project, split};
use super::sessions::SESSIONS_DIR;

/// How many files one condition reads.
const MAX_FILES: usize = 500;

static FRAMEWORKS: LazyLock<BTreeMap<String, Framework>> =
    LazyLock::new(|| toml::from_str(include_str!("frameworks.toml")).expect("the table is valid"));

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Framework {
    /// A pattern for `package.json` that identifies it, if no detector does.
    package: Option<String>,
    env: BTreeMap<String, String>,
    key: Option<Key>,
    /// The change of the source without which it refuses forms.
    origin: Option<Rule>,
    /// The directory in which it stores sessions.
    sessions: Option<Rule>,
    migrations: Option<Rule>,
    workers: BTreeMap<String, Rule>,
    note: Option<String>,
    /// The directory of hashed files in its output.
    pub hashed: Option<String>,
    pub server: Option<Server>,
}

/// A secret that must be the same in all releases.
#[derive(Deserialize)]
struct Key {
    name: String,
    length: u32,
    #[serde(default)]
    is_for_build: bool,
}

/// A pattern for the command of its own server, and the directory which that serves.
#[derive(Deserialize)]
pub struct Server {
    pub command: String,
    pub root: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Rule {
    r#use: String,
    when: Vec<(String, String)>,
    unless: Vec<(String, String)>,
}

impl Rule {
    fn value(&self, project: &Project, config: &Config) -> Option<String> {
        let matches = |(paths, text): &(String, String)| {
            let mut paths =
                (!paths.is_empty()).then(|| project.paths(paths).into_iter().take(MAX_FILES));
            match &mut paths {
                Some(paths) => paths.any(|path| Pattern::new(text).is_in(&project.text(path))),
                None => project.mentions(config.language, text),
            }
        };
        let applies = self.when.iter().all(matches) && !self.unless.iter().any(matches);
        applies.then(|| self.r#use.replace("DOMAIN", &config.domain))
    }
}

/// The rows of the detected frameworks.
pub fn detected(config: &Config) -> Vec<(&'static str, &'static Framework)> {
    config.detected.iter().filter_map(|name| Some((*name, FRAMEWORKS.get(*name)?))).collect()
}

/// What a detector has decided takes precedence.
pub fn apply(project: &Project, config: &mut Config) {
    let package = project.text("package.json");
    let used = FRAMEWORKS
        .iter()
        .filter(|(_, it)| it.package.as_ref().is_some_and(|it| Pattern::new(it).is_in(&package)));
    let names = Vec::from_iter(used.map(|(name, _)| name.as_str()));
    config.detected.extend(names);
    for (_, row) in detected(config) {
        for (name, value) in &row.env {
            config.set(name, &value.replace("DOMAIN", &config.domain));
        }
        if let Some(Key { name, length, is_for_build }) = &row.key {
            config.generate(name, *length);
            config.build_secrets.extend(is_for_build.then_some(name.as_str()));
        }
        let [origin, sessions, migrations] = [&row.origin, &row.sessions, &row.migrations]
            .map(|it| it.as_ref()?.value(project, config));
        config.notes.extend(origin.into_iter().chain(row.note.clone()));
        config.release = config.release.take().or(migrations);
        sessions.into_iter().for_each(|dir| share_sessions(dir, config));
        for (name, rule) in &row.workers {
            config.workers.extend(rule.value(project, config).map(|it| (name.clone(), it)));
        }
    }
}

/// The build owns `node_modules`, so a directory in it becomes a link to a shared one.
fn share_sessions(mut dir: String, config: &mut Config) {
    if dir.starts_with("node_modules/") {
        let parent = split(&dir).0;
        config
            .after_build
            .push(format!("rm -rf {dir} && mkdir -p {parent} && ln -sr {SESSIONS_DIR} {dir}"));
        dir = SESSIONS_DIR.to_owned();
    }
    config.note(format!("The instances share their sessions in {dir}, which outlives a deploy."));
    config.uploads.insert(dir);
}
