//! A listening socket and its accept loop.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tracing::Instrument;

use crate::pool::{Counted, Workers};

/// Connections that the kernel queues until they are accepted.
const BACKLOG: i32 = 1024;
/// The pause after a failed accept, which usually means that file descriptors or memory ran out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// What a server does with the connections of one listener.
pub trait Service: Send + Sync + 'static {
    /// What a connection holds from its admission on, such as a slot under a limit.
    type Permit: Send + 'static;

    /// Admits a new connection, or returns `None` to close it. `load` is the number of tasks in
    /// the pool. The listener accepts no other connection until this returns.
    fn admit(&self, load: usize) -> impl Future<Output = Option<Self::Permit>> + Send;

    /// The protocol's error for a connection that is not admitted.
    fn refusal(&self) -> &'static str {
        ""
    }

    /// Serves a connection on a worker thread. `TCP_NODELAY` is set.
    fn serve(&self, stream: TcpStream, permit: Self::Permit) -> impl Future<Output = ()> + Send;
}

/// A bound socket, to be passed to [`crate::WorkerPool::accept`].
pub struct Listener {
    socket: std::net::TcpListener,
    address: SocketAddr,
}

impl Listener {
    /// # Errors
    /// When the address is in use or is not one of this machine.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        let socket = std::net::TcpListener::from(socket);
        Ok(Self { address: socket.local_addr()?, socket })
    }

    /// The bound address, with the port that the kernel chose if 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Hands each connection to the least loaded thread. `SO_REUSEPORT` would distribute them by
    /// hash instead, and long-lived connections would stay unbalanced.
    pub(crate) async fn accept(self, role: &'static str, workers: Workers, service: impl Service) {
        let (address, service) = (self.address, Arc::new(service));
        let listener = match TcpListener::from_std(self.socket) {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(role, %address, %error, "cannot listen"),
        };
        let mut is_failing = false;
        loop {
            let accepted = listener.accept().await;
            // The worker registers the socket with its own runtime.
            let (stream, peer) = match accepted.and_then(|(it, peer)| Ok((it.into_std()?, peer))) {
                Ok(accepted) => accepted,
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(role, %address, %error, "cannot accept connections");
                    }
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            is_failing = false;
            let Some(permit) = service.admit(workers.load()).await else {
                // The socket is nonblocking, and its send buffer is empty.
                let _ = (&stream).write(service.refusal().as_bytes());
                continue;
            };
            let worker = workers.least_loaded();
            let (service, counted) = (Arc::clone(&service), Counted::new(&worker.load));
            let connection = async move {
                let _counted = counted;
                match stream.set_nodelay(true).and_then(|()| TcpStream::from_std(stream)) {
                    Ok(stream) => service.serve(stream, permit).await,
                    Err(error) => tracing::debug!(%error, "the connection could not be set up"),
                }
            };
            let span = tracing::debug_span!("connection", role, %peer);
            worker.runtime.spawn(connection.instrument(span));
        }
    }
}
