//! The mesh: one UDP port on which a node speaks with all others.

mod config;
mod streams;

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rung_proto::{Generation, Incarnation, NodeId};
use tokio::sync::watch;

pub use config::{
    Authorise, CallHandler, Datagram, Handlers, IncomingCall, JoinHandler, MAX_DATAGRAM,
    MeshConfig, MeshLimits, StreamHandler,
};
pub use streams::SpareConnection;

use crate::data::{self, DataPlane};
use crate::error::{CallError, MeshError};
use crate::frame::LinkClass;
use crate::identity::{NodeIdentity, PeerIdentity};
use crate::lane::Lane;
use crate::link::{CloseCode, Link};
use crate::peer::{Outgoing, Peer, Submitted};
use crate::serve::LocalServer;
use crate::shape::{LinkShape, LinkShapes};
use crate::tls::Credentials;
use crate::{endpoint, join};

/// The state of the connection with one peer.
#[derive(Clone, Debug)]
pub struct PeerLink {
    pub node: NodeId,
    pub dc: Option<String>,
    /// Where it is connected, or would be looked for.
    pub address: Option<SocketAddr>,
    pub connected: bool,
    pub incarnation: Option<Incarnation>,
    pub generation: Option<Generation>,
    /// Smoothed round-trip time.
    pub rtt: Option<Duration>,
    /// UDP payload bytes of the current connections.
    pub bytes_sent: u64,
    pub bytes_received: u64,
    pub packets_lost: u64,
    /// Bytes that wait to be written to the lanes.
    pub queued_bytes: u64,
    pub datagrams_dropped: u64,
    pub posts_dropped: u64,
}

/// What counts for the mesh as a whole.
#[derive(Default)]
pub(crate) struct Counters {
    /// Datagrams that arrived and found the receiver full.
    pub datagrams_dropped: AtomicU64,
    /// Calls that were refused because too many were worked on.
    pub calls_refused: AtomicU64,
    /// Connections that were refused, for whatever reason.
    pub connections_refused: AtomicU64,
}

/// [`Counters`] at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MeshCounters {
    pub datagrams_dropped: u64,
    pub calls_refused: u64,
    pub connections_refused: u64,
    /// Packets that simulated links lost.
    pub packets_shaped_away: u64,
}

pub(crate) struct Inner {
    pub me: PeerIdentity,
    pub incarnation: Incarnation,
    pub limits: MeshLimits,
    authorise: Authorise,
    pub accepts_previous: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The peers whose refusal for their version has been logged.
    pub incompatible_peers: Mutex<HashSet<NodeId>>,
    pub handlers: Handlers,
    pub endpoint: quinn::Endpoint,
    pub data: DataPlane,
    pub local_addr: SocketAddr,
    pub credentials: Arc<Credentials>,
    pub client_main: quinn::ClientConfig,
    pub client_bulk: quinn::ClientConfig,
    /// The runtime of the mesh; callers may be on another one.
    pub runtime: tokio::runtime::Handle,
    pub shapes: Arc<LinkShapes>,
    peers: Mutex<HashMap<NodeId, Arc<Peer>>>,
    dc_hints: Mutex<HashMap<NodeId, String>>,
    generation: AtomicU64,
    generation_seen: watch::Sender<Generation>,
    pub removal_seen: watch::Sender<bool>,
    pub connections: AtomicUsize,
    pub counters: Counters,
    pub joins: join::JoinGate,
    local: LocalServer,
}

/// A node's place in the mesh. Clones are the same mesh. It lives until
/// [`Mesh::close`].
#[derive(Clone)]
pub struct Mesh {
    inner: Arc<Inner>,
}

