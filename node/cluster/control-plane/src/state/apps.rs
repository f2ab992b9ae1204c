//! Apps: their releases, how many processes they should have, and where those are.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::{Consistency, Manifest};
use rung_proto::{Digest, InstanceId, NodeId, Prefix, Role};
use serde::{Deserialize, Serialize};

use super::{CronRecord, State};
use crate::state::bindings::{ByRole, verifier_fields};
use crate::state::copy_on_write::CopyOnWrite;
use crate::state::passwords::PasswordChange;
use crate::state::release_history::ReleaseHistory;

/// Bounds between which the cluster chooses how many processes of a kind there are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Scale {
    pub min: u32,
    pub max: u32,
    /// How long a job may wait; 0 for web processes.
    #[serde(default)]
    pub target_wait_ms: u64,
}

/// The worker processes of one name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WorkerRecord {
    /// How many are wanted now.
    pub want: u32,
    /// Who chooses that: the cluster within these bounds, or nobody but people.
    #[serde(default)]
    pub scale: Option<Scale>,
    /// Whether the autoscaler made the last change of `want`. Surplus workers are then retired
    /// rather than drained.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub autoscaled: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discovered: Option<DiscoveredQueues>,
}

/// The queues that a worker without a `queue` setting was seen to consume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiscoveredQueues {
    /// The release and the variables that it ran with. Either can change its queues.
    pub release: u32,
    pub env_version: u64,
    pub names: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReleaseRecord {
    pub digest: Digest,
    pub size: u64,
    pub manifest: Manifest,
    pub created_ms: u64,
    /// The results of `[build]`, by platform.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<String, BuildRecord>,
    /// The cluster format at the time of its deploy. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<u32>,
    /// The stores that override the app's own variables without a section, because they did before
    /// format 21. `None` until then; see [`crate::state::store_variables`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub legacy_stores: Option<BTreeSet<Role>>,
    /// The stores that it uses without a section, if it sets none of their variables. They are
    /// fixed at its deploy. `None` before format 22, when it used any store with the app's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub implicit_stores: Option<BTreeSet<Role>>,
    /// The static files that a purge has withdrawn, relative to `[static] dir`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub withdrawn: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BuildRecord {
    /// The builder, which has the cache for the next build.
    pub node: NodeId,
    /// The top one first.
    pub layers: Vec<Digest>,
}

impl ReleaseRecord {
    /// A release that has not been built.
    pub fn new(digest: Digest, size: u64, manifest: Manifest, created_ms: u64) -> Self {
        Self {
            digest,
            size,
            manifest,
            created_ms,
            builds: BTreeMap::new(),
            format: None,
            legacy_stores: None,
            implicit_stores: None,
            withdrawn: BTreeSet::new(),
        }
    }

    /// What its processes run in on a platform, the top layer first. Empty if it needs a build
    /// and has none for that platform.
    pub fn layers(&self, platform: &str) -> Vec<Digest> {
        match (&self.manifest.build, &self.manifest.image) {
            (Some(_), _) => {
                self.builds.get(platform).map(|it| it.layers.clone()).unwrap_or_default()
            }
            (None, Some(image)) => image.layers().collect(),
            (None, None) if self.manifest.project.is_some() => {
                self.manifest.image_layers().collect()
            }
            (None, None) => vec![self.digest],
        }
    }

