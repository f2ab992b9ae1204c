//! Opens, runs and stops a [`Node`].

pub mod assemble;
pub mod bootstrap;
mod certificates;
mod old_data;
mod opening;
mod removal;
mod role_actor;
mod rollouts;
mod seed;
mod services;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use rung_host::cluster::soft_state;
use rung_host::{Host, NodeRole, Subsystem, Tenure};
use rung_proto::Failure;
use rung_runtime::{Child, ChildSpec};

use crate::node::Node;
use crate::node::role_log::RoleLog;
use crate::run::assemble::Opening;

const ROLE_STOP_TIMEOUT: Duration = Duration::from_secs(6);
/// For the actors that remain after the roles have stopped.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The running roles of a node; see [`Node::leave`].
#[must_use = "dropping it stops the roles"]
pub struct RoleActors(Vec<Child>);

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
        role_log: Arc<RoleLog>,
    ) -> BoxFuture<'static, Result<Self, Failure>> {
        // Boxed, so that the caller's crate does not compile the control state's decoders.
        Box::pin(async move {
            let (roles, subsystems) = (roles.into(), subsystems.into());
            let (chaos, kept_logs) = (Arc::new(opening.chaos), Arc::default());
            let node = Self { host, roles, subsystems, role_log, kept_logs, chaos };
            node.host.supervise(soft_state::actor::spec(&node.host.cluster())).keep();
            services::register(&node)?;
            rung_host::handle::storage_health::start(&node.host, opening.has_peer).await?;
            opening::open(&node.host, &opening.beginning, &opening.recovery).await?;
            // Only now may a leader open or close this node's replica.
            services::register_control_group(&node)?;
            bootstrap::finish(&node.host.data, &opening.beginning)?;
            removal::check_before_serving(&node.host).await;
            Ok(node)
        })
    }

    /// Starts the supervision tree: the node's own actors, `others`, and an actor for each role.
    pub fn run(&self, others: Vec<ChildSpec>) -> RoleActors {
        let mut specs = tasks::specs(self);
        specs.extend(others);
        specs.push(crate::inspect::limits::spec(self));
        specs.push(rollouts::spec(self));
        specs.extend(self.subsystems.iter().cloned().flat_map(Subsystem::actors));
        for spec in specs {
            self.host.supervise(spec).keep();
        }
        let roles = self.roles.iter().map(|role| role_actor::spec(&self.host, role));
        RoleActors(roles.map(|spec| self.host.supervise(spec)).collect())
    }

    /// Lets the running jobs of apps finish. The node serves as usual meanwhile.
    pub async fn finish_jobs(&self) {
        join_all(self.roles.iter().map(|role| role.finish_jobs())).await;
    }

    /// Fails the health checks of external load balancers, and serves until they have noticed.
    pub async fn announce_shutdown(&self) {
        let delay = self.roles.iter().map(|role| role.announce(Tenure::Shutdown)).max();
        if let Some(delay) = delay.filter(|it| !it.is_zero()) {
            tracing::info!(?delay, "serving until the shutdown delay has passed");
            tokio::time::sleep(delay).await;
        }
    }

    /// Lets go in the order in which others notice least: apps first, while the balancers
    /// still hear of it, then membership, so that no name server gives this node's balancer
    /// out while it serves its last requests.
    pub async fn leave(&self, roles: RoleActors) {
        join_all(self.roles.iter().flat_map(|role| [role.drain(), role.retire()])).await;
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
