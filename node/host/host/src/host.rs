//! What a node has for all of its roles: its identity, its ways to the others, what
//! they agreed on, and what they say of themselves.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rand::RngExt;
use rung_consensus::{Consensus, ConsensusConfig, MeshNetwork};
use rung_control_plane::{State, View};
use rung_membership::{Membership, MembershipConfig, Seed};
use rung_proto::{Code, Failure, Generation, Incarnation, NodeId, Role, encoding};
use rung_runtime::{
    ActorRouter, Actors, Child, ChildSpec, Exit, ServiceHandler, ServiceTable, Supervisor, TaskSet,
};
use rung_transport::{
    Handlers, Mesh, MeshConfig, MeshStream, NodeIdentity, PeerIdentity, StreamKind,
};
use rung_wal::disk::RealDisk;
use rung_wal::{Recovery, Wal, WalConfig};
use tokio::sync::mpsc;

use crate::addresses::Addresses;
use crate::bindings::Bindings;
use crate::bootstrap::{self, Beginning, Start};
use crate::bundles::Bundles;
use crate::chaos::Chaos;
use crate::control::{Control, Generations};
use crate::control_machine::Published;
use crate::data_dir::DataDir;
use crate::kept_logs::KeptLogs;
use crate::leader_requests::LeaderRequests;
use crate::limits::NodeLimits;
use crate::offers::Offers;
use crate::protocol::{Contact, LeaderAnswer, LeaderRequest, service};
use crate::request_actors::RequestActors;
use crate::role_log::RoleLog;
use crate::scaling::Scaling;
use crate::settings::Settings;
use crate::soft_state::SoftState;
use crate::storage_health::{self, StorageHealth};
use crate::streams::StreamTable;
use crate::{follow, observe, services};

/// Datagrams and hints that may wait for membership.
const DATAGRAMS: usize = 4096;
const HINTS: usize = 256;
/// Where the contacts of earlier starts are kept.
pub(crate) const CONTACTS_FILE: &str = "control/contacts";

/// Why a node does not vote whose program is older than the control log.
pub const OUTDATED: &str = "the control log needs a newer version of Rung";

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
    pub(crate) seed: Option<String>,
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
    pub chaos: Chaos,
    pub storage_health: StorageHealth,
    pub role_log: Arc<RoleLog>,
    /// The last lines of others.
    pub(crate) kept_logs: KeptLogs,
    pub actors: Arc<Actors>,
    pub(crate) supervisor: Supervisor,
    /// Short tasks that serve one request or stream.
    pub tasks: TaskSet,
    pub leader_requests: LeaderRequests,
    pub(crate) request_actors: RequestActors,
    pub(crate) router: Arc<ActorRouter>,
    services: Arc<ServiceTable>,
    streams: Arc<StreamTable>,
    /// Roles that were given up here, and why.
    broken: Mutex<BTreeMap<Role, String>>,
    identity: RwLock<NodeIdentity>,
}

/// What the mesh's handlers find the node by, once it is there.
pub(crate) type HostCell = Arc<OnceLock<Weak<Host>>>;

/// The node, unless it is still starting or has ended.
pub(crate) fn found(cell: &HostCell) -> Option<Arc<Host>> {
    cell.get().and_then(Weak::upgrade)
}

/// What is left to do of a start when the roles are there: see [`crate::Node::open`].
pub struct Opening {
    pub(crate) beginning: Beginning,
    pub(crate) recovery: Recovery,
    /// Whether a peer has responded during the start.
    pub(crate) has_peer: bool,
}

fn start_failure(what: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, what).because(error)
}