impl Mesh {
    /// Listens, and accepts peers from now on.
    ///
    /// # Errors
    /// When the address cannot be listened on, the certificate is not usable, or
    /// there is no tokio runtime.
    pub fn start(config: MeshConfig, handlers: Handlers) -> Result<Mesh, MeshError> {
        let runtime = tokio::runtime::Handle::try_current().map_err(|_| MeshError::NoRuntime)?;
        let shapes = Arc::new(LinkShapes::default());
        let (socket, data_sockets) = data::bind_sockets(config.bind, config.limits.thread_count())
            .map_err(|source| MeshError::Bind { address: config.bind, source })?;
        let parts = endpoint::open(&config, &shapes, socket)?;
        let (data, threads) = DataPlane::start(&config, &parts, data_sockets, &shapes)?;
        let pump = shapes.clone().pump();
        // The threads stop with the core runtime.
        runtime.spawn(async move {
            let _threads = threads;
            pump.await;
        });
        let inner = Arc::new(Inner {
            me: config.identity.peer(),
            incarnation: config.incarnation,
            joins: join::JoinGate::new(&config.limits),
            local: LocalServer::new(&config.limits),
            limits: config.limits,
            authorise: config.authorise,
            accepts_previous: config.accepts_previous,
            incompatible_peers: Mutex::default(),
            handlers,
            endpoint: parts.endpoint,
            data,
            local_addr: parts.local_addr,
            credentials: parts.credentials,
            client_main: parts.client_main,
            client_bulk: parts.client_bulk,
            runtime: runtime.clone(),
            shapes,
            peers: Mutex::default(),
            dc_hints: Mutex::default(),
            generation: AtomicU64::new(config.generation.0),
            generation_seen: watch::Sender::new(config.generation),
            removal_seen: watch::Sender::new(false),
            connections: AtomicUsize::new(0),
            counters: Counters::default(),
        });
        for (endpoint, runtime) in inner.data.listeners().chain([(&inner.endpoint, &runtime)]) {
            runtime.spawn(endpoint::accept_all(inner.clone(), endpoint.clone()));
        }
        tracing::info!(node = %inner.me.node, address = %inner.local_addr, "the mesh is listening");
        Ok(Mesh { inner })
    }

