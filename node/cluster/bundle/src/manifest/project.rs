//! `[project]`: the services of a Compose project. `ctl deploy` generates the section.
//!
//! One service is the app's web process, and the others are its workers. Whatever can contain a
//! secret is not in the manifest: each service names a sealed variable with its [`Execution`].

mod execution;
mod sensitive;

use std::collections::{BTreeMap, BTreeSet};

pub use execution::{
    CAPABILITIES, Completion, ContainerOptions, Execution, Login, Mount, MountSource, STAGING,
    staged_volume,
};
use rung_proto::run::RunKind;
use rung_proto::{Digest, Role};
pub use sensitive::{is_data_file, is_secret_name, secret_in};
use serde::{Deserialize, Serialize};

use super::{
    Container, Image, Instances, MAX_INSTANCES, MAX_WORKERS, Manifest, ManifestError,
    ResourceLimits, Strategy, Volume, Web, Worker,
};
use crate::archive::check_path;

/// The start of the names of sealed variables. Users cannot set such names.
pub const SEALED_PREFIX: &str = "RUNG_SERVICE_";
/// The part of the app's volume that has a directory for each named volume.
pub const NAMED_VOLUMES: &str = "/volumes/";
const MAX_TIMEOUT_MS: u64 = 86_400_000;

/// The host names of a service in each of its networks.
pub type Networks = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Project {
    /// The service that is the web process.
    pub web: Option<String>,
    pub services: BTreeMap<String, Service>,
    pub stores: BTreeMap<String, Store>,
    /// The service and the port of each domain that does not lead to `[web] port`.
    pub routes: BTreeMap<String, (String, u16)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declared: Option<Declared>,
}

/// What the leader must know of the Compose files to protect data. It never restarts a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Declared {
    /// The variables and optional files that they read, and whether each was supplied.
    pub inputs: BTreeMap<String, bool>,
    /// The service and the target of each mount that `[compose] accept` drops.
    pub omitted_mounts: BTreeSet<(String, String)>,
    /// The same for writable files that `[compose.paths]` does not list. They are copies.
    pub writable_files: BTreeSet<(String, String)>,
    /// The identities of each named volume by its key, the most specific one first.
    pub volumes: BTreeMap<String, Vec<String>>,
    /// The directory in [`NAMED_VOLUMES`] of each identity, past ones too. The leader sets it.
    pub directories: BTreeMap<String, String>,
}

/// The key of the named volume that contains a directory of the app's volume.
pub fn volume_key(dir: &str) -> Option<&str> {
    dir.strip_prefix(NAMED_VOLUMES)?.split('/').next()
}

/// A service that runs as a container.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    pub layers: Vec<Digest>,
    /// A layer with the project's files that it mounts.
    pub files: Option<Digest>,
    /// Directories of the app's volume.
    pub volumes: Vec<String>,
    /// The first port that has a domain.
    pub port: Option<u16>,
    pub instances: u32,
    pub limits: ResourceLimits,
    pub networks: Networks,
    /// The services that a deploy starts first, and whether each must be healthy or complete.
    pub depends_on: BTreeMap<String, bool>,
    /// It runs to completion in each deploy.
    pub is_task: bool,
    pub start_timeout_ms: u64,
    pub stop_timeout_ms: u64,
    /// The variable with its [`Execution`]. The leader sets it.
    pub sealed: String,
}

/// A service that is one of the app's stores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Store {
    pub role: Role,
    pub port: u16,
    pub networks: Networks,
    /// The version of PostgreSQL that its image has.
    pub major: Option<u32>,
    /// The variable with its [`Login`]. The leader sets it.
    #[serde(default)]
    pub sealed: String,
}

/// The start of each line that a service writes to the app's log.
pub fn log_prefix(service: &str) -> String {
    format!("{service} | ")
}

impl Service {
    pub fn all_layers(&self) -> impl Iterator<Item = Digest> {
        self.files.iter().chain(&self.layers).copied()
    }

    /// Whether a running instance of one is also an instance of the other.
    pub fn runs_like(&self, other: &Self) -> bool {
        let (instances, depends_on) = (other.instances, other.depends_on.clone());
        !self.is_task && Self { instances, depends_on, ..self.clone() } == *other
    }

    /// The directory of the app's volume behind one of its mounts.
    pub fn volume_of(&self, mount: &Mount) -> Option<&String> {
        let MountSource::Volume { index, .. } = mount.source else { return None };
        self.volumes.get(index)
    }

    fn is_valid(&self) -> bool {
        let is_path = |it: &String| it.strip_prefix('/').is_some_and(|it| check_path(it).is_ok());
        (1..=Image::MAX_LAYERS).contains(&self.all_layers().count())
            && self.volumes.iter().all(is_path)
            && self.instances <= MAX_INSTANCES
            && self.start_timeout_ms.max(self.stop_timeout_ms) <= MAX_TIMEOUT_MS
    }
}

impl Project {
    /// The service of the web process (`None`) or of a worker.
    pub fn service_of(&self, process: Option<&str>) -> Option<(&str, &Service)> {
        let (name, service) = self.services.get_key_value(process.or(self.web.as_deref())?)?;
        (self.process_of(name) == process).then_some((name, service))
    }

