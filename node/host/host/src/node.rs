//! A running node: its host and the roles that this program knows.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use rung_api::Status;
use rung_control_plane::View;
use rung_proto::Failure;
use rung_runtime::{Child, ChildSpec};

use crate::host::{Host, Opening};
use crate::role::{AppLog, NodeRole};
use crate::subsystem::Subsystem;
use crate::{bootstrap, limits, opening, role_actor, services, soft_state, status, tasks};

const ROLE_STOP_TIMEOUT: Duration = Duration::from_secs(6);
/// For the actors that remain after the roles have stopped.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The running roles of a node; see [`Node::leave`].
#[must_use = "dropping it stops the roles"]
pub struct RoleActors(Vec<Child>);

/// Clones are the same node.
#[derive(Clone)]
pub struct Node {
    pub host: Arc<Host>,
    /// Each role once, in the order in which they are shown.
    pub roles: Arc<[Arc<dyn NodeRole>]>,
    pub subsystems: Arc<[Arc<dyn Subsystem>]>,
}

impl Node {
    /// Puts the roles to their host, and takes part in the cluster.
    ///
    /// # Errors
    /// When two parts want to serve the same calls, or the disk fails.
    pub fn open(
        host: Arc<Host>,
        opening: Opening,
        roles: Vec<Arc<dyn NodeRole>>,
        subsystems: Vec<Arc<dyn Subsystem>>,
    ) -> BoxFuture<'static, Result<Self, Failure>> {
        // Boxed, so that the caller's crate does not compile the control state's decoders.
        Box::pin(async move {
            let node = Self { host, roles: roles.into(), subsystems: subsystems.into() };
            node.host.supervise(soft_state::actor::spec(&node.host)).keep();
            services::register(&node)?;
            crate::storage_health::start(&node.host, opening.has_peer).await?;
            opening::open(&node.host, &opening.beginning, &opening.recovery).await?;
            // Only now may a leader open or close this node's replica.
            services::register_control_group(&node.host)?;
            bootstrap::finish(&node.host.data, &opening.beginning)?;
            crate::removal::check_before_serving(&node.host).await;
            Ok(node)
        })
    }

    /// Starts the supervision tree: the node's own actors, `others`, and an actor for each role.
    pub fn run(&self, others: Vec<ChildSpec>) -> RoleActors {
        let mut specs = tasks::specs(&self.host);
        specs.extend(others);
        specs.push(limits::report::spec(self));
        specs.push(crate::rollouts::spec(self));
        specs.extend(self.subsystems.iter().cloned().flat_map(Subsystem::actors));
        for spec in specs {
            self.host.supervise(spec).keep();
        }
        let roles = self.roles.iter().map(|role| role_actor::spec(&self.host, role));
        RoleActors(roles.map(|spec| self.host.supervise(spec)).collect())
    }

    /// The log of an app's processes here; nothing where none ever ran.
    pub(crate) fn app_log(&self, app: &str, lines: usize) -> Option<AppLog> {
        self.roles.iter().find_map(|role| role.app_log(app, lines))
    }

    /// What `ctl status` shows.
    pub fn status(&self, view: &View) -> Status {
        let mut status = self.status_without_ports(view);
        let closed = crate::doctor::ports::closed(self, &self.host.control.state(), view);
        status.warnings.splice(..0, closed.into_iter().map(|it| it.message));
        status
    }

    /// For `ctl doctor`, in which a closed port is a problem instead of a warning.
    pub(crate) fn status_without_ports(&self, view: &View) -> Status {
        let state = self.host.control.state();
        let mut status = status::status(self.host.id, &state, view);
        for role in self.roles.iter() {
            role.status(&state, view, &mut status);
        }
        self.subsystems.iter().for_each(|it| it.status(&mut status));
        status
    }

    /// Lets go in the order in which others notice least: apps first, while the balancers
    /// still hear of it, then membership, so that no name server gives this node's balancer
    /// out while it serves its last requests.
    pub async fn leave(&self, roles: RoleActors) {
        join_all(self.roles.iter().map(|role| role.drain())).await;
        // Most of them watch the members.
        self.host.actors.wind_down();
        self.host.membership.leave().await;
        self.host.control.step_down().await;
        // Concurrently, so that a role with slow clients does not use up the time of the others.
        join_all(roles.0.into_iter().map(|role| role.stop(ROLE_STOP_TIMEOUT))).await;
        self.host.supervisor.stop(NODE_STOP_TIMEOUT).await;
    }

    /// Ends the rest, when nobody writes or asks any more.
    pub async fn close(&self) {
        self.host.consensus.shutdown().await;
        self.host.mesh.close().await;
        self.host.wal.close();
    }
}
