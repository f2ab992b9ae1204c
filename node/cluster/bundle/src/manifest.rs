//! `rung.toml`, the contract between an app and the cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use rung_proto::run::RunKind;
use rung_proto::{Code, Failure, Role};
use serde::{Deserialize, Serialize};
use toml::Spanned;

use crate::text;
use reader::Reader;

mod backlog;
mod bucket;
mod cache;
mod db;
mod env;
mod files;
mod image;
mod limits;
mod metrics;
pub mod project;
mod proxy;
mod random;
mod reader;
mod redis;
mod routing;
mod runs;
mod services;
mod stores;
mod volume;
mod web;
mod workers;

pub use bucket::{Bucket, ExternalBucket};
pub use cache::{Cache, CacheScope, Eviction};
pub use db::{Consistency, Db, TransactionPool};
pub use env::{EnvRef, MAX_VARIABLE_BYTES, MAX_VARIABLES, ResolveError, UrlPart, check_variable};
pub use files::{FileRules, Files};
pub use image::{Container, Healthcheck, Image, signal};
pub use limits::ResourceLimits;
pub use metrics::MAX_METRICS;
pub use proxy::Proxy;
pub use redis::Redis;
pub use routing::{Balance, Rate, Routing, check_domain};
pub use rung_api::PlannedMount;
pub use runs::{Build, CronJob, RunLimits, Task};
pub use services::{Service, ServiceLink};
pub use stores::{LinkedStore, SharedStores, StoreLink, check_database_name};
pub use volume::Volume;
pub use web::{Serve, Strategy, Web};
pub use workers::{MAX_WORKERS, Queue, Worker};

/// Its name in an app's folder.
pub const FILE_NAME: &str = "rung.toml";
/// Longest manifest, in bytes.
pub const MAX_BYTES: usize = 64 * 1024;
/// Most instances that one app may ask for.
pub const MAX_INSTANCES: u32 = 1000;

/// Most replicas of a database: a group has five voters at most.
pub const MAX_REPLICAS: u32 = 4;
const DEFAULT_REPLICAS: u32 = 2;
const MAX_COMMAND_BYTES: usize = 4096;
const MAX_BUFFER: u64 = 64 << 30;

/// What an app asks for, as it is stored in the control state. A field that is
/// added later needs a serde default.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// Unique in the cluster: `[a-z0-9-]`, 1 to 63 bytes, no hyphen at either end.
    pub name: String,
    /// The host name whose requests go to this app, in lower case, without a
    /// final dot. Empty if the app has no web processes and names no domain.
    pub domain: String,
    /// Its other domains; `*.` stands for one label.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Its web processes.
    pub web: Web,
    /// Plain variables for every process of the app.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The database it uses, if it asks for one.
    #[serde(default)]
    pub db: Option<Db>,
    /// `[db] login`: the login of its processes. The release command always connects as the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub db_login: Option<String>,
    /// Whether `[db] login` names the owner, who bypasses policies. `db_login` is then `None`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub db_login_is_owner: bool,
    /// Attached stores, further databases, and who may attach its stores. Since format 22.
    #[serde(default, skip_serializing_if = "SharedStores::is_empty")]
    pub stores: SharedStores,
    /// Its cache, if it asks for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<Cache>,
    /// Its durable Redis.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<Redis>,
    /// Its queues, if it says more of them than that workers need them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<Queue>,
    /// Its worker processes by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub workers: BTreeMap<String, Worker>,
    /// Whether balancers keep what its responses say is for everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cdn: Option<Cdn>,
    /// Files that balancers and edges give out without a process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Files>,
    /// Queries of its database that give numbers, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metrics: BTreeMap<String, String>,
    /// The lengths of the secrets that `ctl deploy` generates if they are unset.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env_random: BTreeMap<String, u8>,
    /// The variables without which `ctl deploy` refuses to start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_required: Vec<String>,
    /// Variables that take their value from another variable.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env_refs: BTreeMap<String, EnvRef>,
    /// The private services that it calls, by variable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, ServiceLink>>,
    /// How long after this deploy the app and its data are removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// How the cluster builds the source. Without it, the bundle runs as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<Build>,
    /// The command that runs once per deploy, before any new process starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Task>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cron: BTreeMap<String, CronJob>,
    /// The limits of `ctl run`, if the manifest sets any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunLimits>,
    /// The root file system that processes see instead of the node's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Image>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Volume>,
    /// The section `[files]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<Bucket>,
    /// The key `sandbox`. Older nodes reject it even if it is `false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<bool>,
    /// The key `persist_files`. Since format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persist_files: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Box<project::Project>>,
}

