//! Data streams: the traffic of apps, on connections that data threads own.
//!
//! A thread has its own connections for each peer, class and window size, and opens another one
//! when those are full. `DESIGN.md` explains the choices.

mod dial;
mod steering;
mod threads;
mod traffic;

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::Handle;

pub(crate) use dial::{Routes, keep_spare, open};
pub(crate) use steering::{bind_sockets, requested_window};
pub(crate) use threads::Threads;
pub use threads::{is_data_thread, run_data_thread};
pub use traffic::Traffic;
pub(crate) use traffic::{Budgets, Class, Lease, Window};

use crate::endpoint::{self, EndpointParts};
use crate::error::MeshError;
use crate::link::{CloseCode, Link};
use crate::mesh::{Inner, MeshConfig, MeshLimits};
use crate::peer::Peer;
use crate::shape::LinkShapes;

/// The code of a stream that the peer refused at its limit, before it read the stream's content.
pub const OVER_LIMIT: u32 = 0x2f;

/// Quinn allocates an entry for each permitted stream, so a connection permits only these.
const STREAMS_PER_CONNECTION: u32 = 1024;

/// The state that all data threads share.
pub(crate) struct DataPlane {
    pub budgets: Budgets,
    /// The endpoints of the mesh threads. Empty if the kernel cannot steer packets.
    listeners: Vec<quinn::Endpoint>,
    runtimes: Vec<Handle>,
    next_thread: AtomicUsize,
    /// Indexed by [`Window`], like `servers`.
    clients: Vec<quinn::ClientConfig>,
    servers: Vec<Arc<quinn::ServerConfig>>,
}

impl DataPlane {
    pub fn start(
        config: &MeshConfig,
        parts: &EndpointParts,
        sockets: Vec<UdpSocket>,
        shapes: &Arc<LinkShapes>,
    ) -> Result<(Self, Threads), MeshError> {
        let limits = &config.limits;
        let (threads, runtimes) =
            Threads::start(limits.thread_count()).map_err(MeshError::Thread)?;
        let mut listeners = Vec::new();
        for ((slot, socket), runtime) in (0..).zip(sockets).zip(&runtimes) {
            let _entered = runtime.enter();
            let mut settings = endpoint::endpoint_config(config.identity.secret_key());
            settings.cid_generator(move || Box::new(steering::SlotIds(slot)));
            let listener = endpoint::on_socket(socket, settings, Some(&parts.server), shapes);
            let address = config.bind;
            listeners.push(listener.map_err(|source| MeshError::Bind { address, source })?);
        }
        let (mut clients, mut servers) = (Vec::new(), Vec::new());
        for window in Window::ALL {
            let (mut client, mut server) = (parts.client_bulk.clone(), parts.server.clone());
            let mut accepting = endpoint::transport(limits, None)?;
            accepting.stream_receive_window(window.bytes(limits).into());
            server.transport_config(Arc::new(accepting));
            servers.push(Arc::new(server));
            let mut dialing = endpoint::transport(limits, None)?;
            dialing
                .stream_receive_window(window.bytes(limits).into())
                .receive_window(connection_window(limits))
                .max_concurrent_bidi_streams(0u32.into())
                .keep_alive_interval(Some(limits.keep_alive));
            client.transport_config(Arc::new(dialing));
            clients.push(client);
        }
        let (budgets, next_thread) = (Budgets::new(limits), AtomicUsize::new(0));
        Ok((Self { budgets, listeners, runtimes, next_thread, clients, servers }, threads))
    }

    pub fn listeners(&self) -> impl Iterator<Item = (&quinn::Endpoint, &Handle)> {
        self.listeners.iter().zip(&self.runtimes)
    }

    pub fn server(&self, window: Window) -> Arc<quinn::ServerConfig> {
        Arc::clone(&self.servers[window as usize])
    }

    /// The mesh threads in rotation.
    pub fn next_runtime(&self) -> &Handle {
        &self.runtimes[self.next_thread.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()]
    }
}

/// More than all streams can fill, so that unread streams never block another one. The factor
/// covers credit that Quinn has freed but not yet announced.
fn connection_window(limits: &MeshLimits) -> quinn::VarInt {
    let bytes = 2 * u64::from(STREAMS_PER_CONNECTION) * u64::from(limits.stream_window);
    quinn::VarInt::from_u64(bytes).unwrap_or(quinn::VarInt::MAX)
}

/// Serves a data connection that a peer has opened.
pub(crate) fn adopt(mesh: &Arc<Inner>, peer: &Arc<Peer>, link: Arc<Link>) -> Result<(), String> {
    let registered = Registered::new(mesh, peer, &link)?;
    link.connection.set_receive_window(connection_window(&mesh.limits));
    link.connection.set_max_concurrent_bi_streams(STREAMS_PER_CONNECTION.into());
    let serve = crate::serve::accept_streams(Arc::clone(mesh), link);
    tokio::spawn(async move {
        serve.await;
        drop(registered);
    });
    Ok(())
}

/// A data connection that ends when its peer restarts, is removed or is declared down. Dropping it
/// closes the connection, so that no stream waits for a thread that has exited.
struct Registered {
    peer: Arc<Peer>,
    link: Arc<Link>,
}

impl Registered {
    fn new(mesh: &Inner, peer: &Arc<Peer>, link: &Arc<Link>) -> Result<Self, String> {
        mesh.learn_address(link);
        peer.add_data_link(link, mesh.limits.max_connections)?;
        Ok(Self { peer: Arc::clone(peer), link: Arc::clone(link) })
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.link.close(CloseCode::Done, "the connection is no longer used");
        self.peer.remove_data_link(&self.link);
    }
}
