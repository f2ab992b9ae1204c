//! The release check: finds settings with which a deploy would succeed but lose data or be unsafe.
//!
//! It runs in the exec helper as the app's user, because the app controls all of its input.

mod advice;
mod framework;
mod missing_assets;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use rung_bundle::Manifest;
use serde::{Deserialize, Serialize};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use advice::Topic;
pub(crate) use framework::Framework;
use framework::Settings;
pub use site::{has_remote_styles, page_assets, page_links, page_resources};

/// The exit status of a check that has findings.
pub(crate) const HAS_FINDINGS: i32 = 3;
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_SOURCE_BYTES: u64 = 1 << 20;
const ANY_TABLE: &str = "SELECT 1 FROM pg_catalog.pg_class c \
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p') \
    AND n.nspname NOT IN ('pg_catalog', 'information_schema') LIMIT 1";

type Variables = BTreeMap<String, String>;

#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct Check {
    pub manifest: Manifest,
    /// With its directory, relative to the app's folder.
    pub framework: Option<(Framework, PathBuf)>,
    /// The SQLite databases that the release command wrote into its private folder.
    pub discarded_databases: Vec<String>,
    /// Whether the app has `[db]` and its release command has succeeded.
    pub expects_tables: bool,
    /// Whether findings stop the deploy.
    pub is_strict: bool,
}

impl Check {
    /// Checks the app in the working directory, prints the findings and returns the exit status.
    pub fn run(&self, env: &Variables) -> io::Result<i32> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let folder = std::env::current_dir()?;
        let root = self.framework.as_ref().map_or(folder.clone(), |(framework, project)| {
            folder.join(framework.working_directory(project, &self.manifest.web.command))
        });
        let inspection = Inspection { check: self, env, folder, root };
        let findings = runtime.block_on(inspection.findings());
        let level = if self.is_strict { "error" } else { "warning" };
        let warning = missing_assets::warning(&inspection.folder, &self.manifest);
        let warnings = warning.iter().map(|it| ("warning", it));
        for (level, Finding { problem, fix }) in
            warnings.chain(findings.iter().map(|it| (level, it)))
        {
            eprintln!("{level}: {problem}\n  fix: {fix}");
        }
        Ok(if findings.is_empty() { 0 } else { HAS_FINDINGS })
    }
}

struct Finding {
    problem: String,
    fix: String,
}

struct Inspection<'a> {
    check: &'a Check,
    env: &'a Variables,
    folder: PathBuf,
    /// The working directory of the web process.
    root: PathBuf,
}