impl Manifest {
    /// Whether its processes are isolated from the node's files and from other apps' ports.
    pub fn is_sandboxed(&self) -> bool {
        self.sandbox == Some(true)
    }

    /// Its settings as a container, if its image runs as one.
    pub fn container(&self) -> Option<&Container> {
        self.image.as_ref()?.container.as_deref()
    }

    /// Whether a lone instance keeps its data files. A Compose service gets a fresh container.
    pub fn persists_files(&self) -> bool {
        self.persist_files != Some(false) && self.project.is_none()
    }

    /// Whether the app has web processes.
    pub fn has_web(&self) -> bool {
        self.web.has_processes()
    }

    /// How a deploy replaces the web processes (`None`) or the workers of a name.
    pub fn strategy(&self, process: Option<&str>) -> Strategy {
        match process {
            _ if self.mounts_volume(process) => Strategy::Replace,
            None => self.web.strategy,
            Some(name) => self.workers.get(name).map(|it| it.strategy).unwrap_or_default(),
        }
    }

    /// The limits of a run, or `None` if the manifest has no such run.
    pub fn run_limits(&self, kind: &RunKind) -> Option<RunLimits> {
        Some(match kind {
            RunKind::Build { .. } => self.build.as_ref()?.limits,
            RunKind::Release => self.release.as_ref().map_or(runs::RELEASE_DEFAULTS, |t| t.limits),
            RunKind::Cron { name } => self.cron.get(name)?.task.limits,
            RunKind::Console | RunKind::ServiceConsole { .. } => {
                self.run.unwrap_or(runs::CONSOLE_DEFAULTS)
            }
        })
    }

    /// The queues that the app needs, if any.
    pub fn queues(&self) -> Option<Queue> {
        let is_implied = !self.workers.is_empty() && self.project.is_none();
        self.queue.or_else(|| (is_implied && !self.attaches(Role::Queue)).then(Queue::default))
    }

    /// Its bucket, if the cluster stores it.
    pub fn local_bucket(&self) -> Option<&Bucket> {
        self.bucket.as_ref().filter(|bucket| bucket.external.is_none())
    }

    /// Whether the app connects to a role as a client, and so needs credentials for it.
    pub fn uses(&self, role: Role) -> bool {
        match role {
            Role::Db => self.db.is_some(),
            Role::Queue => self.queues().is_some(),
            Role::Cache => self.cache.is_some(),
            Role::Redis => self.redis.is_some(),
            Role::Files => self.local_bucket().is_some(),
            _ => false,
        }
    }

    /// The format that a cluster must have for this, or 1 if the previous release knows all of it.
    /// Its nodes refuse unknown keys of a `rung.toml`, and drop them from a record.
    pub fn format(&self) -> u32 {
        let has_origins = self.bucket.as_ref().is_some_and(|it| !it.origins.is_empty());
        let rules = self.files.as_ref().and_then(|it| it.rules.as_ref());
        let is_new = rules.is_some_and(|it| !it.except.is_empty())
            || self.persist_files.is_some()
            || self.db_login_is_owner
            || has_origins;
        if is_new || !self.stores.is_empty() { 22 } else { 1 }
    }
}

