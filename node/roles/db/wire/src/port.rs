//! The state that all connections share, on either engine.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::BytesMut;
use parking_lot::Mutex;
use rung_proto::NodeId;
use rung_scram::ScramVerifier;
use rung_transport::{Mesh, StreamKind};
use tokio::sync::watch;

use crate::limits::Limits;
use crate::spool::Spool;
use crate::statistics::Statistics;
use crate::tls::ServerTls;

/// A user with fewer connections gets one of the places that are kept for such.
const FEW: usize = 100;
/// Bits of a process number that are the connection's; those above are the node's.
const PROCESS_BITS: u32 = 19;
/// Linux assigns process IDs below this.
const MAX_PID: i32 = 1 << 22;
/// With a server's process ID, these bits of the secret narrow down the client's node instead.
const NODE_HINT: i32 = 0xf << PROCESS_BITS;

/// How the server is set up.
#[derive(Clone)]
pub struct ServerConfig {
    /// Where programs on this machine connect, with or without TLS.
    pub listen: SocketAddr,
    /// Where others connect, with TLS only.
    pub listen_private: Option<SocketAddr>,
    /// Threads that serve clients; 0 means one for each processor.
    pub threads: usize,
    pub node: NodeId,
    /// The node's name as `inet` functions and metrics tell it.
    pub node_name: String,
    /// The node's data center.
    pub dc: String,
    /// To nodes that have the copies that this one lacks. Without it there are none.
    pub mesh: Option<Mesh>,
    /// The kind of the streams of links.
    pub stream_kind: StreamKind,
    /// The kind of the streams to PostgreSQL servers on other nodes.
    pub postgres_streams: StreamKind,
    /// Where large results are kept, in files without names.
    pub spool: PathBuf,
    pub limits: Limits,
}

/// A user as the node tells it.
#[derive(Clone, Debug)]
pub struct UserRecord {
    /// The name of an app, or `rung`.
    pub name: String,
    pub verifier: ScramVerifier,
    /// The databases that it may connect to; none named means all.
    pub databases: Option<Vec<String>>,
    pub is_operator: bool,
    /// The default of `rung.read`, except on the replica URL.
    pub read_level: &'static str,
}

impl UserRecord {
    pub fn may_use(&self, database: &str) -> bool {
        self.databases.as_ref().is_none_or(|allowed| allowed.iter().any(|name| name == database))
    }

    /// Whether it is there for that database.
    pub fn is_of(&self, database: &str) -> bool {
        self.databases.is_some() && self.may_use(database)
    }
}

/// A login of a database other than its owner.
#[derive(Clone, Debug)]
pub struct FurtherLogin {
    pub user: Arc<UserRecord>,
    /// Identifies each password that is accepted.
    pub password_ids: Vec<String>,
    pub timeout_ms: Option<u32>,
    /// The most connections that it may have on one server.
    pub max_connections: Option<u32>,
    /// Set if it counts against the connections that the logins of no app share: their number, and
    /// the apps' logins.
    pub shared_connections: Option<(usize, Vec<String>)>,
}

/// By database and name.
pub type FurtherLogins = HashMap<(String, String), FurtherLogin>;

/// The SQL port of a node: its users, connections and shared resources.
pub struct Port {
    pub config: ServerConfig,
    pub statistics: Statistics,
    pub spool: Arc<Spool>,
    /// True when everything ends.
    pub shutdown: watch::Sender<bool>,
    /// Makes the salts of users who do not exist.
    pub(crate) secret: [u8; 32],
    /// The users that may log in, by name.
    pub logins: ArcSwap<HashMap<String, Arc<UserRecord>>>,
    further_logins: watch::Sender<FurtherLogins>,
    imports: watch::Sender<HashMap<String, Vec<String>>>,
    pub tls: ArcSwapOption<ServerTls>,
    places: Mutex<HashMap<i32, Taken>>,
    next_process: AtomicI32,
}

