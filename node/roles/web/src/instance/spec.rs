//! The specification of an instance, and the goal that the cluster sets for it.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_bundle::manifest::project::{self, ContainerOptions};
use rung_bundle::{Manifest, ResourceLimits, RunLimits, Task, Worker};
use rung_proto::run::RunKind;
use rung_proto::{Digest, InstanceId};

use crate::health_check::Rules;
use crate::logs::now_ms;

/// An instance or a run that this node must execute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceSpec {
    pub id: InstanceId,
    pub app: String,
    pub release: u32,
    /// The uploaded bundle.
    pub digest: Digest,
    /// What the process runs in, the top layer first. Empty if the release was not built for this
    /// node's platform.
    pub layers: Vec<Digest>,
    pub manifest: Manifest,
    /// Whether `GET /` must return no server error before the instance first serves.
    pub checks_home_page: bool,
    /// The release was deployed when an open port or a redirect to HTTPS passed the health check.
    pub has_legacy_check: bool,
    /// The app has never served, so following its links endangers no data of its users.
    pub is_first_release: bool,
    /// A deploy has stopped the previous release for it, so the app is down until it serves.
    pub is_replacement: bool,
    /// Whether a sandboxed release must not start unless the node enforces all of the sandbox.
    pub requires_sandbox: bool,
    /// The name of the worker; `None` for a web process.
    pub process: Option<String>,
    /// The app's variables and secrets. They override those in the manifest.
    pub env: BTreeMap<String, String>,
    /// Whether it must accept no new work, finish, and stop.
    pub drain: bool,
    /// With `drain`: a worker has [`Policy::retire_timeout`](crate::Policy::retire_timeout) to
    /// exit, for as long as this stays set.
    pub retiring: bool,
    /// Set for a process that exits and is not restarted. `drain` cancels it.
    pub run: Option<RunSpec>,
    /// The generation of the app's volume. A release with `[volume]` cannot start without it.
    pub volume: Option<u64>,
    /// Set in a Compose project. `manifest` then describes only this service.
    pub service: Option<Box<ServiceSpec>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceSpec {
    pub name: String,
    /// The arguments for the entry point.
    pub command: Vec<String>,
    pub options: ContainerOptions,
    pub networks: project::Networks,
    pub stop_timeout: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunSpec {
    pub kind: RunKind,
    /// Whether the leader has committed its start on this node.
    pub is_started: bool,
    pub build: BuildContext,
}

/// What a build needs from the control state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BuildContext {
    /// The layers of the app's current release on this platform, if it has a current release.
    pub current: Option<Vec<Digest>>,
    /// The layers of a build of that release, from another platform if this one has none.
    pub previous: Vec<Digest>,
}

/// What the cluster wants of an instance, in the order of urgency. It never decreases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Goal {
    /// A run that must not start yet.
    Prepare,
    Run,
    Retire,
    Drain,
}

impl InstanceSpec {
    pub(crate) fn goal(&self) -> Goal {
        match (self.drain, self.retiring) {
            (false, _) if self.run.as_ref().is_some_and(|run| !run.is_started) => Goal::Prepare,
            (false, _) => Goal::Run,
            (true, true) => Goal::Retire,
            (true, false) => Goal::Drain,
        }
    }

    pub(crate) fn health_rules(&self) -> Rules {
        match &self.service {
            _ if self.has_legacy_check => Rules::Legacy,
            Some(_) => Rules::AnyProtocol,
            None => Rules::Strict,
        }
    }

    /// Whether load balancers send requests to it.
    pub fn takes_requests(&self) -> bool {
        self.process.is_none() || self.service.is_some() && self.manifest.web.port.is_some()
    }

    /// The start of each of its lines in the app's log.
    pub(crate) fn log_prefix(&self) -> String {
        self.service.as_ref().map(|it| project::log_prefix(&it.name)).unwrap_or_default()
    }

    /// Its section of the manifest, if it is a worker.
    pub(crate) fn worker(&self) -> Option<&Worker> {
        self.manifest.workers.get(self.process.as_deref()?)
    }

    /// The shell command that it runs.
    pub(crate) fn command(&self) -> &str {
        self.worker().map_or(&self.manifest.web.command, |worker| &worker.command)
    }

    /// The folder that it serves, if it is the web process of a PHP app.
    pub(crate) fn document_root(&self) -> Option<&str> {
        let is_web = self.process.is_none() && self.run.is_none();
        self.manifest.web.document_root.as_deref().filter(|_| is_web)
    }

    /// Its `[files] dirs`. A build has none: its result must depend only on the bundle.
    pub(crate) fn shared_directories(&self) -> &[String] {
        let bucket = self.manifest.bucket.as_ref().filter(|_| !self.is_build());
        bucket.map_or(&[], |bucket| &bucket.dirs)
    }

    pub(crate) fn run_kind(&self) -> Option<&RunKind> {
        self.run.as_ref().map(|run| &run.kind)
    }

    pub(crate) fn is_build(&self) -> bool {
        matches!(self.run_kind(), Some(RunKind::Build { .. }))
    }

    /// Its section of the manifest, if it is a release command or a cron job.
    pub(crate) fn task(&self) -> Option<&Task> {
        match self.run_kind()? {
            RunKind::Release => self.manifest.release.as_ref(),
            RunKind::Cron { name } => self.manifest.cron.get(name).map(|job| &job.task),
            RunKind::Build { .. } | RunKind::Console | RunKind::ServiceConsole { .. } => None,
        }
    }

    pub(crate) fn run_limits(&self) -> Option<RunLimits> {
        self.manifest.run_limits(self.run_kind()?)
    }

    pub(crate) fn limits(&self) -> ResourceLimits {
        match self.run_limits() {
            Some(limits) => limits.resources,
            None => self.worker().map_or(self.manifest.web.limits, |worker| worker.limits),
        }
    }

    /// Its status without a process, as of now.
    pub(crate) fn status(&self, state: InstanceState) -> InstanceStatus {
        InstanceStatus {
            since_ms: now_ms(),
            process: self.process.clone(),
            ..InstanceStatus::new(self.id, &self.app, self.release, state)
        }
    }
}