fn open_log(data: &DataDir) -> Result<(Wal, Recovery), Failure> {
    let disk = Arc::new(RealDisk);
    Wal::open(disk, WalConfig::new(data.join("wal"))).map_err(|error| {
        use rung_wal::OpenError;
        let (code, next) = match &error {
            OpenError::Config(_) => (Code::Internal, "report this as a bug"),
            OpenError::InUse { .. } => (Code::DataInUse, "stop the other process"),
            OpenError::Newer { .. } => (Code::DataNewer, "start the newer version of rungd"),
            OpenError::DiskFull { .. } => (Code::DiskFull, "free space, then start again"),
            OpenError::Io { .. } => (Code::DiskFailed, "check the disk and its permissions"),
        };
        Failure::new(code, "the log of this node could not be opened").because(error).next(next)
    })
}

fn known_state(data: &DataDir) -> State {
    let stored = std::fs::read(data.join(follow::STATE_FILE)).ok();
    let state = stored.and_then(|bytes| encoding::decode::<State>(&bytes).ok());
    // A damaged file costs nothing but the head start: it is followed anew.
    state.unwrap_or_default()
}

/// Whom earlier starts knew; nobody when the file is not there or damaged.
pub(crate) fn stored_contacts(data: &DataDir) -> Vec<Contact> {
    let stored = std::fs::read(data.join(CONTACTS_FILE)).ok();
    stored.and_then(|bytes| encoding::decode(&bytes).ok()).unwrap_or_default()
}

fn known_contacts(data: &DataDir, beginning: &Beginning, state: &State) -> Vec<Contact> {
    let mut contacts = beginning.contacts.clone();
    contacts.extend(stored_contacts(data));
    // Membership forgets who was down for long; the state does not.
    for record in state.nodes.values() {
        if !contacts.iter().any(|contact| contact.node == record.id) {
            let incarnation = record.incarnation;
            contacts.push(Contact { node: record.id, mesh: record.mesh, incarnation });
        }
    }
    contacts.retain(|contact| !state.removed.contains_key(&contact.node));
    contacts.retain(|contact| contact.node != beginning.node);
    contacts
}

struct MeshParts {
    mesh: Mesh,
    services: Arc<ServiceTable>,
    streams: Arc<StreamTable>,
    datagrams: mpsc::Receiver<rung_transport::Datagram>,
    closed: mpsc::Receiver<rung_transport::PeerIdentity>,
}

fn start_mesh(
    beginning: &Beginning,
    address: SocketAddr,
    incarnation: Incarnation,
    published: &Published,
    generation: Generation,
    limits: &NodeLimits,
    cell: &HostCell,
) -> Result<MeshParts, Failure> {
    let (datagram, datagrams) = mpsc::channel(DATAGRAMS);
    let (closed_sender, closed) = mpsc::channel(HINTS);
    let (services, streams) = (ServiceTable::new(), StreamTable::new());
    let state = published.state.subscribe();
    let config = MeshConfig {
        bind: address,
        identity: beginning.identity.clone(),
        incarnation,
        generation,
        authorise: Arc::new(move |peer| {
            if state.borrow().removed.contains_key(&peer.node) {
                return Err(rung_transport::REMOVED.to_owned());
            }
            Ok(())
        }),
        limits: limits.mesh(),
    };
    let handlers = Handlers {
        call: services.handler(),
        stream: streams.handler(),
        datagram,
        join: services::join_handler(Arc::clone(cell)),
        closed: closed_sender,
    };
    let mesh = Mesh::start(config, handlers).map_err(|error| match &error {
        rung_transport::MeshError::Bind { address, source }
            if source.kind() == std::io::ErrorKind::AddrInUse =>
        {
            let owner = crate::PortOwner::of_udp(*address);
            let owner = owner.map_or("another process".to_owned(), |it| it.to_string());
            Failure::new(Code::PortTaken, format!("UDP {address} is already in use"))
                .because(format!("{owner} is listening on that address"))
                .next("stop it, or choose another --bind or --port-offset")
        }
        _ => Failure::new(Code::Config, "the mesh could not start").because(&error),
    })?;
    Ok(MeshParts { mesh, services, streams, datagrams, closed })
}

