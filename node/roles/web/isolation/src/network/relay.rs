//! The node's listeners on a container's loopback, which lead to its stores and to other services.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dns::{self, Resolver};
use super::link::{Link, inside};

/// Each name gets an address in this subnet of 16 bits.
pub(super) const NAME_SUBNET: Ipv4Addr = Ipv4Addr::new(127, 255, 0, 0);
/// Connections to names and to the resolver are redirected here, so that the app can bind their
/// ports on all addresses. It is above the ephemeral ports.
pub(super) const RELAY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 64_900);
pub(super) const INBOUND_PORT: u16 = 64_901;
const MAX_NAMES: usize = 4096;
/// For each listener. Further ones wait in its backlog.
const MAX_CONNECTIONS: usize = 4096;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the data that a container sent before it exited is still delivered.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const BUFFER_BYTES: usize = 16 << 10;

/// The other services of a container's project. They can change while it runs.
pub trait Peers: Send + Sync {
    fn has(&self, name: &str) -> bool;

    /// Carries a connection to a port of a service.
    fn connect(&self, name: String, port: u16, client: TcpStream) -> BoxFuture<'_, ()>;
}

/// What a container reaches on its loopback.
#[derive(Default)]
pub struct Routes {
    /// Each leads to the same address on the node.
    pub local: Vec<SocketAddr>,
    /// `HOST:PORT` as the node sees it, by the name and the port in the container.
    pub hosts: BTreeMap<(String, u16), String>,
    pub peers: Option<Arc<dyn Peers>>,
}

impl Routes {
    fn names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.hosts.keys().map(|(name, _)| name.clone()));
        names.dedup();
        names
    }

    /// The entries for `/etc/hosts`.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (String, IpAddr)> {
        self.names().into_iter().enumerate().map(|(index, name)| (name, address_of(index).into()))
    }
}

fn address_of(index: usize) -> Ipv4Addr {
    (NAME_SUBNET.to_bits() + 1 + index as u32).into()
}

struct Relay {
    routes: Routes,
    /// In the order of their addresses.
    names: Mutex<Vec<String>>,
    label: u32,
    /// The subnet of all containers.
    subnet: Ipv4Addr,
}

pub(super) fn start(link: &Link, subnet: Ipv4Addr, routes: Routes) -> io::Result<()> {
    let names = Mutex::new(routes.names());
    let relay = Arc::new(Relay { routes, names, label: link.label, subnet });
    for &address in &relay.routes.local {
        let relay = Arc::clone(&relay);
        listen(link, address, move |client| Arc::clone(&relay).carry(client, address.to_string()))?;
    }
    let known = Arc::clone(&relay);
    let resolver = Arc::new(Resolver::new(move |name| known.lookup(name)));
    let socket = inside(&link.namespace, || std::net::UdpSocket::bind(RELAY))?;
    socket.set_nonblocking(true)?;
    let _entered = link.runtime.enter();
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    link.tasks.spawn(Arc::clone(&resolver).serve_udp(socket, link.stop.subscribe()));
    listen(link, RELAY.into(), move |client| {
        Arc::clone(&relay).route(client, Arc::clone(&resolver))
    })
}

impl Relay {
    fn lookup(&self, name: &str) -> Option<Ipv4Addr> {
        self.routes.peers.as_ref().filter(|peers| peers.has(name))?;
        let mut names = self.names.lock();
        if names.len() < MAX_NAMES && !names.iter().any(|it| it == name) {
            names.push(name.to_owned());
        }
        names.iter().position(|it| it == name).map(address_of)
    }

    fn name_at(&self, ip: Ipv4Addr) -> Option<String> {
        let index = ip.to_bits().checked_sub(address_of(0).to_bits())?;
        self.names.lock().get(index as usize).cloned()
    }

    async fn route(self: Arc<Self>, client: TcpStream, resolver: Arc<Resolver>) {
        let wanted =
            SockRef::from(&client).original_dst_v4().ok().and_then(|it| it.as_socket_ipv4());
        if wanted == Some(dns::RESOLVER) {
            return resolver.serve_tcp(client).await;
        }
        let Some(key) = wanted.and_then(|it| Some((self.name_at(*it.ip())?, it.port()))) else {
            return reset(&client);
        };
        match (self.routes.hosts.get(&key).cloned(), &self.routes.peers) {
            (Some(target), _) => self.carry(client, target).await,
            (None, Some(peers)) => peers.connect(key.0, key.1, client).await,
            (None, None) => reset(&client),
        }
    }

    async fn carry(self: Arc<Self>, mut client: TcpStream, target: String) {
        match timeout(CONNECT_TIMEOUT, self.connect(&target)).await {
            Ok(Ok(mut server)) => forward(&mut client, &mut server).await,
            _ => reset(&client),
        }
    }

    async fn connect(&self, target: &str) -> io::Result<TcpStream> {
        for address in tokio::net::lookup_host(target).await? {
            // The deployer chooses the target, and containers accept connections from the node.
            if matches!(address.ip().to_canonical(), IpAddr::V4(ip) if ip.octets()[..2] == self.subnet.octets()[..2])
            {
                continue;
            }
            let socket = socket_for(address)?;
            SockRef::from(&socket).set_priority(self.label)?;
            if let Ok(server) = socket.connect(address).await {
                return Ok(server);
            }
        }
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_nodelay(true).map(|()| socket)
}

/// Relays from the veth to a port on the container's loopback.
pub(super) fn start_inbound(link: &Link, port: u16) -> io::Result<()> {
    let (namespace, direct) = (Arc::clone(&link.namespace), SocketAddr::from((link.ip(), port)));
    listen(link, (link.ip(), INBOUND_PORT).into(), move |mut client| {
        let namespace = Arc::clone(&namespace);
        async move {
            // The veth comes first, because a server may use loopback only while it initializes.
            for address in
                [direct, (Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]
            {
                let create = || socket_for(address);
                if let Ok(socket) =
                    if address == direct { create() } else { inside(&namespace, create) }
                    && let Ok(Ok(mut server)) =
                        timeout(CONNECT_TIMEOUT, socket.connect(address)).await
                {
                    return forward(&mut client, &mut server).await;
                }
            }
            reset(&client);
        }
    })
}

fn listen<F>(
    link: &Link,
    address: SocketAddr,
    serve: impl Fn(TcpStream) -> F + Send + 'static,
) -> io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let socket = inside(&link.namespace, || socket_for(address))?;
    socket.bind(address)?;
    let _entered = link.runtime.enter();
    let listener = socket.listen(libc::SOMAXCONN.cast_unsigned())?;
    link.tasks.spawn(accept(listener, link.stop.subscribe(), serve));
    Ok(())
}

async fn accept<F>(
    listener: TcpListener,
    mut stop: watch::Receiver<()>,
    serve: impl Fn(TcpStream) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((client, _)) => drop(connections.spawn(serve(client))),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            },
            _ = stop.changed() => break,
        }
    }
    drop(listener);
    let _ = timeout(FLUSH_TIMEOUT, connections.join_all()).await;
}

/// Copies in both directions. If either fails, `socket` is reset instead of closed.
pub async fn forward(socket: &mut TcpStream, other: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    if tokio::io::copy_bidirectional_with_sizes(socket, other, BUFFER_BYTES, BUFFER_BYTES)
        .await
        .is_err()
    {
        reset(socket);
    }
}

/// Makes a connection end with a reset when it is dropped.
pub fn reset(socket: &TcpStream) {
    // This fails only for a connection that has ended.
    let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO));
}
