//! Runs an image in its own user, network and PID namespaces.
//!
//! The exec helper mounts the same view as for any image. It then becomes root of the new user
//! namespace, which is the app's user on the node, and stays as the parent of PID 1 to run the
//! health check. This file is the node's side.

mod account;
pub(crate) mod command;
mod files;
pub(crate) mod namespaces;
mod probe;
mod seccomp;
mod supervisor;

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

pub use probe::Unsupported;
pub(crate) use probe::probe;
use rung_bundle::manifest::Container as Settings;
use rung_bundle::manifest::project::ContainerOptions;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
pub(crate) use supervisor::run;

use crate::command::{CommandTree, Follow};
use crate::exec::ExecSpec;
use crate::family;
use crate::network::{Link, NetworkError, NodeNetwork, Ports, Routes};
use crate::procfs::Stat;

/// In an instance's private directory. It holds [`HEALTHY`] or the problem. The node removes it
/// when it stops the container.
const HEALTH_FILE: &str = "health";
const HEALTHY: &str = "healthy";

/// How an image runs as a container.
pub struct ContainerRequest {
    pub settings: Settings,
    pub options: ContainerOptions,
    /// The port for the load balancer. With peers, the node can connect to all ports.
    pub port: Option<u16>,
    pub routes: Routes,
}

/// The exec helper's part.
#[derive(Serialize, Deserialize, Debug, Default)]
pub struct Spec {
    settings: Settings,
    pub options: ContainerOptions,
    namespaces: [PathBuf; 2],
    has_peers: bool,
}

/// A container that was started.
#[derive(Debug)]
pub struct Container {
    pub link: Link,
    stop_signal: i32,
    health_file: PathBuf,
}

impl Container {
    /// Creates its network, and completes `exec`.
    pub(crate) async fn create(
        network: &Arc<NodeNetwork>,
        request: ContainerRequest,
        is_sandboxed: bool,
        exec: &mut ExecSpec,
    ) -> Result<Self, NetworkError> {
        let ContainerRequest { settings, mut options, port, routes } = request;
        let (Some((user, _)), Some(view)) = (exec.user, &exec.view) else {
            return Err(io::Error::other("a container needs a user and a view").into());
        };
        options.hosts.extend(routes.addresses());
        let (network, has_peers) = (Arc::clone(network), routes.peers.is_some());
        let open = if has_peers { Ports::All } else { port.map_or(Ports::None, Ports::One) };
        let is_internal = options.is_internal;
        let attach = move || {
            let link = network.attach(user, is_sandboxed, open)?;
            if is_internal {
                link.remove_default_routes()?;
            }
            link.serve(routes).map(|()| link).map_err(NetworkError::from)
        };
        let link = tokio::task::spawn_blocking(attach).await.map_err(io::Error::other)??;
        // A server may bind the address of one of its own names.
        options.hosts.extend(options.own_names.iter().map(|it| (it.clone(), link.ip().into())));
        if let Some(hostname) = &mut exec.hostname {
            hostname.address = link.ip().into();
            exec.env.entry("HOSTNAME".to_owned()).or_insert_with(|| hostname.name.clone());
        }
        // Without it, Gunicorn and Uvicorn accept `X-Forwarded-*` only from loopback.
        exec.env.entry("FORWARDED_ALLOW_IPS".to_owned()).or_insert_with(|| link.proxy_addresses());
        let (stop_signal, health_file) =
            (settings.stop_signal, view.base.join(&view.private).join(HEALTH_FILE));
        exec.container = Some(Spec { settings, options, namespaces: link.namespaces(), has_peers });
        Ok(Self { link, stop_signal, health_file })
    }

    /// The problem that its supervisor reports. Blocks.
    pub fn health_problem(&self) -> Option<String> {
        let report = fs::read(&self.health_file).unwrap_or_default();
        match String::from_utf8_lossy(&report).trim() {
            HEALTHY => None,
            "" => Some("the container has not completed its first health check".to_owned()),
            problem => Some(problem.to_owned()),
        }
    }

    /// Like [`Self::stop`], but also reaches a program behind a launcher, and spares its pipeline.
    pub(crate) fn terminate(&self, supervisor: u32, processes: &[Stat]) -> CommandTree {
        if let (Some((init, _)), 1..=64) = (find_init(supervisor, processes), self.stop_signal) {
            let signal = namespaces::signal(self.stop_signal);
            let tree = CommandTree::read(init.pid, processes, signal, Follow::AllButTraps);
            if tree.has_pipeline_or_launcher() {
                let _ = fs::remove_file(&self.health_file);
                tree.stop(signal);
                return tree;
            }
        }
        self.stop(supervisor, processes, Signal::TERM);
        CommandTree::default()
    }

    pub(crate) fn stop(&self, supervisor: u32, processes: &[Stat], signal: Signal) {
        // It is absent before the supervisor has started, and after an earlier signal.
        let _ = fs::remove_file(&self.health_file);
        stop(
            supervisor,
            processes,
            if signal == Signal::TERM { self.stop_signal } else { signal.as_raw() },
        );
    }
}

fn read(pid: u32, file: &str) -> Option<String> {
    fs::read_to_string(format!("/proc/{pid}/{file}")).ok()
}

/// PID 1 and its status.
fn find_init(supervisor: u32, processes: &[Stat]) -> Option<(Stat, String)> {
    processes.iter().filter(|it| it.parent == supervisor).find_map(|process| {
        let status = read(process.pid, "status")?;
        let is_init = status.lines().any(|it| it.starts_with("NSpid:") && it.ends_with("\t1"));
        is_init.then_some((*process, status))
    })
}

/// Asks a container to stop. The kernel drops a signal for which PID 1 has no handler. In that
/// case it goes to the commands of a shell, and any other program is killed.
fn stop(supervisor: u32, processes: &[Stat], signal: i32) {
    let (Some((init, status)), 1..=64) = (find_init(supervisor, processes), signal) else {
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
    match CommandTree::read(init.pid, processes, namespaces::signal(signal), Follow::Shells)
        .processes()
    {
        own if !is_handled && own.len() > 1 => family::send(&own, namespaces::signal(signal)),
        _ if is_handled || may_wait => family::send(&[init], namespaces::signal(signal)),
        _ => family::send(&[init], Signal::KILL),
    }
}
