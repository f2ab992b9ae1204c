//! Isolates apps from each other: hidden processes for all, and `sandbox = true`.
//!
//! A node tries each part when it starts. It applies the parts that work, and reports why the
//! others do not. A part that worked then but fails later stops the process from starting.

mod files;
pub(crate) mod ports;

use std::io;

use rung_bundle::{Owner, ResourceLimits};
use rung_cgroups::Cgroups;
use serde::{Deserialize, Serialize};

use crate::cgroups::Groups;
use crate::view::{Means, View};
use crate::{Sandbox, mounts};

/// Why a node cannot enforce a part of the sandbox.
#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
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
pub struct Isolation {
    processes: bool,
    files: bool,
}

impl Isolation {
    /// Call it as root, after all other mounts of the view.
    pub(crate) fn enter(self, view: &View) -> Result<(), SandboxError> {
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
    pub ports: bool,
    errors: Vec<SandboxError>,
}

impl Support {
    /// Tries each part. Blocks.
    pub fn probe(first_user: Option<u32>, means: Means, cgroups: &Cgroups) -> Self {
        let Some(first) = first_user else {
            return Self { errors: vec![SandboxError::SharedUser], ..Self::default() };
        };
        let mounted = match means {
            Means::Path => Err(SandboxError::NoMounts),
            _ => try_mounts(mounts::hide_processes).map_err(SandboxError::Processes),
        };
        let processes = mounted.is_ok();
        let mounted = mounted.and_then(|()| try_mounts(files::probe).map_err(SandboxError::Files));
        let groups = cgroups.make(rung_cgroups::Owner::Run(String::new()), ResourceLimits::NONE);
        let filtered =
            ports::isolate(groups.unified(), first, Sandbox::Inbound).map_err(SandboxError::Ports);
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
        sandbox: Sandbox,
        user: Owner,
        groups: &Groups,
    ) -> Result<Isolation, SandboxError> {
        let is_sandboxed = matches!(sandbox, Sandbox::On | Sandbox::Required);
        if let Some(error) = self.error().filter(|_| sandbox == Sandbox::Required) {
            return Err(SandboxError::Required(error));
        }
        if let Some((uid, _)) = user.filter(|_| self.ports) {
            rung_sched::blocking(|| ports::isolate(groups.unified(), uid, sandbox))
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