/// Who has a place.
struct Taken {
    /// `LOGIN@DATABASE`, for a further login.
    login: Option<String>,
    user: Arc<str>,
    /// The process ID and the secret that the client has received.
    key: (i32, i32),
    cancellation: Cancellation,
}

/// Whether a place is left for a user.
fn has_room(taken: &HashMap<i32, Taken>, user: &str, connections: usize) -> bool {
    let few = || taken.values().filter(|taken| *taken.user == *user).count() < FEW;
    taken.len() < connections || (taken.len() < connections + connections / 10 && few())
}

/// The part of a process number that says which node it is of.
fn node_bits(node: NodeId) -> i32 {
    let hash = node.0 ^ (node.0 >> 32);
    let hash = (hash ^ (hash >> 16)) & 0xfff;
    (hash as i32) << PROCESS_BITS
}

impl Port {
    pub fn new(config: ServerConfig) -> Arc<Self> {
        let limits = &config.limits;
        Arc::new(Self {
            statistics: Statistics::new(limits.slow_statement),
            spool: Spool::new(config.spool.clone(), limits.spool_per_result, limits.spool_total),
            shutdown: watch::Sender::new(false),
            secret: rand::random(),
            logins: ArcSwap::default(),
            further_logins: watch::Sender::default(),
            imports: watch::Sender::default(),
            tls: ArcSwapOption::empty(),
            places: Mutex::default(),
            next_process: AtomicI32::new(0),
            config,
        })
    }

    /// A place for a connection of a user, if one is left.
    pub fn place(self: &Arc<Self>, user: &str) -> Option<Place> {
        let mut places = self.places.lock();
        if !has_room(&places, user, self.config.limits.connections) {
            return None;
        }
        let (secret, cancellation) = (rand::random(), Cancellation::default());
        let process = loop {
            let next = self.next_process.fetch_add(1, Ordering::Relaxed);
            let number = next & ((1 << PROCESS_BITS) - 1);
            let process = node_bits(self.config.node) | number;
            // Zero would say that there is no such process.
            if process != 0 && !places.contains_key(&process) {
                break process;
            }
        };
        let (user, key) = (user.into(), (process, secret));
        places
            .insert(process, Taken { user, login: None, key, cancellation: cancellation.clone() });
        drop(places);
        Some(Place { port: self.clone(), process, secret, cancellation })
    }

    /// Replaces the further logins. Their clients are woken only if a password has changed.
    pub fn set_further_logins(&self, new: FurtherLogins) {
        self.further_logins.send_if_modified(|all| {
            let old = std::mem::replace(all, new);
            old.iter()
                .any(|(key, old)| all.get(key).is_none_or(|it| it.password_ids != old.password_ids))
        });
    }

    pub fn further_login(&self, database: &str, name: &str) -> Option<FurtherLogin> {
        self.further_logins.borrow().get(&(database.to_owned(), name.to_owned())).cloned()
    }

    /// Returns when none of the passwords of `login` is accepted any more.
    pub async fn revoked(&self, database: String, login: FurtherLogin) {
        let (key, mut all) = ((database, login.user.name.clone()), self.further_logins.subscribe());
        let is_valid =
            |now: &FurtherLogin| now.password_ids.iter().any(|id| login.password_ids.contains(id));
        let _ = all.wait_for(|all| !all.get(&key).is_some_and(is_valid)).await;
    }

    /// Replaces the databases that are being imported, each with the only logins that it admits.
    pub fn set_imports(&self, new: HashMap<String, Vec<String>>) {
        self.imports.send_if_modified(|all| std::mem::replace(all, new) != *all);
    }

    /// Whether an import of `database` refuses `user`.
    pub fn is_locked_out(&self, database: &str, user: &str) -> bool {
        self.imports.borrow().get(database).is_some_and(|all| all.iter().all(|it| it != user))
    }

    /// Returns when an import no longer admits `user`.
    pub async fn locked_out(&self, database: &str, user: &str) {
        let mut imports = self.imports.subscribe();
        while !self.is_locked_out(database, user) && imports.changed().await.is_ok() {}
    }