    /// Every stored bundle and layer that it needs.
    pub fn digests(&self) -> impl Iterator<Item = Digest> {
        let built = self.builds.values().flat_map(|build| build.layers.iter().copied());
        let image = self.manifest.image_layers();
        std::iter::once(self.digest).chain(image).chain(built)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AppRecord {
    pub name: String,
    pub releases: BTreeMap<u32, ReleaseRecord>,
    /// The release that a deploy last finished with; none while the first is on its way.
    pub current: Option<u32>,
    /// The release that each data center should run. One that is not listed
    /// runs `current`.
    #[serde(default)]
    pub targets: BTreeMap<String, u32>,
    /// Web processes that are wanted now.
    pub web: u32,
    /// Who chooses their number: the cluster within these bounds, or nobody but people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web_scale: Option<Scale>,
    /// The percentage of requests by data center, which autoscaled web processes follow.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub traffic: BTreeMap<String, u32>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub workers: BTreeMap<String, WorkerRecord>,
    /// Rises with every change of the app's variables.
    #[serde(default)]
    pub env_version: u64,
    /// Names of the variables and when each was set; the values are secret.
    #[serde(default)]
    pub env_names: BTreeMap<String, u64>,
    /// Password verifiers for the roles that it has used and that have no store of their own.
    #[serde(flatten, with = "verifier_fields")]
    pub verifiers: ByRole,
    /// See [`crate::state::redis_urls`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_bare_cache_url: bool,
    /// Being taken down: wants no instance any more.
    #[serde(default)]
    pub removing: bool,
    /// Set for a preview: when it is removed with its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// The highest number that a release had, also one that was forgotten.
    #[serde(default)]
    pub last_release: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged_env: Option<StagedEnv>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cron: BTreeMap<String, CronRecord>,
    /// Load balancers respond with 503 instead of forwarding its requests. Its processes run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maintenance: bool,
    /// The client networks that get 403. Since format 18.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub blocked: BTreeSet<Prefix>,
    /// See [`crate::state::customer_domains`].
    #[serde(default, skip_serializing_if = "CopyOnWrite::is_default")]
    pub domains: CopyOnWrite<BTreeSet<String>>,
    /// Set by a restore: its workers and cron jobs do not run until an operator resumes them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Set while a restore replaces its data, and after one that failed midway: nothing of it runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restoring: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub history: ReleaseHistory,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_change: Option<PasswordChange>,
    /// The log index at which a restore last emptied its cache. Since format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_epoch: Option<u64>,
    /// Set if it spanned data centers when the cluster reached format 19. It then keeps the
    /// earlier defaults until its manifest chooses, because the new ones could slow it down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_local_defaults: bool,
    /// The data center in whose region its primaries, cache, workers and cron jobs belong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    #[serde(default, skip_serializing_if = "super::regions::Relocation::is_default")]
    pub relocation: super::regions::Relocation,
    /// What its web instances last returned for its page. Since format 21.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<rung_api::page::PageResult>,
    /// By worker, with an empty name for the web process. Since format 22.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own_files: BTreeMap<String, super::OwnFiles>,
    /// The last release with static files whose rollout was rolled back, and its number. Pages that
    /// it served still request those files. Since format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<(u32, Box<ReleaseRecord>)>,
}

/// The variables of a running deploy. Only its release has them, until that becomes current.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StagedEnv {
    pub release: u32,
    pub version: u64,
}

impl AppRecord {
    /// The default read level on `DATABASE_URL`.
    pub fn consistency(&self) -> Consistency {
        let manifest = self.manifest();
        match manifest.and_then(|manifest| manifest.db?.consistency) {
            Some(chosen) => chosen,
            // A job must find the row that it is about.
            None if manifest.is_some_and(|it| it.queues().is_some()) => Consistency::Current,
            None if self.keeps_local_defaults
                && manifest.is_none_or(|it| it.web.serve.is_none()) =>
            {
                Consistency::Session
            }
            None => Consistency::Current,
        }
    }

    /// The `[files]` section of the current release, unless it names an outside service.
    pub fn bucket(&self) -> Option<&rung_bundle::manifest::Bucket> {
        self.current_manifest()?.local_bucket()
    }

    /// The quota of its bucket. A bucket outlives its `[files]` section, and then has the quota of
    /// the newest release with one.
    pub fn bucket_quota(&self) -> Option<u64> {
        let current = self.current.and_then(|number| self.releases.get(&number));
        let mut releases = current.into_iter().chain(self.releases.values().rev());
        releases.find_map(|release| release.manifest.local_bucket())?.quota
    }

    /// The version of the variables that a release runs with.
    pub fn env_version_of(&self, release: u32) -> u64 {
        let staged = self.staged_env.filter(|staged| staged.release == release);
        staged.map_or(self.env_version, |staged| staged.version)
    }

    /// Its kinds of processes: the web processes, which have no name, and its workers.
    pub fn processes(&self) -> impl Iterator<Item = Option<&str>> {
        std::iter::once(None).chain(self.workers.keys().map(|name| Some(name.as_str())))
    }

    /// How many processes of a kind there should be now, wherever they run.
    pub fn want(&self, process: Option<&str>) -> u32 {
        match process {
            _ if self.removing || self.is_held(process) => 0,
            _ if self.is_task(process) => self.is_deploying().into(),
            None if self.has_single_web_process() => self.web.min(1),
            None => self.web,
            Some(name) => self.workers.get(name).map_or(0, |worker| worker.want),
        }
    }

    /// The bounds within which the cluster chooses that number; none where it does not.
    pub fn scale(&self, process: Option<&str>) -> Option<Scale> {
        match process {
            None => self.web_scale,
            Some(name) => self.workers.get(name).and_then(|worker| worker.scale),
        }
    }

