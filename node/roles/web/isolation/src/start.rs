//! The node's side of starting a process.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rung_bundle::ResourceLimits;
use rung_cgroups::{Cgroups, Owner};
use tokio::process::Child;

use crate::cgroups::Groups;
use crate::container::{self, Container, ContainerRequest, Unsupported};
use crate::exec::ExecSpec;
use crate::family::Family;
use crate::network::{NetworkError, NodeNetwork};
use crate::process::Spawner;
use crate::sandbox::{SandboxError, Support};
use crate::view::Means;

/// A process to start.
pub struct Request {
    /// The program, its user and its files. The other fields are set from this request.
    pub exec: ExecSpec,
    pub owner: Owner,
    pub limits: ResourceLimits,
    pub sandbox: Sandbox,
    pub network: Network,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sandbox {
    Off,
    /// Other apps cannot connect to its TCP ports. A container is separated in both directions.
    Inbound,
    /// The parts that work on this node apply.
    On,
    /// The process does not start unless all parts work.
    Required,
}

pub enum Network {
    Node,
    /// The node's, with wildcard listeners and a fixed port redirected to this address.
    Redirected(SocketAddr, Option<u16>),
    Container(Box<ContainerRequest>),
}

/// Why a process was not started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Sandbox(#[from] SandboxError),
    #[error("cannot create the container's network: {0}")]
    Network(#[from] NetworkError),
    #[error("its process cannot be started: {0}")]
    Process(#[from] io::Error),
}

/// Starts processes with the isolation that works on this node.
pub struct Isolator {
    helper: PathBuf,
    spawner: Spawner,
    cgroups: &'static Cgroups,
    sandbox: Support,
    containers: Result<(), Unsupported>,
    network: Arc<NodeNetwork>,
}

impl Isolator {
    /// Tries each kind of isolation, with files in `base/run`. `helper` calls [`crate::exec_app`],
    /// and `first_user` is set if apps have their own users. Blocks, and needs a tokio runtime.
    ///
    /// # Errors
    /// When a thread cannot be started.
    pub fn probe(
        helper: &Path,
        base: &Path,
        first_user: Option<u32>,
        means: Means,
    ) -> io::Result<Self> {
        let cgroups = Cgroups::get();
        let sandbox = Support::probe(first_user, means, cgroups);
        let containers = match sandbox.error() {
            Some(error) => Err(Unsupported::Sandbox(error)),
            None => container::probe(helper, base),
        };
        let (helper, spawner) = (helper.to_owned(), Spawner::start()?);
        let network = Arc::new(NodeNetwork::new(containers.is_ok()));
        Ok(Self { helper, spawner, cgroups, sandbox, containers, network })
    }

    /// Why this node cannot enforce all of the sandbox.
    pub fn sandbox_error(&self) -> Option<String> {
        self.sandbox.error()
    }

    pub fn isolates_ports(&self) -> bool {
        self.sandbox.ports
    }

    /// Why this node cannot run containers.
    pub fn container_error(&self) -> Option<&Unsupported> {
        self.containers.as_ref().err()
    }

    /// The network of containers.
    pub fn network(&self) -> Arc<NodeNetwork> {
        Arc::clone(&self.network)
    }

    /// Starts a process whose standard streams are pipes.
    ///
    /// # Errors
    /// When a part of its isolation fails. Nothing is left behind then.
    pub async fn start(&self, request: Request) -> Result<(Family, Child), StartError> {
        let Request { mut exec, owner, limits, sandbox, network } = request;
        exec.groups = Groups::new(self.cgroups.make(owner, limits));
        let started = Box::pin(self.launch(&mut exec, sandbox, network)).await;
        started.inspect_err(|_| exec.groups.remove())
    }

    async fn launch(
        &self,
        exec: &mut ExecSpec,
        sandbox: Sandbox,
        network: Network,
    ) -> Result<(Family, Child), StartError> {
        exec.parent = std::process::id();
        exec.max_tasks = Some(self.cgroups.app_tasks());
        exec.below_node = rung_sched::is_prioritized();
        exec.isolation = self.sandbox.prepare(sandbox, exec.user, &exec.groups)?;
        let mut container = None;
        match network {
            Network::Node => {}
            Network::Redirected(address, port) => exec.groups.redirect_listeners(address, port),
            Network::Container(request) => {
                let is_sandboxed = sandbox != Sandbox::Off;
                container =
                    Some(Container::create(&self.network, *request, is_sandboxed, exec).await?);
            }
        }
        let child = self.spawner.launch(&self.helper, exec).await?;
        let pid = child.id().ok_or_else(|| io::Error::other("it exited immediately"))?;
        let mut family = Family::new(pid, exec.groups.clone(), &exec.env);
        family.container = container.map(Arc::new);
        Ok((family, child))
    }
}
