//! A data-plane thread: its listeners, its connections and its upkeep.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::{Duration, Instant};

use rung_net::Stream;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsAcceptor;

use crate::accept::rewound::Rewound;
use crate::accept::{http1_front, http2_front, tcp_front};
use crate::config::{LbConfig, LbError};
use crate::protocol::buffer::ReadBuffer;
use crate::protocol::proxy_protocol::{self, ProxyHeader, ProxyHeaderError};
use crate::protocol::rewrite::ForwardedBy;
use crate::request::session::Session;
use crate::state::connection_slot::{ConnectionSlot, REFUSAL_TIMEOUT};
use crate::state::instance::Instance;
use crate::state::metrics::count;
use crate::state::shared::{Shared, Worker};
use crate::state::upstream::Connection;

/// Upkeep: lines of the log are handed over, idle connections looked after.
const UPKEEP: Duration = Duration::from_millis(500);
/// Connections that the kernel holds until they are accepted.
const BACKLOG: i32 = 4096;
/// Accepted sockets inherit this limit. Without it, each paused download pins megabytes of the
/// kernel's TCP memory, which all sockets of the machine share.
const MAX_UNSENT_BYTES: u32 = 256 * 1024;
/// A pause after the process ran out of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the handle asks of a thread.
pub(crate) enum Command {
    /// These get no new requests: close what is kept for them, then say so.
    Retire(Arc<Vec<Arc<Instance>>>, oneshot::Sender<()>),
    /// Starts to accept connections.
    Resume,
    /// Accept nothing more.
    StopListening(oneshot::Sender<()>),
    /// End; what is still open is cut off.
    End,
}

/// A listener of one thread.
pub(crate) struct Door {
    pub listener: std::net::TcpListener,
    /// Whether clients speak TLS there.
    pub tls: bool,
}

/// The listeners of all threads.
pub(crate) struct Doors(Vec<Vec<Door>>);

impl Doors {
    pub fn new(threads: usize) -> Self {
        Self((0..threads).map(|_| Vec::new()).collect())
    }

    /// Opens a port in every thread, and says where it is.
    pub fn open(
        &mut self,
        address: SocketAddr,
        tls: bool,
        config: &LbConfig,
    ) -> Result<SocketAddr, LbError> {
        let listeners = listen(address, self.0.len(), config.floating.contains(&address.ip()))?;
        let bound = listeners.first().and_then(|listener| listener.local_addr().ok());
        for (doors, listener) in self.0.iter_mut().zip(listeners) {
            doors.push(Door { listener, tls });
        }
        Ok(bound.unwrap_or(address))
    }

    /// Makes every thread accept from an existing listener, and returns its address.
    pub fn adopt(&mut self, listener: &std::net::TcpListener) -> std::io::Result<SocketAddr> {
        listener.set_nonblocking(true)?;
        socket2::SockRef::from(listener).listen(BACKLOG)?;
        for doors in &mut self.0 {
            doors.push(Door { listener: listener.try_clone()?, tls: false });
        }
        listener.local_addr()
    }

    pub fn any_tls(&self) -> bool {
        self.0.iter().flatten().any(|door| door.tls)
    }

    pub fn of_threads(self) -> Vec<Vec<Door>> {
        self.0
    }
}

/// Binds `address` once for each thread, so that the kernel spreads connections
/// over them.
fn listen(
    address: SocketAddr,
    threads: usize,
    is_floating: bool,
) -> Result<Vec<std::net::TcpListener>, LbError> {
    let error = |source| LbError::Listen { address, source };
    // Sockets that share a port do not notice another program that shares it
    // too. One that does not share it does.
    let probe = bind(address, false, is_floating).map_err(error)?;
    let bound = probe.local_addr().map_err(error)?.as_socket().unwrap_or(address);
    drop(probe);
    (0..threads)
        .map(|_| {
            let socket = bind(bound, true, is_floating).map_err(error)?;
            socket.listen(BACKLOG).map_err(error)?;
            Ok(socket.into())
        })
        .collect()
}

fn bind(address: SocketAddr, shared: bool, is_floating: bool) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shared)?;
    match address {
        SocketAddr::V4(_) if is_floating => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) if is_floating => socket.set_freebind_v6(true)?,
        _ => {}
    }
    socket.set_nonblocking(true)?;
    // Some sandboxed kernels lack this option.
    let _ = socket.set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Runs a thread until it is told to end.
pub(crate) async fn run(
    worker: Arc<Worker>,
    doors: Vec<Door>,
    tls: Option<TlsAcceptor>,
    mut commands: mpsc::Receiver<Command>,
) -> std::io::Result<()> {
    let mut listeners = Vec::with_capacity(doors.len());
    for door in doors {
        listeners.push((TcpListener::from_std(door.listener)?, tls.clone().filter(|_| door.tls)));
    }
    let mut is_paused = worker.shared.config.starts_paused;
    let mut upkeep = std::pin::pin!(rung_sched::tick(UPKEEP));
    let mut needs_upkeep = false;
    loop {
        tokio::select! {
            command = commands.recv() => match command {
                Some(Command::Retire(instances, done)) => {
                    for instance in instances.iter() {
                        instance.prune_idle(worker.index, |_| false);
                    }
                    // Whoever asked may have given up waiting.
                    let _ = done.send(());
                }
                Some(Command::Resume) => is_paused = false,
                Some(Command::StopListening(done)) => {
                    listeners.clear();
                    let _ = done.send(());
                }
                Some(Command::End) | None => {
                    hand_over_log(&worker);
                    return Ok(());
                }
            },
            (accepted, at) = accept(&listeners), if !is_paused => {
                let tls = listeners[at].1.clone();
                // Whoever has just had a turn is asked last.
                listeners[at..].rotate_left(1);
                take(&worker, accepted, tls).await;
                needs_upkeep = true;
            }
            () = &mut upkeep, if needs_upkeep => {
                upkeep.set(rung_sched::tick(UPKEEP));
                // Each client connection and each request holds the worker.
                needs_upkeep = Arc::strong_count(&worker) > 1;
                hand_over_log(&worker);
                let now = Instant::now();
                for instance in worker.shared.instances() {
                    instance.prune_idle(worker.index, |idle| !Connection::is_over(idle, now));
                    needs_upkeep |= instance.idle_count() > 0;
                }
            }
        }
    }
}