/// How the responses of an app are cached. What is kept, and for how long, the responses say.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Cdn {}

/// A fixed number of instances, or bounds for the autoscaler.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Instances {
    pub min: u32,
    /// At least `min`.
    pub max: u32,
}

impl Instances {
    /// Exactly `count`.
    pub fn fixed(count: u32) -> Self {
        Self { min: count, max: count }
    }

    /// Whether the autoscaler has a choice.
    pub fn is_range(self) -> bool {
        self.min != self.max
    }
}

impl fmt::Display for Instances {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_range() { write!(f, "{}..{}", self.min, self.max) } else { self.min.fmt(f) }
    }
}

impl FromStr for Instances {
    type Err = String;

    /// Reads `N` or `A..B`, both ends included.
    fn from_str(text: &str) -> Result<Self, String> {
        let error = || {
            format!(
                "expected a number or a range such as \"2..8\" up to {MAX_INSTANCES}, got {:?}",
                text.chars().take(40).collect::<String>()
            )
        };
        let number = |digits: &str| -> Result<u32, String> {
            let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
            let value: u32 =
                if plain { digits.parse().map_err(|_| error())? } else { MAX_INSTANCES + 1 };
            if value > MAX_INSTANCES { Err(error()) } else { Ok(value) }
        };
        let (min, max) = match text.split_once("..") {
            Some((min, max)) => (number(min)?, number(max)?),
            None => (number(text)?, number(text)?),
        };
        if min > max { Err(error()) } else { Ok(Self { min, max }) }
    }
}

/// Why a manifest is not usable, and where.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("rung.toml{}: {message}", .line.map(|line| format!(" line {line}")).unwrap_or_default())]
pub struct ManifestError {
    /// One-based; absent when the error belongs to no line.
    pub line: Option<usize>,
    pub message: String,
}

impl From<ManifestError> for Failure {
    fn from(error: ManifestError) -> Self {
        Failure::new(Code::InvalidManifest, "the manifest cannot be used")
            .because(error)
            .next("correct rung.toml and deploy again")
    }
}

/// The file as it is written, before its values are checked.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawManifest {
    /// `ctl deploy --environment` applies these.
    #[serde(rename = "environment")]
    _environments: Option<BTreeMap<String, BTreeMap<String, serde::de::IgnoredAny>>>,
    name: Spanned<String>,
    domain: Option<Spanned<routing::Texts>>,
    web: Option<Spanned<web::RawWeb>>,
    #[serde(default)]
    env: env::RawEnv,
    services: Option<services::RawServices>,
    expires: Option<Spanned<String>>,
    sandbox: Option<bool>,
    persist_files: Option<bool>,
    build: Option<runs::RawBuild>,
    release: Option<runs::RawRelease>,
    #[serde(default)]
    cron: runs::RawCronJobs,
    run: Option<runs::RawRun>,
    image: Option<image::RawImage>,
    project: Option<project::Project>,
    volume: Option<volume::RawVolume>,
    db: Option<db::RawDb>,
    cache: Option<cache::RawCache>,
    redis: Option<redis::RawRedis>,
    #[serde(default)]
    worker: workers::RawWorkers,
    queue: Option<workers::RawQueue>,
    cdn: Option<RawCdn>,
    #[serde(rename = "static")]
    files: Option<files::RawFiles>,
    #[serde(rename = "files")]
    bucket: Option<Spanned<bucket::RawBucket>>,
    #[serde(default)]
    metrics: metrics::RawMetrics,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawCdn {}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a number or a range such as \"2..8\"")]
enum RawInstances {
    Fixed(u32),
    Text(String),
}

/// Reads and checks the bytes of a `rung.toml`, as any editor saves it.
///
/// # Errors
/// See [`parse_manifest`].
pub fn read_manifest(bytes: &[u8]) -> Result<Manifest, ManifestError> {
    check_length(bytes.len())?;
    let text = text::decode(bytes)
        .map_err(|error| ManifestError { line: Some(error.line), message: error.what() })?;
    parse_manifest(&text)
}

