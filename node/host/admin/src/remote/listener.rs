//! The TLS connections of the operator port.
//!
//! They have their own thread, so that handshakes of strangers never delay consensus. Each is
//! copied to an in-memory stream, on which the node's runtime serves HTTP. Closing the connection
//! therefore also ends consoles and tunnels, which have left HTTP through an upgrade.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rung_proto::Digest;
use rustix::net::sockopt;
use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use tokio::io::{AsyncWriteExt, DuplexStream, copy, duplex, sink, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::limiter::{Limiter, Pending};
use super::{Connection, Remote, RemoteBackend, RemoteConfig};
use crate::server::{Limits, Shared, serve, stopped};

const MAX_CONNECTIONS: usize = 512;
const BUFFER_BYTES: usize = 64 << 10;
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long one direction stays open after the other has closed. A client that is still sending a
/// refused body would otherwise see a reset instead of the refusal.
const LINGER: Duration = Duration::from_secs(2);
/// Keeps idle streams open through NAT, and detects a client that has disappeared.
const KEEPALIVE: Duration = Duration::from_secs(30);

struct Listener {
    remote: Arc<Remote>,
    /// The node's runtime.
    core: Handle,
    stop: watch::Receiver<bool>,
}

/// Opens the port. Returns its address, and a channel that closes once it has stopped.
pub fn listen(
    config: RemoteConfig,
    shared: Arc<Shared>,
    backend: Arc<dyn RemoteBackend>,
    stop: watch::Receiver<bool>,
) -> io::Result<(SocketAddr, oneshot::Receiver<()>)> {
    let socket = std::net::TcpListener::bind(config.address)?;
    socket.set_nonblocking(true)?;
    let address = socket.local_addr()?;
    let remote = Arc::new(Remote { shared, backend, limiter: Limiter::new(config.max_failures) });
    let listener = Arc::new(Listener { remote, core: Handle::current(), stop });
    let (running, finished) = oneshot::channel();
    std::thread::Builder::new().name("admin-tls".to_owned()).spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build();
        if let Err(error) = runtime.and_then(|runtime| runtime.block_on(listener.run(socket))) {
            tracing::error!(%error, %address, "the operator port has failed");
        }
        drop(running);
    })?;
    Ok((address, finished))
}

impl Listener {
    fn limits(&self) -> &Limits {
        &self.remote.shared.config.limits
    }

    async fn run(self: Arc<Self>, socket: std::net::TcpListener) -> io::Result<()> {
        let (socket, mut stop) = (TcpListener::from_std(socket)?, self.stop.clone());
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = socket.accept(), if connections.len() < MAX_CONNECTIONS => accepted,
                Some(_) = connections.join_next() => continue,
                () = stopped(&mut stop) => break,
            };
            match accepted {
                Ok((stream, peer)) => {
                    let pending = self.remote.limiter.admit(peer.ip());
                    connections.spawn(Arc::clone(&self).connection(stream, peer.ip(), pending));
                }
                Err(error) => {
                    tracing::warn!(%error, "the operator port cannot accept a connection");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
        drop(socket);
        let finish = async { while connections.join_next().await.is_some() {} };
        // Dropping the set closes the rest.
        let _ = timeout(self.limits().stop, finish).await;
        Ok(())
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, peer: IpAddr, pending: Pending) {
        let (token_hash, authenticated) = watch::channel(None);
        let connection = Arc::new(Connection { peer, token_hash, slot: OnceLock::new() });
        tokio::select! {
            result = Box::pin(self.transport(stream, &connection)) => {
                if let Err(error) = result {
                    tracing::debug!(%error, %peer, "a TLS handshake on the operator port failed");
                }
            }
            () = self.until_unauthorized(authenticated, pending) => {}
        }
    }

    /// Returns if the client times out or is evicted before it authenticates, or when its token
    /// becomes invalid.
    async fn until_unauthorized(
        &self,
        mut authenticated: watch::Receiver<Option<Digest>>,
        pending: Pending,
    ) {
        tokio::select! {
            _ = timeout(self.limits().head, authenticated.changed()) => {}
            _ = pending => {}
        }
        let Some(token_hash) = *authenticated.borrow() else { return };
        loop {
            let checked = self.remote.backend.authenticate(token_hash);
            // Also after a failure, so that an admin who revokes their own token gets the response.
            sleep(RECHECK_INTERVAL).await;
            if let Err(failure) = checked {
                return tracing::info!(why = failure.what, "closed an operator's connection");
            }
        }
    }

    async fn transport(&self, stream: TcpStream, connection: &Arc<Connection>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE / 3)?;
        let tls = self.acceptor().map_err(io::Error::other)?.accept(stream).await?;
        let (near, far) = duplex(BUFFER_BYTES);
        let (remote, connection) = (Arc::clone(&self.remote), Arc::clone(connection));
        let answer = move |request| {
            let (remote, connection) = (Arc::clone(&remote), Arc::clone(&connection));
            async move { remote.handle(&connection, request).await }
        };
        let limits = Limits { lifetime: Duration::MAX, ..self.limits().clone() };
        let http = serve(far, answer, limits, self.stop.clone(), ());
        self.remote.shared.tasks.spawn_on(http, &self.core);
        relay(tls, near).await;
        Ok(())
    }

    /// Built for each connection, since the node renews its certificate.
    fn acceptor(&self) -> Result<TlsAcceptor, rustls::Error> {
        let (chain, key) = self.remote.backend.certificate();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

/// An error in either direction means that its peer is gone, which the other one then sees too.
async fn relay(client: TlsStream<TcpStream>, http: DuplexStream) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_http, mut to_http) = split(http);
    let mut input = pin!(async {
        let _ = copy(&mut from_client, &mut to_http).await;
        let _ = to_http.shutdown().await;
        let _ = copy(&mut from_client, &mut sink()).await;
    });
    let mut output = pin!(async {
        let _ = copy(&mut from_http, &mut to_client).await;
        let _ = to_client.shutdown().await;
    });
    let _ = tokio::select! {
        () = &mut input => timeout(LINGER, output).await,
        () = &mut output => timeout(LINGER, input).await,
    };
}
