//! What a role is to a node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use rung_admin::{Answer, Duplex, RoleRequest};
use rung_api::endpoints::{Endpoint, Group};
use rung_api::{Finding, LogSearch, Status};
use rung_budget::Usage;
use rung_control_plane::{State, View};
use rung_proto::{Code, Failure, Incarnation, InstanceId, NodeId, Role};
use rung_runtime::{ChildSpec, Shutdown, TaskResult};
use serde::Serialize;

pub use rung_logs::{Format as LogFormat, LogFiles, OutputLine};

/// A role that this program knows. There is one of each on every node, whether or not the
/// node owns the role.
///
/// A role is made with the [`Host`](crate::Host) that it is for, and keeps it. When it is
/// made it registers what other nodes may call (`host.serve_calls`) and open streams for
/// (`host.serve_streams`), its variables for apps (`host.bindings`), and what it offers to other
/// roles (`host.offers`). Everything else is asked of it through this trait; only
/// [`NodeRole::role`] must be answered.
pub trait NodeRole: Send + Sync + 'static {
    /// Which one it is.
    fn role(&self) -> Role;

    /// What runs while this node owns the role. Whoever listens says so with
    /// `host.soft.set_serving`; a task that keeps crashing makes the role broken here, and
    /// the leader places it elsewhere.
    fn tasks(self: Arc<Self>) -> Vec<ChildSpec> {
        Vec::new()
    }

    /// What runs on every node for as long as it does. A task that belongs to the role by
    /// `ChildSpec::role` makes it broken when it keeps crashing; any other ends the process.
    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        Vec::new()
    }

    /// Waits until the role acts by this version of what a peer says of itself. False when
    /// it does not in time: the peer then tells it again. Only who sends requests to other
    /// nodes has a reason to wait.
    fn routes_by(
        &self,
        _node: NodeId,
        _incarnation: Incarnation,
        _version: u64,
    ) -> BoxFuture<'_, bool> {
        std::future::ready(true).boxed()
    }

    /// What `ctl` asks of the role; see [`endpoint`] and [`respond`].
    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        let failure = unknown_request(self.role(), &request);
        std::future::ready(Err(failure)).boxed()
    }

    /// The log of an app's processes here, if the role ever ran any: the last `lines`, and
    /// the new ones.
    fn app_log(&self, _app: &str, _lines: usize) -> Option<AppLog> {
        None
    }

    /// The role's log files on this node that a search must read. They need not exist.
    fn log_files(&self, _search: &LogSearch) -> Vec<LogFiles> {
        Vec::new()
    }

    /// Connects to a run on any node, if this is the role that executes runs.
    fn attach(&self, _run: InstanceId) -> Option<Answer<'_, Box<dyn Duplex>>> {
        None
    }

    /// Adds its part to `ctl status`, warnings included.
    fn status(&self, _state: &State, _view: &View, _status: &mut Status) {}

    /// What `ctl doctor` should say of it.
    fn findings(&self, _state: &State, _view: &View) -> Vec<Finding> {
        Vec::new()
    }

    /// Findings that require requests to other nodes, each with a deadline.
    fn live_findings(&self) -> BoxFuture<'_, Vec<Finding>> {
        std::future::ready(Vec::new()).boxed()
    }

    /// The addresses that it needs once it is used, so that `ctl doctor` can warn in advance.
    fn addresses(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    /// The ports that it cannot open on this node, for `ctl doctor` and the alert `role-down`.
    fn closed_ports(&self) -> Vec<Finding> {
        Vec::new()
    }

    /// Appends its metrics in the Prometheus text format, see `rung_admin::prometheus`.
    fn metrics(&self, _out: &mut String) {}

    /// The use of its limits, for `/metrics`, `ctl doctor` and the alert `limit-reached`.
    fn limits(&self) -> Vec<Usage> {
        Vec::new()
    }

    /// Why the node should not be sent requests yet, though it owns the role.
    fn not_ready(&self) -> Option<String> {
        None
    }

    /// Whether an external load balancer should send visitors to this role.
    fn accepts_visitors(&self) -> bool {
        false
    }

    /// Announces whether the role's tasks are going to stop. Returns how much longer they must
    /// run before that.
    fn announce(&self, _tenure: Tenure) -> Duration {
        Duration::ZERO
    }

    /// The first phase of a shutdown, in which all roles still serve. It may take minutes, and may
    /// be canceled.
    fn finish_jobs(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    /// The node is about to stop: finishes what clients wait for, while the others still
    /// hear of it.
    fn drain(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }

    /// The node's apps are stopping: replicates what only this node has, while it is still a member.
    fn retire(&self) -> BoxFuture<'_, ()> {
        std::future::ready(()).boxed()
    }
}

/// Whether a role stays on this node; see [`NodeRole::announce`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tenure {
    Owned,
    /// The node does not own the role, but may get it again.
    Released,
    /// The node is stopping. Later announcements do not revoke this.
    Shutdown,
}

/// The endpoint of a request to a role.
///
/// # Errors
/// [`Code::NotFound`] if the group has no such endpoint.
pub fn endpoint<G: Group>(role: Role, request: &RoleRequest) -> Result<G, Failure> {
    request.find(role).ok_or_else(|| unknown_request(role, request))
}

/// The response to an endpoint, of the type that it declares.
///
/// # Errors
/// As [`json`].
pub fn respond<E: Endpoint<Response: Serialize>>(
    _: &E,
    value: &E::Response,
) -> Result<Bytes, Failure> {
    json(value)
}

/// A value as JSON.
///
/// # Errors
/// When the value cannot be written as JSON, which is a fault of the program.
pub fn json<T: Serialize>(value: &T) -> Result<Bytes, Failure> {
    let text = serde_json::to_vec(value);
    text.map(Bytes::from).map_err(|error| {
        Failure::new(Code::Internal, "the response cannot be encoded").because(error)
    })
}

/// The refusal of a request that a role does not know.
pub fn unknown_request(role: Role, request: &RoleRequest) -> Failure {
    let what = format!("{role} does not support the request {:?}", request.path.join("/"));
    Failure::new(Code::NotFound, what).next("check that ctl and this node have the same version")
}

/// The lines of an app on this node.
pub struct AppLog {
    /// The last ones, oldest first.
    pub past: BoxFuture<'static, Vec<AppLine>>,
    /// Those that come; none between is missing.
    pub new: BoxStream<'static, AppLine>,
}

/// What a process of an app printed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppLine {
    pub at_ms: u64,
    /// Nothing where the line is not from a process.
    pub instance: Option<InstanceId>,
    pub text: String,
}

/// A task that has nothing to put in order: it ends as soon as it shall.
pub fn endless<F>(name: &str, task: impl Fn() -> F + Send + Sync + 'static) -> ChildSpec
where
    F: Future<Output = TaskResult> + Send + 'static,
{
    ChildSpec::task(name, move |mut shutdown: Shutdown| {
        let running = task();
        async move {
            tokio::select! {
                result = running => result,
                () = shutdown.requested() => Ok(()),
            }
        }
    })
}
