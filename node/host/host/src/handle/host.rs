//! What a node has for all of its roles: its identity, its ways to the others, what
//! they agreed on, and what they say of themselves.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use rung_consensus::Consensus;
use rung_control_plane::{State, View};
use rung_membership::Membership;
use rung_proto::{Code, Failure, Incarnation, NodeId, Role};
use rung_runtime::{
    Actors, Child, ChildSpec, Exit, ServiceHandler, ServiceTable, Supervisor, TaskSet,
};
use rung_transport::{Mesh, MeshStream, NodeIdentity, PeerIdentity, StreamKind};
use rung_wal::Wal;

use crate::cluster::bundles::Bundles;
use crate::cluster::control::Control;
use crate::cluster::observe::{self, Cluster};
use crate::cluster::protocol::{LeaderAnswer, LeaderRequest};
use crate::cluster::soft_state::SoftState;
use crate::cluster::streams::StreamTable;
use crate::handle::bindings::Bindings;
use crate::handle::offers::Offers;
use crate::handle::storage_health::StorageHealth;
use crate::leader::request_actors::RequestActors;
use crate::leader::requests::LeaderRequests;
use crate::machine::addresses::Addresses;
use crate::machine::data_dir::DataDir;
use crate::machine::limits::NodeLimits;
use crate::machine::settings::Settings;

/// What a role is given: everything of a running node that is no role.
pub struct Host {
    pub id: NodeId,
    pub settings: Settings,
    pub limits: NodeLimits,
    /// The apps and databases that exhaust the node's budget. It is published with the limits.
    pub budget_status: tokio::sync::watch::Sender<Vec<rung_api::soft::LimitStatus>>,
    pub incarnation: Incarnation,
    pub addresses: Addresses,
    /// The address given by `--join`.
    pub seed: Option<String>,
    pub data: Arc<DataDir>,
    pub mesh: Mesh,
    pub membership: Membership,
    pub consensus: Consensus,
    pub wal: Wal,
    /// The way to the control group, and the state that it agreed on.
    pub control: Control,
    /// What the nodes say of themselves.
    pub soft: SoftState,
    pub bundles: Bundles,
    pub offers: Offers,
    pub bindings: Bindings,
    pub storage_health: StorageHealth,
    pub actors: Arc<Actors>,
    pub supervisor: Supervisor,
    /// Short tasks that serve one request or stream.
    pub tasks: TaskSet,
    pub leader_requests: LeaderRequests,
    pub request_actors: RequestActors,
    pub services: Arc<ServiceTable>,
    pub streams: Arc<StreamTable>,
    pub local: LocalState,
}

/// The state that only the methods of [`Host`] may change.
pub struct LocalState {
    /// Roles that were given up here, and why.
    broken: Mutex<BTreeMap<Role, String>>,
    identity: RwLock<NodeIdentity>,
}

impl LocalState {
    pub fn new(identity: NodeIdentity) -> Self {
        Self { broken: Mutex::default(), identity: RwLock::new(identity) }
    }
}

/// The error for an internal failure during a start.
pub fn start_failure(what: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, what).because(error)
}

impl Host {
    /// Answers what other nodes call by this number; see [`crate::cluster::protocol::service`]
    /// for those taken.
    ///
    /// # Errors
    /// When somebody does already.
    pub fn serve_calls(
        &self,
        number: u16,
        name: &'static str,
        handler: ServiceHandler,
    ) -> Result<(), Failure> {
        let registered = self.services.register(number, name, handler);
        registered.map_err(|error| start_failure("a mesh service is registered twice", &error))
    }

    /// Takes the streams of this kind that other nodes open; see [`crate::cluster::protocol`] for
    /// those taken. `serve` must not block: what takes time goes on in a task of its own.
    ///
    /// # Errors
    /// When somebody does already.
    pub fn serve_streams(
        &self,
        kind: StreamKind,
        serve: impl Fn(PeerIdentity, Bytes, MeshStream) + Send + Sync + 'static,
    ) -> Result<(), Failure> {
        let registered = self.streams.register(kind, serve);
        registered
            .map_err(|error| start_failure("a mesh stream handler is registered twice", &error))
    }

