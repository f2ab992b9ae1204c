//! Opens data streams, and the connections that they need.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rung_proto::NodeId;
use tokio::runtime::{Handle, Id};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Class, Registered, Traffic, Window, steering, threads};
use crate::error::CallError;
use crate::frame::LinkClass;
use crate::handshake;
use crate::link::Link;
use crate::mesh::Inner;
use crate::peer::Peer;
use crate::stream::MeshStream;

/// A connection is closed after it has had no stream for at least this time.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(600);
/// The wait for a handshake after one has failed, in addition to its round trips.
const RETRY_WAIT: Duration = Duration::from_millis(50);
/// The longest pause between attempts to dial a spare connection.
const MAX_SPARE_BACKOFF: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    thread: Id,
    class: Class,
    window: Window,
}

/// The data connections that this node has dialed to one peer.
#[derive(Default)]
pub(crate) struct Routes {
    routes: HashMap<Key, Route>,
    last_dial_failed: bool,
}

#[derive(Default)]
struct Route {
    connections: Vec<Connection>,
    dial: Option<Dial>,
}

struct Connection {
    link: Arc<Link>,
    /// Each stream holds a clone.
    streams: Arc<()>,
    /// It has had no stream since the last check.
    is_unused: bool,
}

impl Connection {
    /// `None` if the connection is full or closed.
    fn open(&mut self) -> Option<(Halves, Arc<()>)> {
        let halves = self.link.connection.open_bi().now_or_never()?.ok()?;
        self.is_unused = false;
        Some((halves, Arc::clone(&self.streams)))
    }
}

/// A handshake in progress, which all waiting streams share.
#[derive(Clone)]
struct Dial {
    started: Instant,
    is_retry: bool,
    /// Changes on success, and closes without a change on failure.
    connected: watch::Receiver<()>,
}

/// Opens a stream that begins with `start`. It uses the connection for control streams if the peer
/// runs an older release, or if no data connection is established within `max_wait`.
pub(crate) async fn open(
    mesh: &Arc<Inner>,
    peer: &Arc<Peer>,
    traffic: Traffic,
    start: Bytes,
    max_wait: Duration,
) -> Result<MeshStream, CallError> {
    let (budgets, until) = (&mesh.data.budgets, Instant::now() + max_wait);
    let mut lease = budgets.admit(traffic)?;
    let known = match peer.main_link() {
        Some(link) => link,
        None => mesh.bulk_link(peer).await?,
    };
    let is_same_dc = known.identity.dc == mesh.me.dc;
    let window = budgets.reserve_window(&mut lease, traffic, is_same_dc, &mesh.limits);
    let runtime = threads::current_runtime();
    let runtime = runtime.as_ref().unwrap_or_else(|| mesh.data.next_runtime());
    let key = Key { thread: runtime.id(), class: traffic.class, window };
    loop {
        let mut dial = match try_open(mesh, peer, key, runtime) {
            Ok((halves, connection)) => {
                lease.connection = Some(connection);
                let start = [&traffic.tenant.0.to_be_bytes(), &start[..]].concat();
                return MeshStream::start(halves, Some(lease), start.into()).await;
            }
            Err(dial) => dial,
        };
        let retry_until = dial.started + RETRY_WAIT + 4 * known.connection.rtt();
        let until = if dial.is_retry { until.min(retry_until) } else { until };
        if !matches!(timeout_at(until, dial.connected.changed()).await, Ok(Ok(()))) {
            break;
        }
    }
    MeshStream::start(mesh.open_bi(peer).await?, Some(lease), start).await
}

type Halves = (quinn::SendStream, quinn::RecvStream);

/// Opens a stream on a connection of the thread, or on the spare one while the thread dials.
/// Otherwise returns the handshake to wait for.
fn try_open(
    mesh: &Arc<Inner>,
    peer: &Arc<Peer>,
    key: Key,
    runtime: &Handle,
) -> Result<(Halves, Arc<()>), Dial> {
    find_or_dial(mesh, peer, key, runtime, Connection::open).or_else(|dial| {
        let spare = Key { thread: spare_runtime(mesh).id(), ..key };
        let mut routes = peer.routes.lock();
        let route = routes.routes.get_mut(&spare).filter(|_| key.class == Class::Http);
        route.and_then(|it| it.connections.iter_mut().find_map(Connection::open)).ok_or(dial)
    })
}

/// A mesh thread drives the spare connections, because it outlives the roles that borrow them.
fn spare_runtime(mesh: &Inner) -> &Handle {
    &mesh.data.runtimes[0]
}

