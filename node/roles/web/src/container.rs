//! Runs an image in its own user, network and PID namespaces.
//!
//! The exec helper mounts the same view as for any image. It then becomes root of the new user
//! namespace, which is the app's user on the node, and stays as the parent of PID 1: it relays
//! connections and runs the health check. This file is the node's side.

mod account;
pub(crate) mod command;
mod namespaces;
mod network;
mod supervisor;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rung_bundle::manifest::Container;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

pub(crate) use supervisor::run;

use crate::cgroups::Groups;
use crate::launch::Launch;
use crate::procfs::Stat;
use crate::sandbox::Support;
use crate::{UserPolicy, WebRole, family};

/// In an instance's private directory. It holds [`HEALTHY`] or the problem.
const HEALTH_FILE: &str = "health";
const HEALTHY: &str = "healthy";

/// Why a node runs containers as plain images.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("{0}")]
    Sandbox(String),
    #[error("pasta is missing; install the package passt, and restart rungd")]
    NoPasta,
    #[error("cannot open /dev/net/tun: {0}")]
    Tun(io::Error),
    #[error("cannot create a user namespace with 65536 IDs: {0}")]
    Namespace(io::Error),
}

/// Returns the path of `pasta` if this node can run containers. Blocks.
pub(crate) fn probe(user: UserPolicy, sandbox: &Support) -> Result<PathBuf, Unsupported> {
    let (UserPolicy::PerApp { first, .. }, None) = (user, sandbox.error()) else {
        return Err(Unsupported::Sandbox(sandbox.error().unwrap_or_default()));
    };
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into());
    let pasta = std::env::split_paths(&path).map(|it| it.join("pasta")).find(|it| it.is_file());
    let pasta = pasta.ok_or(Unsupported::NoPasta)?;
    fs::File::open("/dev/net/tun").map_err(Unsupported::Tun)?;
    namespaces::create(first).map_err(Unsupported::Namespace)?;
    Ok(pasta)
}

impl WebRole {
    /// Why this node cannot honor `[image] container = true`.
    pub fn container_error(&self) -> Option<String> {
        self.shared.pasta.as_ref().err().map(ToString::to_string)
    }
}

#[derive(Serialize, Deserialize, Debug)]
pub(crate) struct Spec {
    pub settings: Container,
    pasta: PathBuf,
    /// The address of a web process on the node, and its port in the container.
    published: Option<(SocketAddr, u16)>,
    routes: network::Routes,
}

impl Spec {
    /// `None` unless the process runs as a container.
    pub fn new(launch: &Launch, port: Option<u16>, groups: &Groups) -> io::Result<Option<Self>> {
        let Launch { shared, spec, .. } = launch;
        let (Some(settings), Ok(pasta)) = (spec.manifest.container(), &shared.pasta) else {
            return Ok(None);
        };
        let fixed = spec.manifest.web.port;
        Ok(Some(Self {
            settings: settings.clone(),
            pasta: pasta.clone(),
            published: port.map(|port| ((shared.config.host, port).into(), fixed.unwrap_or(port))),
            routes: network::Routes::new(spec, settings, groups)?,
        }))
    }
}

/// The problem that the supervisor of a web process reports. Blocks.
pub(crate) fn health_problem(private: &Path) -> Option<String> {
    let report = fs::read(private.join(HEALTH_FILE)).unwrap_or_default();
    match String::from_utf8_lossy(&report).trim() {
        HEALTHY => None,
        "" => Some("the container has not completed its first health check".to_owned()),
        problem => Some(problem.to_owned()),
    }
}

/// Asks a container to stop. The kernel drops a signal for which PID 1 has no handler. In that
/// case it goes to the commands of a shell, and any other program is killed.
pub(crate) fn stop(supervisor: u32, processes: &[Stat], signal: i32) {
    let read = |pid: u32, file| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
    let init = processes.iter().filter(|it| it.parent == supervisor).find_map(|process| {
        let status = read(process.pid, "status")?;
        let is_init = status.lines().any(|it| it.starts_with("NSpid:") && it.ends_with("\t1"));
        is_init.then_some((*process, status))
    });
    let (Some((init, status)), 1..=64) = (init, signal) else {
        return family::send(processes, Signal::KILL);
    };
    let is_handled = (status.lines().filter_map(|line| line.split_once(":\t")))
        .filter(|(name, _)| matches!(*name, "SigBlk" | "SigIgn" | "SigCgt"))
        .any(|(_, mask)| {
            u64::from_str_radix(mask, 16).is_ok_and(|it| (it >> (signal - 1)) & 1 == 1)
        });
    // While an init such as tini waits for signals, its masks do not show them.
    let may_wait = read(init.pid, "syscall").is_none_or(|call| {
        call.starts_with("running") || call.starts_with(&format!("{} ", libc::SYS_rt_sigtimedwait))
    });
    match crate::command::own(init.pid, processes) {
        own if !is_handled && own.len() > 1 => family::send(&own, namespaces::signal(signal)),
        _ if is_handled || may_wait => family::send(&[init], namespaces::signal(signal)),
        _ => family::send(&[init], Signal::KILL),
    }
}