impl Inspection<'_> {
    async fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::from_iter(site::finding(&self.folder, &self.check.manifest));
        let settings = self.probe().await.unwrap_or_else(|finding| {
            findings.push(finding);
            None
        });
        findings.extend(self.database(settings.as_ref()).await);
        let Some(settings) = settings else { return findings };
        let mut report = |topic, problem: String| {
            findings.push(Finding { problem, fix: self.advice(topic, Some(&settings)) });
        };
        if settings.debug {
            report(Topic::Debug, "debug mode is on, so error pages reveal the app's code".into());
        }
        if let Some(problem) = self.secret_key_problem(&settings).await {
            report(Topic::SecretKey, problem);
        }
        if !settings.rejected_domains.is_empty() {
            let domains = settings.rejected_domains.join(", ");
            report(Topic::Hosts, format!("the app rejects requests for {domains}"));
        }
        findings.extend(self.uploads(&settings));
        findings
    }

    async fn probe(&self) -> Result<Option<Settings>, Finding> {
        let Some((framework, project)) = &self.check.framework else { return Ok(None) };
        let (manifest, command) = (&self.check.manifest, &self.check.manifest.web.command);
        let is_served = |domain: &&String| manifest.has_web() && !domain.starts_with('*');
        let domains: Vec<_> = manifest.domains().filter(is_served).collect();
        let settings = framework.probe(&self.folder, project, command, &domains, self.env).await;
        settings.map_err(|error| Finding {
            problem: format!("the {framework:?} settings were not checked: {error}"),
            fix: "correct that error; if a start script sets variables, move them to [env]".into(),
        })
    }

    fn advice(&self, topic: Topic, settings: Option<&Settings>) -> String {
        let framework = settings.and(self.check.framework.as_ref()).map(|(it, _)| *it);
        advice::setting(framework, topic, settings.map_or(&[], |it| &it.variables))
    }

    async fn database(&self, settings: Option<&Settings>) -> Option<Finding> {
        let manifest = &self.check.manifest;
        let database = settings.and_then(|it| it.database.as_ref());
        let connect = self.advice(Topic::Database, settings);
        let sqlite = database.filter(|it| it.engine.starts_with("sqlite"));
        let configured = sqlite.map(|it| self.locate(it.name.trim_start_matches("file:").as_ref()));
        let configured = configured.filter(|file| !is_within(file, manifest.volume_dirs()));
        let user = if configured.is_some() { "the app" } else { "the release command" };
        let written = self.check.discarded_databases.first().map(PathBuf::from);
        if let Some(file) = configured.or(written) {
            let problem =
                format!("{user} uses the SQLite database {file:?}, which is not retained");
            let add = if manifest.db.is_some() { "" } else { "add [db] to rung.toml and " };
            let directory = file.parent().unwrap_or(&file);
            let retain = advice::retain("volume", directory, manifest.image.is_some());
            let fix = format!("{add}{connect}; or, to stay on SQLite, {retain}");
            return Some(Finding { problem, fix });
        }
        let has_no_models = settings.is_some() && database.is_none();
        if !self.check.expects_tables || has_no_models || self.has_tables().await? {
            return None;
        }
        let mut problem = "[db] has no tables after the release command".to_owned();
        let fix = match database {
            Some(it) if it.name == manifest.name => {
                "run the migrations in [release] command".into()
            }
            Some(it) => {
                problem += &format!(": the app uses the {} database {:?}", it.engine, it.name);
                format!("{connect}, or remove [db]")
            }
            None => format!("{connect} and migrate in [release] command, or remove [db]"),
        };
        Some(Finding { problem, fix })
    }

    async fn has_tables(&self) -> Option<bool> {
        // `[env]` may have changed the scheme.
        let url = format!("postgres://{}", self.env.get("DATABASE_URL")?.split_once("://")?.1);
        let query = async {
            let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
            // The connection closes when the client is dropped.
            let query = async move { client.simple_query(ANY_TABLE).await };
            futures_util::future::join(query, connection).await.0
        };
        let is_row = |message: &SimpleQueryMessage| matches!(message, SimpleQueryMessage::Row(_));
        let why = match tokio::time::timeout(QUERY_TIMEOUT, query).await {
            Ok(Ok(messages)) => return Some(messages.iter().any(is_row)),
            Ok(Err(error)) => error.as_db_error().map_or(error.to_string(), ToString::to_string),
            Err(_) => format!("no response within {} s", QUERY_TIMEOUT.as_secs()),
        };
        eprintln!("warning: the tables of [db] were not checked: {why}");
        None
    }

    async fn secret_key_problem(&self, settings: &Settings) -> Option<String> {
        let key = &settings.secret_key;
        if key.is_empty() {
            return Some("the app has no secret key".into());
        }
        if self.env.values().any(|value| value == key) {
            return None;
        }
        let has_key =
            |path: &&PathBuf| read_start(&self.root.join(path)).is_some_and(|it| it.contains(key));
        if let Some(path) = settings.sources.iter().find(has_key) {
            let path = self.locate(path);
            return Some(format!(
                "the secret key is in {path:?}, whose readers can forge sessions"
            ));
        }
        let differs = self.probe().await.ok()??.secret_key != *key;
        differs.then(|| "the secret key differs in each process, which invalidates sessions".into())
    }

    /// One finding for the closest directory that contains all discarded uploads.
    fn uploads(&self, settings: &Settings) -> Option<Finding> {
        let manifest = &self.check.manifest;
        let shared = manifest.bucket.as_ref().map_or(&[][..], |bucket| &bucket.dirs);
        let mut lost: BTreeSet<_> = settings.uploads.iter().map(|it| self.locate(it)).collect();
        lost.retain(|path| !is_within(path, shared) && !is_within(path, manifest.volume_dirs()));
        let first = lost.first()?;
        let mut parents = first.ancestors().filter(|it| it.file_name().is_some());
        let common = parents.find(|parent| lost.iter().all(|it| it.starts_with(parent)));
        let directory = common.unwrap_or(first);
        let shown = Path::new(".").join(directory);
        Some(Finding {
            problem: format!("uploads are stored in {shown:?}, which is not retained"),
            fix: advice::retain("files", directory, false),
        })
    }

    /// Resolves a path that may not exist yet. Within the app's folder, the result is relative.
    fn locate(&self, path: &Path) -> PathBuf {
        let mut resolved = self.root.clone();
        for component in path.components() {
            if component == Component::ParentDir {
                resolved.pop();
            } else {
                resolved.push(component);
            }
            resolved = fs::canonicalize(&resolved).unwrap_or(resolved);
        }
        resolved.strip_prefix(&self.folder).unwrap_or(&resolved).to_owned()
    }
}

pub(crate) fn read_start(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_SOURCE_BYTES).read_to_end(&mut bytes).ok()?;
    Some(rung_bundle::text::decode_lossy(&bytes).0)
}

fn is_within(path: &Path, directories: &[String]) -> bool {
    directories.iter().any(|directory| path.starts_with(directory))
}