/// Holds one HTTP connection to a node of another data center open, until the future is dropped.
pub(crate) async fn keep_spare(mesh: Arc<Inner>, node: NodeId) {
    let runtime = spare_runtime(&mesh);
    let key = Key { thread: runtime.id(), class: Class::Http, window: Window::Large };
    let is_ready = |peer: &Arc<Peer>| peer.main_link().is_some();
    let hold = |it: &mut Connection| Some((Arc::clone(&it.link), Arc::clone(&it.streams)));
    let mut backoff = mesh.limits.backoff_max;
    loop {
        if let Some(peer) = mesh.peer(node).filter(is_ready)
            && let Ok((link, _in_use)) = find_or_dial(&mesh, &peer, key, runtime, hold)
        {
            link.connection.closed().await;
            backoff = mesh.limits.backoff_max;
        }
        tokio::time::sleep(backoff).await;
        backoff = (2 * backoff).min(MAX_SPARE_BACKOFF);
    }
}

/// Returns the first result of `find` among a route's connections, or the handshake of a new one.
fn find_or_dial<T>(
    mesh: &Arc<Inner>,
    peer: &Arc<Peer>,
    key: Key,
    runtime: &Handle,
    find: impl FnMut(&mut Connection) -> Option<T>,
) -> Result<T, Dial> {
    let mut routes = peer.routes.lock();
    let is_retry = routes.last_dial_failed;
    let route = routes.routes.entry(key).or_default();
    if let Some(found) = route.connections.iter_mut().find_map(find) {
        return Ok(found);
    }
    if let Some(dial) = &route.dial {
        return Err(dial.clone());
    }
    let (sender, connected) = watch::channel(());
    let dial = route.dial.insert(Dial { started: Instant::now(), is_retry, connected }).clone();
    // A runtime that has stopped drops the task at once, which takes the lock.
    drop(routes);
    let owner = Owner { peer: Arc::clone(peer), key, serial: None };
    runtime.spawn(owner.run(Arc::clone(mesh), sender));
    Err(dial)
}

/// The task that dials a connection and closes it when it is unused. Dropping it removes the
/// handshake or the connection from its route.
struct Owner {
    peer: Arc<Peer>,
    key: Key,
    /// `None` during the handshake.
    serial: Option<u64>,
}

impl Owner {
    async fn run(mut self, mesh: Arc<Inner>, connected: watch::Sender<()>) {
        let result = timeout(mesh.limits.connect_timeout, self.connect(&mesh)).await;
        let result = result.unwrap_or_else(|_| Err("the handshake timed out".to_owned()));
        let had_failed =
            std::mem::replace(&mut self.peer.routes.lock().last_dial_failed, result.is_err());
        let registered = match result {
            Ok(registered) => registered,
            Err(why) => {
                if !had_failed && self.peer.main_link().is_some() {
                    tracing::warn!(peer = %self.peer.node, %why,
                        "cannot open a data connection, so streams share one connection; \
                         check that the firewall admits replies from the peer's mesh port");
                }
                return;
            }
        };
        let link = &registered.link;
        self.serial = Some(link.serial);
        self.update(|route| {
            let (link, streams) = (Arc::clone(link), Arc::default());
            route.connections.push(Connection { link, streams, is_unused: false });
            route.dial = None;
        });
        connected.send_replace(());
        while timeout(UNUSED_TIMEOUT, link.connection.closed()).await.is_err() {
            if self.update(|route| route.remove_if_unused(link.serial)) {
                return;
            }
        }
    }

    async fn connect(&self, mesh: &Arc<Inner>) -> Result<Registered, String> {
        let Key { class, window, .. } = self.key;
        let connected_at = || Some(self.peer.links().first()?.connection.remote_address());
        let address = self.peer.address().or_else(connected_at).ok_or("no address is known")?;
        let (endpoint, slot) = threads::dialer(mesh).map_err(|error| error.to_string())?;
        let mut config = mesh.data.clients[window as usize].clone();
        config.initial_dst_cid_provider(Arc::new(move || steering::connection_id(slot, window)));
        let (node, class) = (self.peer.node, LinkClass::Data(class));
        let greeted = handshake::connect(mesh, &endpoint, config, node, address, class).await?;
        Registered::new(mesh, &self.peer, &greeted.link)
    }

    fn update<T>(&self, change: impl FnOnce(&mut Route) -> T) -> T {
        let routes = &mut self.peer.routes.lock().routes;
        let route = routes.entry(self.key).or_default();
        let result = change(route);
        if route.connections.is_empty() && route.dial.is_none() {
            routes.remove(&self.key);
        }
        result
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.update(|route| match self.serial {
            Some(serial) => route.connections.retain(|it| it.link.serial != serial),
            None => route.dial = None,
        });
    }
}

impl Route {
    fn remove_if_unused(&mut self, serial: u64) -> bool {
        let was_unused = |it: &mut Connection| {
            it.link.serial == serial
                && std::mem::replace(&mut it.is_unused, Arc::strong_count(&it.streams) == 1)
        };
        self.connections.extract_if(.., was_unused).next().is_some()
    }
}
