//! Isolates apps from each other: hidden processes for all, and `sandbox = true`.
//!
//! A node tries each part when it starts. It applies the parts that work, and reports why the
//! others do not. A part that worked then but fails later stops the process from starting.

mod files;
mod ports;

use std::io;
use std::os::fd::BorrowedFd;

use rung_bundle::{Owner, ResourceLimits};
use rung_cgroups::Cgroups;
use serde::{Deserialize, Serialize};

use crate::cgroups::Groups;
use crate::view::{Means, View};
use crate::{InstanceSpec, UserPolicy, WebRole, mounts};

/// Why a node cannot enforce a part of the sandbox.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SandboxError {
    #[error("apps have no Unix users of their own, which requires root")]
    SharedUser,
    #[error("files and processes are not isolated, because the node cannot create mounts")]
    NoMounts,
    #[error("cannot hide other apps' processes: {0}")]
    Processes(io::Error),
    #[error("cannot isolate the app's files: {0}")]
    Files(io::Error),
    #[error("cannot isolate the app's ports with BPF: {0}")]
    Ports(io::Error),
    #[error("a token requires the sandbox, which this node cannot enforce: {0}")]
    Required(String),
}

/// The parts that the exec helper applies.
#[derive(Clone, Copy, Serialize, Deserialize, Debug, Default)]
pub(crate) struct Isolation {
    processes: bool,
    files: bool,
}

impl Isolation {
    /// Call it as root, after all other mounts of the view.
    pub fn enter(self, view: &View) -> Result<(), SandboxError> {
        if self.processes {
            mounts::hide_processes().map_err(SandboxError::Processes)?;
        }
        if self.files {
            files::isolate(view).map_err(SandboxError::Files)?;
        }
        Ok(())
    }
}

/// The parts that work on this node.
#[derive(Debug, Default)]
pub(crate) struct Support {
    mounts: Isolation,
    ports: bool,
    errors: Vec<SandboxError>,
}

impl Support {
    /// Tries each part. Blocks.
    pub fn probe(user: UserPolicy, means: Means, cgroups: &Cgroups) -> Self {
        let UserPolicy::PerApp { first, .. } = user else {
            return Self { errors: vec![SandboxError::SharedUser], ..Self::default() };
        };
        let mounted = match means {
            Means::Path => Err(SandboxError::NoMounts),
            _ => try_mounts(mounts::hide_processes).map_err(SandboxError::Processes),
        };
        let processes = mounted.is_ok();
        let mounted = mounted.and_then(|()| try_mounts(files::probe).map_err(SandboxError::Files));
        let groups = cgroups.make(rung_cgroups::Owner::Run(String::new()), ResourceLimits::NONE);
        let filtered = ports::isolate(groups.unified(), first, true).map_err(SandboxError::Ports);
        groups.remove();
        Self {
            mounts: Isolation { processes, files: mounted.is_ok() },
            ports: filtered.is_ok(),
            errors: mounted.err().into_iter().chain(filtered.err()).collect(),
        }
    }

    pub fn error(&self) -> Option<String> {
        let errors: Vec<_> = self.errors.iter().map(ToString::to_string).collect();
        (!errors.is_empty()).then(|| errors.join("; "))
    }

    /// Isolates the ports of a process that is about to start, and returns the helper's part.
    pub fn prepare(
        &self,
        spec: &InstanceSpec,
        user: Owner,
        groups: &Groups,
    ) -> Result<Isolation, SandboxError> {
        let is_sandboxed = spec.manifest.is_sandboxed();
        if let Some(error) = self.error().filter(|_| is_sandboxed && spec.requires_sandbox) {
            return Err(SandboxError::Required(error));
        }
        if let Some((uid, _)) = user.filter(|_| self.ports) {
            rung_sched::blocking(|| ports::isolate(groups.unified(), uid, is_sandboxed))
                .map_err(SandboxError::Ports)?;
        }
        Ok(Isolation { files: self.mounts.files && is_sandboxed, ..self.mounts })
    }
}

/// Runs `attempt` in a thread whose mounts disappear with it.
fn try_mounts(attempt: fn() -> io::Result<()>) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("web-sandbox".to_owned());
    let thread = thread.spawn(move || mounts::leave_shared_view().and_then(|()| attempt()))?;
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the probe thread panicked")))
}

impl WebRole {
    /// Why this node cannot enforce all of `sandbox = true`.
    pub fn sandbox_error(&self) -> Option<String> {
        self.shared.sandbox.error()
    }

    /// Whether this node can isolate ports, including those of private services.
    pub fn isolates_ports(&self) -> bool {
        self.shared.sandbox.ports
    }

    /// Closes a socket to all apps.
    ///
    /// # Errors
    /// When the kernel refuses the filter.
    pub fn exclude_apps(socket: BorrowedFd<'_>) -> io::Result<()> {
        rung_sched::blocking(|| ports::restrict(socket, &[], true))
    }

    /// Opens the listener of a private service to its callers. Other apps reach it only if neither
    /// they nor the service are sandboxed. Established connections keep their filter.
    ///
    /// # Errors
    /// When a caller has no user, or the kernel refuses the filter.
    pub async fn admit_callers(
        &self,
        listener: BorrowedFd<'_>,
        callers: &[String],
        is_sandboxed: bool,
    ) -> io::Result<()> {
        let mut users = Vec::new();
        for app in callers {
            let user = self.shared.user_of(app).await.map_err(io::Error::other)?;
            users.extend(user.map(|(uid, _)| uid));
        }
        rung_sched::blocking(|| ports::restrict(listener, &users, is_sandboxed))
    }
}