    /// The UDP address that it listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr
    }

    /// Who we are.
    pub fn identity(&self) -> PeerIdentity {
        self.inner.me.clone()
    }

    /// Enters a node into the address book.
    pub fn set_peer(&self, node: NodeId, address: SocketAddr) {
        if node == self.inner.me.node {
            return;
        }
        let Some(peer) = self.inner.peer_or_new(node) else {
            tracing::error!(peer = %node, "the address book is full");
            return;
        };
        peer.set_address(address);
        let dc = self.inner.dc_hints.lock().get(&node).cloned();
        if let Some(dc) = dc {
            self.inner.shapes.learn(address, &dc);
        }
    }

    /// Tells in which data center a node is, before there was a connection with
    /// it. Only simulated links need to know.
    pub fn set_peer_dc(&self, node: NodeId, dc: &str) {
        let peer = self.inner.peer(node);
        if let Some(address) = peer.and_then(|peer| peer.address()) {
            self.inner.shapes.learn(address, dc);
        }
        let mut hints = self.inner.dc_hints.lock();
        if hints.len() < self.inner.limits.max_connections || hints.contains_key(&node) {
            hints.insert(node, dc.to_owned());
        }
    }

    /// Takes a node out of the address book and closes its connections.
    pub fn remove_peer(&self, node: NodeId) {
        let peer = self.inner.peers.lock().remove(&node);
        self.inner.dc_hints.lock().remove(&node);
        let Some(peer) = peer else { return };
        for link in peer.remove() {
            link.close(CloseCode::Refused, "the node was removed");
        }
    }

    /// Where a node is looked for.
    pub fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.inner.peer(node)?.address()
    }

    /// Ends the connections with a node whose process has ended, so that nobody waits
    /// for answers of it. It stays in the address book.
    pub fn disconnect(&self, node: NodeId) {
        let links = self.inner.peer(node).map(|peer| peer.all_links());
        for link in links.into_iter().flatten() {
            link.close(CloseCode::Done, "the peer process has exited");
        }
    }

    /// Uses another certificate for new connections; those that exist go on.
    /// One that TLS cannot use is logged and the old one kept.
    pub fn replace_identity(&self, identity: NodeIdentity) {
        if identity.peer() != self.inner.me {
            tracing::error!(
                identity = %identity.peer(),
                "rejected a certificate that belongs to another node"
            );
            return;
        }
        if let Err(error) = self.inner.credentials.replace(&identity) {
            tracing::error!(%error, "cannot install the renewed certificate");
        }
    }

    /// Greets with another generation from now on.
    pub fn set_generation(&self, generation: Generation) {
        self.inner.generation.store(generation.0, Ordering::Release);
        self.inner.meet_generation(generation);
    }

    /// The highest generation that was met so far, our own included. Whoever
    /// finds it above its own must not act on its own logs any more.
    pub fn generation_seen(&self) -> watch::Receiver<Generation> {
        self.inner.generation_seen.subscribe()
    }

    /// Becomes true once an authenticated peer has refused this node with [`crate::REMOVED`].
    pub fn removal_seen(&self) -> watch::Receiver<bool> {
        self.inner.removal_seen.subscribe()
    }

    /// Asks a node and waits for the answer. It is done at most once; where
    /// [`CallError::outcome_unknown`] is true it may have been done.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(
        &self,
        to: NodeId,
        lane: Lane,
        service: u16,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let inner = &self.inner;
        inner.check_size(&body)?;
        let deadline = Instant::now() + deadline.min(MAX_DEADLINE);
        if to == inner.me.node {
            return inner.local.call(inner, lane, service, body, deadline).await;
        }
        let peer = inner.peer(to).ok_or(CallError::UnknownPeer)?;
        let (call, answer) = peer.register(lane);
        let outgoing = Outgoing::Call { id: call.id, service, body, deadline };
        inner.submit(&peer, lane, outgoing)?;
        match tokio::time::timeout_at(deadline.into(), answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(CallError::ConnectionLost),
            Err(_) if call.give_up() => Err(CallError::Deadline),
            Err(_) => {
                Err(CallError::Unreachable("there was no connection before the deadline".into()))
            }
        }
    }

    /// Sends one way, in order with the other posts and calls on that lane. It
    /// never waits.
    ///
    /// # Errors
    /// When the node is unknown, the message too large or the queue full. That
    /// it was sent does not mean that it arrives.
    pub fn post(&self, to: NodeId, lane: Lane, service: u16, body: Bytes) -> Result<(), CallError> {
        let inner = &self.inner;
        inner.check_size(&body)?;
        if to == inner.me.node {
            return inner.local.post(inner, lane, service, body);
        }
        let peer = inner.peer(to).ok_or(CallError::UnknownPeer)?;
        inner.submit(&peer, lane, Outgoing::Post { service, body })
    }

    /// Sends at most [`MAX_DATAGRAM`] bytes, which may get lost. It connects on
    /// demand, to `address` where the address book has none.
    pub fn send_datagram(&self, to: NodeId, address: SocketAddr, body: Bytes) {
        if to == self.inner.me.node {
            return;
        }
        let Some(peer) = self.inner.peer_or_new(to) else {
            return;
        };
        if body.len() > MAX_DATAGRAM {
            tracing::debug!(size = body.len(), limit = MAX_DATAGRAM, "datagram too large");
            peer.datagrams_dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if peer.send_datagram(address, body) {
            self.inner.start_dial(&peer, LinkClass::Main);
        }
    }

    /// The round-trip time to a connected peer.
    pub fn rtt(&self, node: NodeId) -> Option<Duration> {
        self.inner.peer(node)?.links().first().map(|link| link.connection.rtt())
    }

    /// All peers, for metrics.
    pub fn peers(&self) -> Vec<PeerLink> {
        self.inner.all_peers().iter().map(|peer| describe(peer)).collect()
    }

    /// Counters of the whole mesh.
    pub fn counters(&self) -> MeshCounters {
        let counters = &self.inner.counters;
        MeshCounters {
            datagrams_dropped: counters.datagrams_dropped.load(Ordering::Relaxed),
            calls_refused: counters.calls_refused.load(Ordering::Relaxed),
            connections_refused: counters.connections_refused.load(Ordering::Relaxed),
            packets_shaped_away: self.inner.shapes.lost(),
        }
    }

    /// Simulates the link to a data center: what we send there is late, lost or
    /// cut off. `None` ends it.
    pub fn shape(&self, dc: &str, shape: Option<LinkShape>) {
        self.inner.shapes.set(dc, shape);
    }

    /// Drops all outgoing packets, so that peers treat this node as failed.
    pub fn set_isolated(&self, is_isolated: bool) {
        self.inner.shapes.is_isolated.store(is_isolated, Ordering::Relaxed);
    }

    /// Ends all connections, tells the peers so, and stops listening.
    pub async fn close(&self) {
        const REASON: &str = "the node is shutting down";
        let inner = &self.inner;
        let listeners = inner.data.listeners().map(|(endpoint, _)| endpoint);
        let endpoints: Vec<_> = listeners.chain([&inner.endpoint]).collect();
        for endpoint in &endpoints {
            endpoint.close((CloseCode::Shutdown as u32).into(), REASON.as_bytes());
        }
        for link in inner.all_peers().iter().flat_map(|peer| peer.all_links()) {
            link.close(CloseCode::Shutdown, REASON);
        }
        // The peers learn of it by the closing packets; one that does not
        // acknowledge them must not hold us up.
        let idle = join_all(endpoints.into_iter().map(quinn::Endpoint::wait_idle));
        let _ = tokio::time::timeout(Duration::from_secs(1), idle).await;
    }
}

