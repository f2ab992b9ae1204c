//! Builds the [`Host`] from the data directory and the settings.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rand::RngExt;
use rung_consensus::{Consensus, ConsensusConfig, MeshNetwork};
use rung_control_plane::State;
use rung_host::cluster::bundles::Bundles;
use rung_host::cluster::control::{Control, Generations};
use rung_host::cluster::control_machine::Published;
use rung_host::cluster::follow;
use rung_host::cluster::protocol::{Contact, service};
use rung_host::cluster::soft_state::SoftState;
use rung_host::cluster::streams::StreamTable;
use rung_host::handle::bindings::Bindings;
use rung_host::handle::host::{LocalState, start_failure};
use rung_host::handle::offers::Offers;
use rung_host::handle::storage_health::{StorageHealth, startup};
use rung_host::leader::request_actors::RequestActors;
use rung_host::leader::requests::{LeaderRequests, RetainedFiles};
use rung_host::leader::scaling::Scaling;
use rung_host::machine::data_dir::DataDir;
use rung_host::machine::limits::NodeLimits;
use rung_host::{Addresses, Host};
use rung_membership::{Membership, MembershipConfig, Seed};
use rung_proto::{Code, Failure, Generation, Incarnation, encoding};
use rung_runtime::{Actors, ChildSpec, ServiceTable, Supervisor, TaskSet};
use rung_transport::{Handlers, Mesh, MeshConfig};
use rung_wal::disk::RealDisk;
use rung_wal::{Recovery, Wal, WalConfig};
use tokio::sync::mpsc;

use crate::node::chaos::Chaos;
use crate::run::bootstrap::{self, Beginning, Start, stored_contacts};
use crate::run::services::{self, HostCell};

/// Datagrams and hints that may wait for membership.
const DATAGRAMS: usize = 4096;
const HINTS: usize = 256;

/// What is left to do of a start when the roles are there: see [`crate::node::Node::open`].
pub struct Opening {
    pub(crate) beginning: Beginning,
    pub(crate) recovery: Recovery,
    /// Whether a peer has responded during the start.
    pub(crate) has_peer: bool,
    pub(crate) chaos: Chaos,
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

pub(super) fn known_state(data: &DataDir) -> State {
    let stored = std::fs::read(data.join(follow::STATE_FILE)).ok();
    let state = stored.and_then(|bytes| encoding::decode::<State>(&bytes).ok());
    // A damaged file costs nothing but the head start: it is followed anew.
    state.unwrap_or_default()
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
    membership: Membership,
    membership_actor: ChildSpec,
}

/// Starts the mesh and the membership protocol on it.
fn start_mesh(
    beginning: &Beginning,
    data: &Arc<DataDir>,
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
    let addresses = Addresses::of(&beginning.settings);
    let marked = Arc::downgrade(data);
    let config = MeshConfig {
        bind: addresses.mesh_listener,
        identity: beginning.identity.clone(),
        incarnation,
        generation,
        authorise: Arc::new(move |peer| {
            if state.borrow().removed.contains_key(&peer.node) {
                return Err(rung_transport::REMOVED.to_owned());
            }
            Ok(())
        }),
        accepts_previous: Arc::new(move || {
            marked.upgrade().is_some_and(|data| data.accepts_previous_release())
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
            let owner = rung_host::PortOwner::of_udp(*address);
            let owner = owner.map_or("another process".to_owned(), |it| it.to_string());
            Failure::new(Code::PortTaken, format!("UDP {address} is already in use"))
                .because(format!("{owner} is listening on that address"))
                .next("stop it, or choose another --bind or --port-offset")
        }
        _ => Failure::new(Code::Config, "the mesh could not start").because(&error),
    })?;
    let contacts = known_contacts(data, beginning, &published.current());
    let config = MembershipConfig {
        node: beginning.node,
        incarnation,
        address: addresses.mesh,
        dc: beginning.settings.dc.clone(),
        name: beginning.settings.name.clone(),
        seeds: contacts.iter().map(|it| Seed { node: it.node, address: it.mesh }).collect(),
        settings: beginning.settings.timing().membership(),
        service: service::MEMBERSHIP,
        random_seed: rand::rng().random(),
    };
    rung_host::machine::clock::mark_membership_start();
    let (membership, membership_actor) =
        Membership::new(config, mesh.clone(), datagrams, closed)
            .map_err(|error| start_failure("membership could not start", &error))?;
    Ok(MeshParts { mesh, services, streams, membership, membership_actor })
}

/// Starts what a node has without its roles, on its data directory.
///
/// # Errors
/// Everything that keeps a node from starting, each with what to do.
pub fn start_host(
    start: &Start,
    data: Arc<DataDir>,
) -> BoxFuture<'_, Result<(Arc<Host>, Opening), Failure>> {
    // Boxed, so that the caller's crate does not compile the bootstrap.
    Box::pin(assemble(start, data))
}