/// The next connection of any listener, and which one it came to.
async fn accept(
    listeners: &[(TcpListener, Option<TlsAcceptor>)],
) -> (std::io::Result<(TcpStream, SocketAddr)>, usize) {
    std::future::poll_fn(|context| {
        for (at, (listener, _)) in listeners.iter().enumerate() {
            if let Poll::Ready(accepted) = listener.poll_accept(context) {
                return Poll::Ready((accepted, at));
            }
        }
        Poll::Pending
    })
    .await
}

fn hand_over_log(worker: &Worker) {
    if let Some(sender) = &worker.shared.log {
        worker.log.lock().hand_over(sender);
    }
}

async fn take(
    worker: &Arc<Worker>,
    accepted: std::io::Result<(TcpStream, SocketAddr)>,
    tls: Option<TlsAcceptor>,
) {
    let shared = &worker.shared;
    match accepted {
        Ok((stream, client)) => {
            count(&shared.totals.accepted);
            let Some(slot) = ConnectionSlot::take(shared, &stream) else { return };
            // Without it a small response would wait for an acknowledgement; a
            // client that is already gone does not mind.
            let _ = stream.set_nodelay(true);
            let is_refused = slot.refusal.is_some();
            let serving = serve_connection(worker.clone(), stream, client, tls, slot);
            if is_refused {
                tokio::spawn(tokio::time::timeout(REFUSAL_TIMEOUT, serving));
            } else {
                tokio::spawn(serving);
            }
        }
        Err(error) => {
            // Out of file descriptors or memory: accepting again at once would
            // only spin.
            tracing::warn!(role = "lb", %error, "a connection could not be accepted");
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
    }
}

async fn serve_connection(
    worker: Arc<Worker>,
    mut stream: TcpStream,
    peer: SocketAddr,
    tls: Option<TlsAcceptor>,
    slot: Arc<ConnectionSlot>,
) {
    if worker.shared.config.is_tcp {
        if slot.refusal.is_none() {
            Box::pin(tcp_front::run(&worker.shared, stream)).await;
        }
        return;
    }
    let (mut client, mut https) = (peer.ip(), tls.is_some());
    if worker.shared.config.proxy_protocol.contains(client) {
        let header = Box::pin(read_proxy_header(&worker.shared, &mut stream, peer)).await;
        let Some(header) = header else { return };
        client = header.client.unwrap_or(client);
        https |= header.tls;
    }
    let forwarded = Arc::new(ForwardedBy::new(client, https));
    let Some(acceptor) = tls else {
        let session = Session::new(client, forwarded, None, Some(slot));
        return http1_front::run(worker, session, Stream::Tcp(stream)).await;
    };
    let limit = worker.shared.config.timeouts.client_head;
    let Ok(Ok(stream)) = tokio::time::timeout(limit, acceptor.accept(stream)).await else {
        count(&worker.shared.totals.tls_failures);
        return;
    };
    let (_, connection) = stream.get_ref();
    let server_name = connection.server_name().map(|name| Arc::from(name.to_ascii_lowercase()));
    let http2 = connection.alpn_protocol() == Some(b"h2");
    let stream = Stream::Tls(Box::new(stream));
    if http2 {
        let stream = Rewound { buffered: ReadBuffer::default(), stream };
        Box::pin(http2_front::run(worker, client, forwarded, server_name, Some(slot), stream))
            .await;
    } else {
        let session = Session::new(client, forwarded, server_name, Some(slot));
        http1_front::run(worker, session, stream).await;
    }
}

/// Returns `None` if the connection must be closed. The header is never optional: a proxy that
/// sent none would let its clients send their own.
async fn read_proxy_header(
    shared: &Shared,
    stream: &mut TcpStream,
    peer: SocketAddr,
) -> Option<ProxyHeader> {
    let limit = shared.config.timeouts.client_head;
    match tokio::time::timeout(limit, proxy_protocol::read(stream)).await {
        Ok(Ok(header)) => Some(header),
        // TCP health checks send nothing.
        Ok(Err(ProxyHeaderError::Closed(_))) | Err(_) => None,
        Ok(Err(error)) => {
            // Logged ever more rarely, since a misconfigured proxy causes it for every client.
            if (shared.totals.bad_proxy_headers.fetch_add(1, Relaxed) + 1).is_power_of_two() {
                tracing::warn!(role = "lb", %peer, %error, "closed a connection from a --proxy-protocol network");
            }
            None
        }
    }
}