/// No call waits longer than that.
const MAX_DEADLINE: Duration = Duration::from_secs(3600);

fn describe(peer: &Peer) -> PeerLink {
    let links = peer.links();
    let main = links.iter().find(|link| link.class == LinkClass::Main);
    let first = links.first();
    let mut described = PeerLink {
        node: peer.node,
        dc: first.map(|link| link.identity.dc.clone()),
        address: first.map(|link| link.connection.remote_address()).or_else(|| peer.address()),
        connected: main.is_some(),
        incarnation: first.map(|link| link.incarnation),
        generation: first.map(|link| link.generation),
        rtt: first.map(|link| link.connection.rtt()),
        bytes_sent: 0,
        bytes_received: 0,
        packets_lost: 0,
        queued_bytes: 0,
        datagrams_dropped: peer.datagrams_dropped.load(Ordering::Relaxed),
        posts_dropped: peer.posts_dropped.load(Ordering::Relaxed),
    };
    for link in &links {
        let stats = link.connection.stats();
        described.bytes_sent += stats.udp_tx.bytes;
        described.bytes_received += stats.udp_rx.bytes;
        described.packets_lost += stats.path.lost_packets;
        for lane in Lane::ALL {
            described.queued_bytes += link.outbox(lane).waiting() as u64;
        }
    }
    described
}

impl Inner {
    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.lock().get(&node).cloned()
    }

    /// The peer, as a new one if need be; nothing when there are too many.
    pub(crate) fn peer_or_new(&self, node: NodeId) -> Option<Arc<Peer>> {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get(&node) {
            return Some(peer.clone());
        }
        if peers.len() >= self.limits.max_connections {
            return None;
        }
        let peer = Peer::new(node);
        peers.insert(node, peer.clone());
        Some(peer)
    }

    /// Whether a peer that greets us is welcome.
    pub(crate) fn admit(
        &self,
        identity: &PeerIdentity,
        incarnation: Incarnation,
    ) -> Result<(), String> {
        self.authorise(identity)?;
        if self.connections.load(Ordering::Relaxed) >= self.limits.max_connections {
            return Err("there are too many connections".to_owned());
        }
        self.peer(identity.node).map_or(Ok(()), |peer| peer.check_incarnation(incarnation))
    }

    pub(crate) fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::Acquire))
    }

    pub(crate) fn meet_generation(&self, generation: Generation) {
        self.generation_seen.send_if_modified(|seen| {
            let higher = generation > *seen;
            if higher {
                *seen = generation;
            }
            higher
        });
    }

    pub(crate) fn authorise(&self, identity: &PeerIdentity) -> Result<(), String> {
        (self.authorise)(identity)
    }

    pub(crate) fn client_config(&self, class: LinkClass) -> quinn::ClientConfig {
        match class {
            LinkClass::Main => self.client_main.clone(),
            _ => self.client_bulk.clone(),
        }
    }

    fn check_size(&self, body: &Bytes) -> Result<(), CallError> {
        let (size, limit) = (body.len(), self.limits.max_frame);
        if size > limit { Err(CallError::TooLarge { size, limit }) } else { Ok(()) }
    }

    fn submit(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        lane: Lane,
        outgoing: Outgoing,
    ) -> Result<(), CallError> {
        if let Submitted::Waiting { dial: true } = peer.submit(lane, outgoing, &self.limits)? {
            self.start_dial(peer, LinkClass::Main);
        }
        Ok(())
    }

    /// Records the data center of a connection's address for the simulated links.
    pub(crate) fn learn_address(&self, link: &Link) {
        self.shapes.prune(|| {
            let peers = self.all_peers();
            let links = peers.iter().flat_map(|peer| peer.all_links());
            let connected = links.map(|link| link.connection.remote_address());
            connected.chain(peers.iter().filter_map(|peer| peer.address())).collect()
        });
        self.shapes.learn(link.connection.remote_address(), &link.identity.dc);
    }

    fn all_peers(&self) -> Vec<Arc<Peer>> {
        self.peers.lock().values().cloned().collect()
    }

    /// Connects in the background, on the mesh's own runtime.
    fn start_dial(self: &Arc<Self>, peer: &Arc<Peer>, class: LinkClass) {
        let dial = endpoint::dial(self.clone(), peer.clone(), class);
        self.runtime.spawn(dial);
    }
}