    pub fn process_of<'a>(&self, service: &'a str) -> Option<&'a str> {
        Some(service).filter(|it| self.web.as_deref() != Some(it))
    }

    /// The services and stores that have a host name in one of these networks.
    pub fn find<'a>(
        &'a self,
        host: &'a str,
        from: &'a Networks,
    ) -> impl Iterator<Item = &'a String> {
        let services = self.services.iter().map(|(name, it)| (name, &it.networks));
        let all = services.chain(self.stores.iter().map(|(name, it)| (name, &it.networks)));
        let matches = move |it: &Networks| {
            from.keys().filter_map(|key| it.get(key)).any(|it| it.contains(host))
        };
        all.filter(move |(_, networks)| matches(networks)).map(|(name, _)| name)
    }

    /// The services that have a domain, and all on which they depend.
    pub fn serving(&self) -> BTreeSet<&str> {
        let public = self.web.iter().chain(self.routes.values().map(|(name, _)| name));
        let (mut pending, mut all) = (Vec::from_iter(public), BTreeSet::new());
        while let Some(name) = pending.pop() {
            if all.insert(name.as_str()) {
                pending.extend(
                    self.services.get(name).into_iter().flat_map(|it| it.depends_on.keys()),
                );
            }
        }
        all
    }

    pub fn sealed_names(&self) -> impl Iterator<Item = &String> {
        self.services.values().map(|it| &it.sealed).chain(self.stores.values().map(|it| &it.sealed))
    }
}

impl Manifest {
    /// See [`Project::service_of`].
    pub fn service_of(&self, process: Option<&str>) -> Option<(&str, &Service)> {
        self.project.as_ref()?.service_of(process)
    }

    pub fn declared(&self) -> Option<&Declared> {
        self.project.as_ref()?.declared.as_ref()
    }

    pub fn mounts_volume(&self, process: Option<&str>) -> bool {
        match &self.project {
            Some(project) => project.service_of(process).is_some_and(|it| !it.1.volumes.is_empty()),
            None => self.volume.is_some(),
        }
    }

    pub fn run_mounts_volume(&self, kind: &RunKind) -> bool {
        let process = kind.service().and_then(|name| self.project.as_ref()?.process_of(name));
        !matches!(kind, RunKind::Build { .. }) && self.mounts_volume(process)
    }

    /// The layers of all its images.
    pub fn image_layers(&self) -> impl Iterator<Item = Digest> {
        let services = self.project.iter().flat_map(|it| it.services.values());
        self.image.iter().flat_map(Image::layers).chain(services.flat_map(Service::all_layers))
    }

    /// One service as an app with a single image.
    pub fn for_service(&self, name: &str, execution: &Execution) -> Option<Self> {
        let project = self.project.as_ref()?;
        let (service, mut manifest) =
            (project.services.get(name)?, Self { project: None, ..self.clone() });
        let mut layers = service.all_layers();
        manifest.image = Some(Image {
            layer: layers.next()?,
            more_layers: layers.collect(),
            workdir: execution.workdir.clone(),
            container: Some(Box::new(Container {
                is_required: true,
                ..execution.container.clone()
            })),
        });
        manifest.env.clone_from(&execution.env);
        let volume = manifest.volume.filter(|_| !service.volumes.is_empty());
        manifest.volume = volume.map(|it| Volume { dirs: service.volumes.clone(), ..it });
        manifest.workers.retain(|worker, _| worker == name && service.port.is_none());
        if project.process_of(name).is_some() {
            let (port, limits, drain_timeout_ms) =
                (service.port, service.limits, self.web.drain_timeout_ms);
            manifest.web = Web { port, limits, drain_timeout_ms, ..Web::absent() };
        }
        manifest.web.start_timeout_ms.get_or_insert(service.start_timeout_ms);
        Some(manifest)
    }

    /// Derives the processes and the volume from `[project]`.
    pub(super) fn add_project(&mut self, project: Project) -> Result<(), ManifestError> {
        let is_name = |it: &String| {
            (1..=63).contains(&it.len())
                && it.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
        };
        let has_other_code = self.image.is_some() || self.build.is_some() || self.release.is_some();
        let has_other_processes = !self.workers.is_empty() || !self.cron.is_empty();
        if !(1..=MAX_WORKERS).contains(&project.services.len())
            || !project.services.iter().all(|(name, it)| is_name(name) && it.is_valid())
            || !project.routes.keys().all(|domain| self.aliases.contains(domain))
            || project.service_of(None).is_some() != self.has_web()
            || has_other_code
            || has_other_processes
        {
            let message = "[project] is invalid, or exceeds a limit; `ctl deploy` generates it from [compose]";
            return Err(ManifestError { line: None, message: message.to_owned() });
        }
        for (name, service) in &project.services {
            if project.process_of(name).is_none() {
                self.web.limits =
                    if self.web.limits.is_empty() { service.limits } else { self.web.limits };
                continue;
            }
            let worker = Worker {
                command: String::new(),
                queue: name.clone(),
                queues: Vec::new(),
                has_queue_key: false,
                backlog: None,
                instances: Instances::fixed(service.instances),
                target_wait_ms: super::milliseconds(super::workers::DEFAULT_TARGET_WAIT),
                drain_timeout_ms: service.stop_timeout_ms,
                auto_rollback: None,
                strategy: Strategy::Rolling,
                has_strategy_key: false,
                limits: service.limits,
            };
            self.workers.insert(name.clone(), worker);
        }
        self.project = Some(Box::new(project));
        self.derive_volume();
        Ok(())
    }

    /// Gives a project's volume the directories that its services mount.
    pub fn derive_volume(&mut self) {
        let Some(project) = &self.project else { return };
        let dirs = BTreeSet::from_iter(project.services.values().flat_map(|it| it.volumes.clone()));
        self.volume = (!dirs.is_empty()).then(|| Volume {
            dirs: Vec::from_iter(dirs),
            backup_interval_ms: Volume::DEFAULT_BACKUP_INTERVAL_MS,
            ..Volume::default()
        });
    }
}