    /// Clients that are connected now.
    pub fn connections(&self) -> usize {
        self.places.lock().len()
    }

    /// The same for each user and further login.
    pub fn connections_by_user(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        self.places.lock().values().for_each(|it| {
            *counts.entry(it.login.as_deref().unwrap_or(&it.user).to_owned()).or_default() += 1
        });
        counts
    }

    /// Closes the connection of an embedded database's client. Returns whether it is on this node.
    pub fn terminate(&self, database: &str, process: i32) -> bool {
        let places = self.places.lock();
        let place = places.get(&process).filter(|it| *it.user == *database);
        place.inspect(|it| it.cancellation.terminate()).is_some()
    }

    /// Returns whether a client of this node has that key.
    pub fn cancel_here(&self, process: i32, secret: i32) -> bool {
        let places = self.places.lock();
        let found = places.values().find(|taken| taken.key == (process, secret));
        let cancellation = found.map(|taken| taken.cancellation.clone());
        drop(places);
        cancellation.inspect(Cancellation::cancel).is_some()
    }

    /// Whether that node may have issued the cancel key.
    pub fn may_have_issued(node: NodeId, process: i32, secret: i32) -> bool {
        node_bits(node) == process & !((1 << PROCESS_BITS) - 1)
            || (1..MAX_PID).contains(&process) && (node_bits(node) ^ secret) & NODE_HINT == 0
    }
}

/// A connection's place among those that are allowed.
pub struct Place {
    port: Arc<Port>,
    pub process: i32,
    secret: i32,
    cancellation: Cancellation,
}

impl Place {
    /// Counts the connection for a further login in [`Port::connections_by_user`].
    pub(crate) fn assign_to(&self, login: &str) {
        let assign = |taken: &mut Taken| taken.login = Some(format!("{login}@{}", taken.user));
        self.port.places.lock().entry(self.process).and_modify(assign);
    }

    /// Writes the client's cancel key, with the process ID of its server if it has its own.
    pub fn encode_key(&self, server: Option<i32>, out: &mut BytesMut) {
        let mut key = (self.process, self.secret);
        if let Some(process) = server {
            key = (process, (self.secret & !NODE_HINT) | (self.process & NODE_HINT));
            self.port.places.lock().entry(self.process).and_modify(|taken| taken.key = key);
        }
        crate::encode::backend_key(out, key.0, key.1);
    }

    pub fn cancellation(&self) -> Cancellation {
        self.cancellation.clone()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.port.places.lock().remove(&self.process);
    }
}

/// Ends what a session is doing, from anywhere. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(watch::Sender<u64>);

impl Cancellation {
    /// Set in the count once the connection must close.
    const TERMINATED: u64 = 1 << 63;

    /// Cancels the running statement, and closes the connection after it.
    pub fn terminate(&self) {
        self.0.send_modify(|count| *count |= Self::TERMINATED);
    }

    pub fn is_termination(count: u64) -> bool {
        count >= Self::TERMINATED
    }

    pub fn cancel(&self) {
        self.0.send_modify(|count| *count += 1);
    }

    /// Requests that come from now on are seen by the receiver.
    pub fn listen(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_cannot_take_all_places() {
        let mut taken = HashMap::new();
        let mut take = |user: &str| {
            let room = has_room(&taken, user, 2_000);
            if room {
                let (user, cancellation) = (user.into(), Cancellation::default());
                let key = (0, 0);
                taken.insert(taken.len() as i32, Taken { user, login: None, key, cancellation });
            }
            room
        };
        assert_eq!((0..3_000).filter(|_| take("greedy")).count(), 2_000);
        assert_eq!((0..3_000).filter(|_| take("modest")).count(), FEW);
        assert!(!take("greedy"));
        assert_eq!((0..3_000).filter(|_| take("third")).count(), FEW);
        assert!(!take("fourth"));
    }
}