    /// The queues that autoscaling watches for a worker: the configured names and patterns, or
    /// else the discovered names, or else the worker's name.
    pub fn watched_queues<'a>(&'a self, worker: &'a str) -> Vec<&'a str> {
        if let Some(configured) = self.configured_queues(worker) {
            return configured.iter().map(String::as_str).collect();
        }
        let discovered = self.workers.get(worker).and_then(|record| record.discovered.as_ref());
        match discovered.filter(|discovered| !discovered.names.is_empty()) {
            Some(discovered) => discovered.names.iter().map(String::as_str).collect(),
            None => vec![worker],
        }
    }

    /// A worker's `queue` setting in the current release, if it has one.
    pub fn configured_queues(&self, worker: &str) -> Option<&[String]> {
        self.manifest()?.workers.get(worker)?.configured_queues(worker)
    }

    /// Whether a release has processes of a kind.
    pub fn has(&self, release: u32, process: Option<&str>) -> bool {
        self.releases.get(&release).is_some_and(|release| match process {
            None => release.manifest.has_web(),
            Some(name) => release.manifest.workers.contains_key(name),
        })
    }

    /// The release that a data center should run, if any.
    pub fn target(&self, dc: &str) -> Option<u32> {
        if self.removing || self.restoring {
            return None;
        }
        self.targets.get(dc).copied().or(self.current)
    }

    /// The manifest of the current release, or of the newest while there is none.
    pub fn manifest(&self) -> Option<&Manifest> {
        let release = match self.current {
            Some(current) => self.releases.get(&current),
            None => self.releases.values().next_back(),
        };
        release.map(|release| &release.manifest)
    }

    pub fn current_manifest(&self) -> Option<&Manifest> {
        self.current.and_then(|_| self.manifest())
    }

    /// What it asked of its cache, if it has one, and what its password is checked against.
    pub fn cache(&self) -> Option<(rung_bundle::Cache, &str)> {
        let verifier = self.verifiers.get(&Role::Cache)?;
        Some((self.manifest()?.cache?, verifier))
    }

    /// The releases whose files are stored, by number. Only those in `releases` can run.
    pub fn stored_releases(&self) -> BTreeMap<u32, &ReleaseRecord> {
        let rolled_back = self.rolled_back.iter().map(|(number, release)| (*number, &**release));
        rolled_back.chain(self.releases.iter().map(|(number, it)| (*number, it))).collect()
    }

    /// The number that the next release gets; none has it twice.
    pub fn next_release(&self) -> u32 {
        let newest = self.releases.keys().next_back().copied().unwrap_or(0);
        newest.max(self.last_release).saturating_add(1)
    }

    /// Whether a release is current or the target of a data center.
    pub fn runs(&self, release: u32) -> bool {
        self.current == Some(release) || self.targets.values().any(|target| *target == release)
    }

    /// Whether requests for a domain and one of these paths go to this app, or will once what
    /// is on its way is there. No path stands for all that nobody else names.
    pub(crate) fn claims(&self, domain: &str, paths: &[String]) -> bool {
        let newest = self.releases.keys().next_back().copied();
        self.domains.contains(domain)
            || self.releases.iter().any(|(number, release)| {
                let (manifest, own) = (&release.manifest, release.manifest.paths());
                let has_path = own.is_empty() && paths.is_empty()
                    || own.iter().any(|path| paths.contains(path));
                (self.runs(*number) || newest == Some(*number))
                    && has_path
                    && manifest.domains().any(|own| own == domain)
            })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InstanceRecord {
    pub id: InstanceId,
    pub app: String,
    pub release: u32,
    pub env_version: u64,
    pub node: NodeId,
    /// Which worker it is; a web process has no name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<String>,
    /// Set once it should finish what it has and end.
    #[serde(default)]
    pub drain: bool,
    /// Set with `drain` when the autoscaler scales a worker in: it has up to a day to exit,
    /// instead of its `drain_timeout`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retiring: bool,
    pub placed_ms: u64,
    /// The index of the entry that last changed this record.
    #[serde(default)]
    pub changed: u64,
    /// The instance that a move started as its replacement. The move ends when either one drains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<InstanceId>,
    /// The start of the last move that it took part in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_ms: Option<u64>,
}

/// The role that the processes of a kind run by.
pub fn role_of(process: Option<&str>) -> Role {
    match process {
        None => Role::Web,
        Some(_) => Role::Worker,
    }
}

impl InstanceRecord {
    pub(crate) fn describe_move(&self, to: NodeId, state: &State) -> String {
        let what = match &self.process {
            None => format!("a web process of {}", self.app),
            Some(name) => format!("a worker of {}/{name}", self.app),
        };
        format!("move {what} from {} to {}", state.node_name(self.node), state.node_name(to))
    }

    /// The role that it runs by.
    pub fn role(&self) -> Role {
        role_of(self.process.as_deref())
    }
}
