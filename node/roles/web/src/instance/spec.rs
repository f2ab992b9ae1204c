//! The specification of an instance, and the goal that the cluster sets for it.

use std::collections::BTreeMap;

use rung_bundle::{Manifest, Worker};
use rung_proto::soft::{InstanceState, InstanceStatus};
use rung_proto::{Digest, InstanceId};

use crate::logs::now_ms;

/// An instance that this node must run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceSpec {
    pub id: InstanceId,
    pub app: String,
    pub release: u32,
    pub digest: Digest,
    pub manifest: Manifest,
    /// The name of the worker; `None` for a web process.
    pub process: Option<String>,
    /// The app's variables and secrets. They override those in the manifest.
    pub env: BTreeMap<String, String>,
    /// Whether it must accept no new work, finish, and stop.
    pub drain: bool,
    /// With `drain`: a worker has [`Policy::retire_timeout`](crate::Policy::retire_timeout) to
    /// exit, for as long as this stays set.
    pub retiring: bool,
}

/// What the cluster wants of an instance, in the order of urgency. It never decreases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Goal {
    Run,
    Retire,
    Drain,
}

impl InstanceSpec {
    pub(crate) fn goal(&self) -> Goal {
        match (self.drain, self.retiring) {
            (false, _) => Goal::Run,
            (true, true) => Goal::Retire,
            (true, false) => Goal::Drain,
        }
    }

    /// Its section of the manifest, if it is a worker.
    pub(crate) fn worker(&self) -> Option<&Worker> {
        self.manifest.workers.get(self.process.as_deref()?)
    }

    /// The shell command that it runs.
    pub(crate) fn command(&self) -> &str {
        self.worker().map_or(&self.manifest.web.command, |worker| &worker.command)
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