    /// Adds a child to the root of the supervision tree. If it keeps crashing, the process exits.
    pub fn supervise(&self, spec: ChildSpec) -> Child {
        let name = spec.name().to_owned();
        let exited = move |exit| match exit {
            Exit::Failed(reason) => exit_without(&name, &reason),
            Exit::Finished => {}
        };
        self.supervisor.spawn(spec, exited)
    }

    /// The handles that the layers below the host take.
    pub fn cluster(&self) -> Arc<Cluster> {
        let (mesh, membership) = (self.mesh.clone(), self.membership.clone());
        let (control, soft) = (self.control.clone(), self.soft.clone());
        Arc::new(Cluster { id: self.id, mesh, membership, control, soft })
    }

    /// One look at everything that this node observes.
    pub fn view(&self) -> View {
        let leadership = self.control.leadership();
        observe::view(&self.control.state(), &self.membership.view(), &self.soft, &leadership)
    }

    /// Whether a control state includes this start of the node. An older one may not show that a
    /// database has been initialized, or that a generation has ended.
    pub fn is_current(&self, state: &State) -> bool {
        state.nodes.get(&self.id).is_some_and(|me| me.incarnation >= self.incarnation)
    }

    /// Whether a quorum of the control group says that this node takes part in
    /// it; `None` when nobody who leads could be asked.
    pub async fn is_member(&self) -> Option<bool> {
        let view = self.membership.view();
        for member in view.active().filter(|member| member.node != self.id) {
            let asked = self.control.ask_member(member.node).await;
            if let Some(members) = asked {
                return Some(members.contains(&self.id));
            }
        }
        None
    }

    /// A role that does not work on this node; the leader places it elsewhere.
    pub fn report_broken(&self, role: Role, why: String) {
        let mut broken = self.local.broken.lock();
        broken.insert(role, why);
        let list = broken.iter().map(|(role, why)| (*role, why.clone())).collect();
        self.soft.update(|mine| mine.broken_roles = list);
    }

    /// The role works again, or was taken away.
    pub fn report_mended(&self, role: Role) {
        if role == Role::Control && self.control.published().is_outdated() {
            return;
        }
        let mut broken = self.local.broken.lock();
        if broken.remove(&role).is_some() {
            let list = broken.iter().map(|(role, why)| (*role, why.clone())).collect();
            self.soft.update(|mine| mine.broken_roles = list);
        }
    }

    pub fn is_broken(&self, role: Role) -> bool {
        self.local.broken.lock().contains_key(&role)
    }

    /// Roles that were given up here, and why.
    pub fn broken_roles(&self) -> BTreeMap<Role, String> {
        self.local.broken.lock().clone()
    }

    pub fn name(&self) -> &str {
        &self.settings.name
    }

    pub fn dc(&self) -> &str {
        &self.settings.dc
    }

    pub fn identity(&self) -> NodeIdentity {
        self.local.identity.read().clone()
    }

    pub fn use_identity(&self, identity: NodeIdentity) {
        self.mesh.replace_identity(identity.clone());
        *self.local.identity.write() = identity;
    }

    /// Asks the leader of the control group, wherever it is.
    ///
    /// # Errors
    /// See [`Control::ask_leader`].
    pub fn ask_leader<'a>(
        &'a self,
        request: &'a LeaderRequest,
    ) -> BoxFuture<'a, Result<LeaderAnswer, Failure>> {
        let ask_here =
            |request| self.request_actors.ask_leader_here(self.identity().peer(), request);
        // Boxed, or every role would compile it once more.
        async move { self.control.ask_leader(request, ask_here).await }.boxed()
    }
}

/// Exits because an essential actor keeps crashing. A node without it would appear healthy and
/// not do its part, such as a leader that takes no requests. A restart may repair it.
pub fn exit_without(actor: &str, reason: &str) -> ! {
    tracing::error!(actor, reason, "an essential actor keeps crashing; the process exits");
    std::process::exit(1)
}