impl Host {
    /// Starts what a node has without its roles, on its data directory.
    ///
    /// # Errors
    /// Everything that keeps a node from starting, each with what to do.
    pub fn start(
        start: &Start,
        data: Arc<DataDir>,
        role_log: Arc<RoleLog>,
    ) -> BoxFuture<'_, Result<(Arc<Self>, Opening), Failure>> {
        // Boxed, so that the caller's crate does not compile the bootstrap.
        Box::pin(Self::assemble(start, data, role_log))
    }

    async fn assemble(
        start: &Start,
        data: Arc<DataDir>,
        role_log: Arc<RoleLog>,
    ) -> Result<(Arc<Self>, Opening), Failure> {
        crate::removal::refuse_start(&data)?;
        let beginning = bootstrap::begin(start, &data).await?;
        if beginning.creation.is_none() {
            bootstrap::finish(&data, &beginning)?;
        }
        for directory in ["logs", "uploads", "control", "secrets"] {
            data.make_private_dir(directory)?;
        }
        let addresses = Addresses::of(&beginning.settings);
        let published = Published::new(known_state(&data));
        let cell = HostCell::default();
        let generations = Generations::load(&data)?;
        let generation = Generation(generations.current);
        let (wal, recovery) = open_log(&data)?;
        let known =
            storage_health::startup::check(&beginning, &data, &wal, &published.current()).await?;
        let recorded = published.current().nodes.get(&beginning.node).map(|it| it.incarnation);
        let incarnation = data.next_incarnation(known.max(recorded).unwrap_or_default())?;
        let limits = NodeLimits::new(beginning.settings.limits);
        let parts = start_mesh(
            &beginning,
            addresses.mesh_listener,
            incarnation,
            &published,
            generation,
            &limits,
            &cell,
        )?;
        let mesh = parts.mesh;
        let (membership, membership_actor) = start_membership(
            &beginning,
            &addresses,
            incarnation,
            known_contacts(&data, &beginning, &published.current()),
            &mesh,
            (parts.datagrams, parts.closed),
        )?;
        let consensus = Consensus::start(ConsensusConfig {
            node: beginning.node,
            generation,
            dir: data.join("groups"),
            disk: Arc::new(RealDisk),
            wal: wal.clone(),
            network: Arc::new(MeshNetwork::new(mesh.clone(), service::RAFT)),
        });
        let control = Control::new(
            beginning.node,
            consensus.clone(),
            mesh.clone(),
            membership.clone(),
            Arc::clone(&data),
            published,
            generations,
        )?;
        let soft = SoftState::new(beginning.node, incarnation);
        let store = rung_bundle::Store::open(&data.join("bundles"), Default::default())
            .map_err(|error| start_failure("the bundle store could not be opened", &error))?;
        let bundles = Bundles::new(
            beginning.node,
            beginning.settings.dc.clone(),
            store,
            mesh.clone(),
            membership.clone(),
        );
        let leader_requests = LeaderRequests {
            control: control.clone(),
            membership: membership.clone(),
            soft: soft.clone(),
            bundles: bundles.clone(),
            scaling: Scaling::new(start.scale_down_after),
            certificate_lifetime: start.certificate_lifetime,
        };
        let actors = Actors::new();
        let request_actors = RequestActors::new();
        let router = ActorRouter::new(incarnation);
        request_actors
            .route(&router)
            .map_err(|error| start_failure("an actor is registered twice", &error))?;
        let supervisor = Supervisor::root(Arc::clone(&actors));
        supervise(&supervisor, membership_actor).keep();
        let host = Arc::new(Self {
            id: beginning.node,
            settings: beginning.settings.clone(),
            limits,
            budget_status: tokio::sync::watch::Sender::new(Vec::new()),
            incarnation,
            addresses,
            seed: start.join.clone(),
            mesh,
            services: parts.services,
            streams: parts.streams,
            membership,
            consensus,
            storage_health: StorageHealth::new(&wal),
            wal,
            control,
            soft,
            bundles,
            offers: Offers::default(),
            bindings: Bindings::load(&data),
            chaos: Chaos::new(start.simulate_links),
            role_log,
            kept_logs: KeptLogs::default(),
            actors,
            supervisor,
            tasks: TaskSet::new(),
            leader_requests,
            request_actors,
            router,
            broken: Mutex::default(),
            identity: RwLock::new(beginning.identity.clone()),
            data,
        });
        // Set once, just above.
        let _ = cell.set(Arc::downgrade(&host));
        Ok((host, Opening { beginning, recovery, has_peer: known.is_some() }))
    }

    /// Answers what other nodes call by this number; see [`service`] for those taken.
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

    /// Takes the streams of this kind that other nodes open; see [`crate::protocol`] for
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
    pub(crate) fn supervise(&self, spec: ChildSpec) -> Child {
        supervise(&self.supervisor, spec)
    }

    /// One look at everything that this node observes.
    pub fn view(&self) -> View {
        let leadership = self.control.leadership();
        observe::view(&self.control.state(), &self.membership.view(), &self.soft, &leadership)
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
        let mut broken = self.broken.lock().unwrap_or_else(PoisonError::into_inner);
        broken.insert(role, why);
        let list = broken.iter().map(|(role, why)| (*role, why.clone())).collect();
        self.soft.update(|mine| mine.broken_roles = list);
    }

    /// The role works again, or was taken away.
    pub fn report_mended(&self, role: Role) {
        if role == Role::Control && self.control.published().is_outdated() {
            return;
        }
        let mut broken = self.broken.lock().unwrap_or_else(PoisonError::into_inner);
        if broken.remove(&role).is_some() {
            let list = broken.iter().map(|(role, why)| (*role, why.clone())).collect();
            self.soft.update(|mine| mine.broken_roles = list);
        }
    }

    pub fn is_broken(&self, role: Role) -> bool {
        self.broken.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&role)
    }

    /// Roles that were given up here, and why.
    pub fn broken_roles(&self) -> BTreeMap<Role, String> {
        self.broken.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn name(&self) -> &str {
        &self.settings.name
    }

    pub fn dc(&self) -> &str {
        &self.settings.dc
    }

    pub fn identity(&self) -> NodeIdentity {
        self.identity.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn use_identity(&self, identity: NodeIdentity) {
        self.mesh.replace_identity(identity.clone());
        *self.identity.write().unwrap_or_else(PoisonError::into_inner) = identity;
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

fn supervise(root: &Supervisor, spec: ChildSpec) -> Child {
    let name = spec.name().to_owned();
    let exited = move |exit| match exit {
        Exit::Failed(reason) => exit_without(&name, &reason),
        Exit::Finished => {}
    };
    root.spawn(spec, exited)
}

/// Exits because an essential actor keeps crashing. A node without it would appear healthy and
/// not do its part, such as a leader that takes no requests. A restart may repair it.
pub(crate) fn exit_without(actor: &str, reason: &str) -> ! {
    tracing::error!(actor, reason, "an essential actor keeps crashing; the process exits");
    std::process::exit(1)
}

fn start_membership(
    beginning: &Beginning,
    addresses: &Addresses,
    incarnation: Incarnation,
    contacts: Vec<Contact>,
    mesh: &Mesh,
    (datagrams, closed): (
        mpsc::Receiver<rung_transport::Datagram>,
        mpsc::Receiver<rung_transport::PeerIdentity>,
    ),
) -> Result<(Membership, ChildSpec), Failure> {
    let seeds = contacts
        .into_iter()
        .map(|contact| Seed { node: contact.node, address: contact.mesh })
        .collect();
    let config = MembershipConfig {
        node: beginning.node,
        incarnation,
        address: addresses.mesh,
        dc: beginning.settings.dc.clone(),
        name: beginning.settings.name.clone(),
        seeds,
        settings: beginning.settings.timing().membership(),
        service: service::MEMBERSHIP,
        random_seed: rand::rng().random(),
    };
    crate::clock::mark_membership_start();
    Membership::new(config, mesh.clone(), datagrams, closed)
        .map_err(|error| start_failure("membership could not start", &error))
}