async fn assemble(start: &Start, data: Arc<DataDir>) -> Result<(Arc<Host>, Opening), Failure> {
    crate::run::removal::refuse_start(&data)?;
    crate::run::old_data::adopt(&data).await?;
    let beginning = bootstrap::begin(start, &data).await?;
    if beginning.creation.is_none() {
        bootstrap::finish(&data, &beginning)?;
    }
    for directory in ["logs", "uploads", "control", "secrets"] {
        data.make_private_dir(directory)?;
    }
    let published = Published::new(known_state(&data));
    let cell = HostCell::default();
    let generations = Generations::load(&data)?;
    let generation = Generation(generations.current);
    let (wal, recovery) = open_log(&data)?;
    let (identity, settings) = (&beginning.identity, &beginning.settings);
    let known = startup::check(identity, settings, &data, &wal, &published.current()).await?;
    let recorded = published.current().nodes.get(&beginning.node).map(|it| it.incarnation);
    let incarnation = data.next_incarnation(known.max(recorded).unwrap_or_default())?;
    let limits = NodeLimits::new(beginning.settings.limits);
    let MeshParts { mesh, services, streams, membership, membership_actor } =
        start_mesh(&beginning, &data, incarnation, &published, generation, &limits, &cell)?;
    let network = MeshNetwork::new(mesh.clone(), service::RAFT);
    let consensus = Consensus::start(ConsensusConfig {
        node: beginning.node,
        generation,
        dir: data.join("groups"),
        disk: Arc::new(RealDisk),
        wal: wal.clone(),
        network: Arc::new(network),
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
    let bundles =
        Bundles::new(beginning.node, settings.dc.clone(), store, mesh.clone(), membership.clone());
    let leader_requests = LeaderRequests {
        control: control.clone(),
        membership: membership.clone(),
        soft: soft.clone(),
        bundles: bundles.clone(),
        scaling: Scaling::new(start.scale_down_after),
        certificate_lifetime: start.certificate_lifetime,
        retained_files: RetainedFiles::default(),
    };
    let actors = Actors::new();
    let host = Arc::new(Host {
        id: beginning.node,
        settings: beginning.settings.clone(),
        limits,
        budget_status: tokio::sync::watch::Sender::new(Vec::new()),
        incarnation,
        addresses: Addresses::of(settings),
        seed: start.join.clone(),
        mesh,
        services,
        streams,
        membership,
        consensus,
        storage_health: StorageHealth::new(&wal),
        wal,
        control,
        soft,
        bundles,
        offers: Offers::default(),
        bindings: Bindings::load(&data),
        supervisor: Supervisor::root(Arc::clone(&actors)),
        actors,
        tasks: TaskSet::new(),
        leader_requests,
        request_actors: RequestActors::default(),
        local: LocalState::new(beginning.identity.clone()),
        data,
    });
    host.supervise(membership_actor).keep();
    // Set once, just above.
    let _ = cell.set(Arc::downgrade(&host));
    let chaos = Chaos::new(start.simulate_links);
    Ok((host, Opening { beginning, recovery, has_peer: known.is_some(), chaos }))
}