fn check_length(length: usize) -> Result<(), ManifestError> {
    if length <= MAX_BYTES {
        return Ok(());
    }
    let message = format!("{length} bytes is more than the limit of {MAX_BYTES}");
    Err(ManifestError { line: None, message })
}

/// Reads and checks the text of a `rung.toml`.
///
/// # Errors
/// Names the line and what is wrong with it. Sections of tiers that this version
/// does not have are errors, since an app that asked for a database must not
/// start without one.
pub fn parse_manifest(text: &str) -> Result<Manifest, ManifestError> {
    check_length(text.len())?;
    let reader = Reader(text);
    let mut root = toml::de::DeTable::parse(text).map_err(|error| reader.error(&error))?;
    let stores = stores::take(reader, root.get_mut())?;
    let raw = RawManifest::deserialize(toml::de::Deserializer::from(root));
    let mut raw = raw.map_err(|error| reader.error(&error))?;
    let at = |offset: usize, message: String| ManifestError {
        line: Some(line_of(text, offset)),
        message,
    };
    reader.read(&raw.name, |name| check_name(name))?;
    let whole = |message: &str| ManifestError { line: None, message: message.to_owned() };
    let has_background = !raw.worker.is_empty() || !raw.cron.is_empty() || raw.project.is_some();
    let (has_static, has_image) = (raw.files.is_some(), raw.image.is_some());
    let is_private = raw.web.as_ref().is_some_and(|web| web.get_ref().private == Some(true));
    let (domain, aliases) = match &raw.domain {
        Some(domain) => routing::domains(text, domain)?,
        None if is_private => Default::default(),
        None if raw.web.is_some() || (has_static && !has_background) => {
            return Err(whole("missing field `domain`, or [web] private = true"));
        }
        None => Default::default(),
    };
    if raw.web.is_none() && !has_static && !has_background {
        return Err(whole(
            "the app runs nothing; add [web], [static], [worker.NAME] or [cron.NAME]",
        ));
    }
    if has_image && raw.build.is_some() {
        return Err(whole("an image is deployed unmodified; remove [build]"));
    }
    let web = raw.web.map_or_else(|| Ok(Web::absent()), |web| web::web(reader, web, has_static))?;
    let has_processes = has_background || web.has_processes();
    let env_random = random::take(reader, &mut raw.env)?;
    let env_required = random::take_required(reader, &mut raw.env)?;
    let (env, env_refs) = env::env(reader, raw.env)?;
    let has_database = raw.db.is_some() || stores.links.contains_key("db");
    let metrics = metrics::metrics(text, raw.metrics, has_database)?;
    let db_login =
        raw.db.as_ref().map_or(Ok(None), |db| db::login_of(reader, db, raw.name.get_ref()))?;
    let db_login_is_owner = db_login.as_ref() == Some(raw.name.get_ref());
    let db = raw.db.map(|db| {
        db::db_of(&db, db::limits_of(reader, &db)?).map_err(|(offset, message)| at(offset, message))
    });
    let mut manifest = Manifest {
        bucket: None,
        project: None,
        volume: None,

        name: raw.name.into_inner(),
        sandbox: raw.sandbox,
        persist_files: raw.persist_files,
        domain,
        aliases,
        web,
        env,
        env_random,
        env_required,
        env_refs,
        services: raw.services.map(|raw| services::links(reader, &raw)).transpose()?,
        ttl_ms: reader.lifetime(&raw.expires)?,
        db: db.transpose()?,
        db_login: db_login.filter(|_| !db_login_is_owner),
        db_login_is_owner,
        stores,
        cache: raw.cache.map(|raw| cache::cache(text, raw)).transpose()?,
        redis: raw.redis.map(|raw| redis::redis(reader, &raw)).transpose()?,
        queue: raw.queue.map(|raw| workers::queue(text, raw)).transpose()?,
        workers: workers::workers(text, raw.worker)?,
        cdn: raw.cdn.map(|RawCdn {}| Cdn {}),
        files: raw
            .files
            .map(|raw| files::files(reader, &raw, has_processes, has_image))
            .transpose()?,
        metrics,
        build: raw.build.map(|raw| runs::build(reader, raw)).transpose()?,
        release: raw.release.map(|raw| runs::release(reader, raw)).transpose()?,
        cron: runs::cron_jobs(reader, raw.cron)?,
        run: raw.run.map(|raw| runs::run(reader, &raw)).transpose()?,
        image: raw.image.map(|raw| image::image(reader, raw)).transpose()?,
    };
    if let Some(raw) = &raw.bucket {
        manifest.bucket = Some(bucket::bucket(reader, raw, &manifest.hosts(), has_image)?);
    }
    manifest.volume = raw.volume.map(|raw| volume::volume(reader, &raw, &manifest)).transpose()?;
    raw.project.map(|project| manifest.add_project(project)).transpose()?;
    manifest.check_static()?;
    manifest.check_service()?;
    manifest.check_backlogs()?;
    manifest.check_stores()?;
    Ok(manifest)
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn line_of(text: &str, offset: usize) -> usize {
    let before = text.as_bytes().get(..offset).unwrap_or(text.as_bytes());
    1 + before.iter().filter(|byte| **byte == b'\n').count()
}

fn instances_of(raw: &RawInstances) -> Result<Instances, String> {
    match raw {
        RawInstances::Fixed(count) => count.to_string().parse(),
        RawInstances::Text(text) => text.parse(),
    }
}

/// Parses a duration of at most one hour.
fn parse_duration(text: &str) -> Result<Duration, rung_duration::ParseError> {
    rung_duration::parse_in(text, Duration::ZERO..=rung_duration::HOUR)
}

/// Reads a size as manifests have it: `512KB`, `64MB` or `1GB`, at most [`MAX_BUFFER`].
///
/// # Errors
/// Says what a size looks like.
pub fn parse_size(text: &str) -> Result<u64, String> {
    plain_size(text).filter(|size| *size <= MAX_BUFFER).ok_or_else(|| {
        format!(
            "expected a size such as \"512KB\", \"64MB\" or \"1GB\" up to 64 GB, got {:?}",
            text.chars().take(40).collect::<String>()
        )
    })
}

/// Parses a whole number of `KB`, `MB`, `GB` or `TB`, which are powers of 1024.
pub fn size_in_bytes(text: &str) -> Option<u64> {
    [("KB", 10), ("MB", 20), ("GB", 30), ("TB", 40)].into_iter().find_map(|(unit, power)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(1 << power)
    })
}

/// Unlike a node's options, a manifest allows no sign.
fn plain_size(text: &str) -> Option<u64> {
    size_in_bytes(text).filter(|_| !text.starts_with('+'))
}

/// Whether a name can be an app's: a label of RFC 1123, in lower case only. Such a
/// name is also safe as a file name.
///
/// # Errors
/// Says what a name looks like.
pub fn check_name(name: &str) -> Result<(), String> {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let shape = (1..=63).contains(&name.len()) && name.bytes().all(allowed);
    if shape && !name.starts_with('-') && !name.ends_with('-') {
        return Ok(());
    }
    Err(format!(
        "a name must have 1 to 63 characters (a-z, 0-9 and '-') and cannot start or end with '-'; \
         got {:?}",
        name.chars().take(80).collect::<String>()
    ))
}

fn check_command(command: &str) -> Result<(), String> {
    if command.trim().is_empty() {
        return Err("the command is empty".into());
    }
    if command.len() > MAX_COMMAND_BYTES {
        return Err(format!("a command can have at most {MAX_COMMAND_BYTES} bytes"));
    }
    if command.contains(|c: char| c.is_control()) {
        return Err("a command must be one line without control characters".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
