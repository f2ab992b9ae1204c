//! The listener, its threads, and what all connections share.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use futures_util::future::join_all;
use rung_api::SqlSession;
use rung_api::soft::PoolKind;
use rung_net::{Listener, PoolConfig, Service, WorkerPool};
use rung_postgres::CancelKey;
use rung_proto::NodeId;
use rung_proto::format::FORMAT;
use rung_shard::{Directory, Shard};
use rung_transport::{Mesh, MeshStream, PeerIdentity, StreamKind};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};

use crate::activity::Activity;
use crate::advisory::LockTables;
use crate::backend::Cancellation;
use crate::heat::Heat;
use crate::kept::{AllNews, Answers, Kept};
use crate::limits::Limits;
use crate::postgres::{PoolLoad, PostgresPlaces, ProgressOfAll};
use crate::rows::Spool;
use crate::spread::Catalogs;
use crate::statistics::{Statistics, count};
use crate::tls::ServerTls;
use crate::unfinished::{Entry, Unfinished};
use crate::users::{UserRecord, Users};
use crate::{link, postgres, wire};

/// Per worker thread; tokio's default.
const MAX_BLOCKING_THREADS: usize = 512;
/// A user with fewer connections gets one of the places that are kept for such.
const FEW: usize = 100;
/// Connections over the limit that are let in far enough to be told so.
const BEYOND: usize = 100;
/// A client that has said nothing for so long is probed.
const SILENCE: Duration = Duration::from_secs(30);
const BETWEEN_PROBES: Duration = Duration::from_secs(5);
const UNANSWERED_PROBES: u32 = 6;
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
    /// Where the databases are.
    pub directory: watch::Receiver<Arc<Directory>>,
    /// To nodes that have the copies that this one lacks. Without it there are none.
    pub mesh: Option<Mesh>,
    /// The kind of the streams of links.
    pub stream_kind: StreamKind,
    /// Where the databases on PostgreSQL are.
    pub postgres: watch::Receiver<Arc<PostgresPlaces>>,
    /// The kind of the streams to their servers on other nodes.
    pub postgres_streams: StreamKind,
    /// Where large results are kept, in files without names.
    pub spool: PathBuf,
    pub limits: Limits,
}

/// Why the server could not be started.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address}: {source}; is another database running there?")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("a thread for database clients could not be started: {0}")]
    Thread(std::io::Error),
}

/// What all connections share.
pub(crate) struct Shared {
    pub this: Weak<Self>,
    pub config: ServerConfig,
    pub statistics: Arc<Statistics>,
    pub activity: Arc<Activity>,
    /// Keys of databases whose rows are spread.
    pub heat: Heat,
    pub spool: Arc<Spool>,
    /// Of databases whose rows are spread.
    pub catalogs: Catalogs,
    pub large_messages: Arc<Semaphore>,
    /// Of the databases whose primary is here.
    pub lock_tables: Arc<LockTables>,
    /// What other nodes understand.
    pub format: AtomicU32,
    /// How far the servers of databases on PostgreSQL are.
    pub progress: ProgressOfAll,
    /// Answers that their queries let be kept.
    pub kept: Answers<Kept>,
    pub news: AllNews,
    /// The same of servers of PostgreSQL.
    pub spared: Arc<Answers<Bytes>>,
    /// True when everything ends.
    pub shutdown: watch::Sender<bool>,
    /// Makes the salts of users who do not exist.
    pub secret: [u8; 32],
    /// Counts the refusals for lack of a session on a PostgreSQL server.
    pub sessions_refused: AtomicU64,
    pool_sizes: ArcSwap<HashMap<String, usize>>,
    users: ArcSwap<Users>,
    tls: ArcSwapOption<ServerTls>,
    places: Mutex<HashMap<i32, Taken>>,
    next_process: AtomicI32,
}

/// Who has a place.
struct Taken {
    user: Arc<str>,
    /// The key that the client has received.
    key: CancelKey,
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

impl Shared {
    fn new(config: ServerConfig, this: Weak<Self>) -> Self {
        let limits = &config.limits;
        Self {
            this,
            statistics: Arc::new(Statistics::new(limits.slow_statement)),
            activity: Activity::new(&config.node_name),
            heat: Heat::default(),
            spool: Spool::new(config.spool.clone(), limits.spool_per_result, limits.spool_total),
            catalogs: Catalogs::default(),
            large_messages: Arc::new(Semaphore::new(limits.large_messages / 1024)),
            lock_tables: Arc::default(),
            format: AtomicU32::new(FORMAT),
            progress: ProgressOfAll::default(),
            kept: Answers::new(limits.kept_answers),
            news: AllNews::default(),
            spared: Arc::new(Answers::new(limits.kept_answers)),
            shutdown: watch::Sender::new(false),
            secret: rand::random(),
            sessions_refused: AtomicU64::new(0),
            pool_sizes: ArcSwap::default(),
            users: ArcSwap::default(),
            tls: ArcSwapOption::empty(),
            places: Mutex::default(),
            next_process: AtomicI32::new(0),
            config,
        }
    }

    pub fn users(&self) -> Arc<Users> {
        self.users.load_full()
    }

    /// `None` if the database's clients are not pooled.
    pub fn pool_size(&self, database: &str) -> Option<usize> {
        self.pool_sizes.load().get(database).copied()
    }

    /// What is shown to clients that ask for TLS now.
    pub fn tls(&self) -> Option<Arc<ServerTls>> {
        self.tls.load_full()
    }

    fn places(&self) -> MutexGuard<'_, HashMap<i32, Taken>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A place for a connection of a user, if one is left.
    pub fn place(self: &Arc<Self>, user: &str) -> Option<Place> {
        let mut places = self.places();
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
        let (user, key) = (user.into(), CancelKey { process, secret });
        places.insert(process, Taken { user, key, cancellation: cancellation.clone() });
        drop(places);
        Some(Place { shared: self.clone(), process, secret, cancellation })
    }

    /// The copy on this node of a database's shard.
    pub fn local_shard(&self, database: &str) -> Option<Shard> {
        let directory = self.config.directory.borrow();
        directory.databases.get(database)?.shards.get(&0)?.local.clone()
    }

    /// Cancels what a connection does, here or on the node that it is on.
    pub async fn cancel(&self, process: i32, secret: i32) {
        if self.cancel_here(process, secret) {
            return;
        }
        let may_have = |bits: i32| {
            bits == process & !((1 << PROCESS_BITS) - 1)
                || (1..MAX_PID).contains(&process) && (bits ^ secret) & NODE_HINT == 0
        };
        let directory = self.config.directory.borrow().clone();
        let mut requests = Vec::new();
        for &node in &directory.nodes {
            if node != self.config.node && may_have(node_bits(node)) {
                requests.push(link::forward_cancel(&self.config, node, process, secret));
            }
        }
        join_all(requests).await;
    }

    /// Returns whether a client of this node has that key.
    pub fn cancel_here(&self, process: i32, secret: i32) -> bool {
        let places = self.places();
        let found = places.values().find(|taken| taken.key == CancelKey { process, secret });
        let cancellation = found.map(|taken| taken.cancellation.clone());
        drop(places);
        cancellation.inspect(Cancellation::cancel).is_some()
    }
}

/// A connection's place among those that are allowed.
pub(crate) struct Place {
    shared: Arc<Shared>,
    process: i32,
    secret: i32,
    cancellation: Cancellation,
}

impl Place {
    pub fn process(&self) -> i32 {
        self.process
    }

    pub fn secret(&self) -> i32 {
        self.secret
    }

    /// The client's key for cancel requests, with the process ID of its server if it has its own.
    pub fn cancel_key(&self, server: Option<i32>) -> CancelKey {
        let Some(process) = server else {
            return CancelKey { process: self.process, secret: self.secret };
        };
        let secret = (self.secret & !NODE_HINT) | (self.process & NODE_HINT);
        let key = CancelKey { process, secret };
        self.shared.places().entry(self.process).and_modify(|taken| taken.key = key);
        key
    }

    pub fn cancellation(&self) -> Cancellation {
        self.cancellation.clone()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shared.places().remove(&self.process);
    }
}

/// A running server. Dropping it ends it at once; see [`Server::stop`].
pub struct Server {
    shared: Arc<Shared>,
    address: SocketAddr,
    private: Option<SocketAddr>,
    pool: WorkerPool,
}

impl Server {
    /// Listens and starts the threads. Clients wait until `configure` has run, which should call
    /// [`Server::set_users`]. TLS is declined before [`Server::set_tls`].
    ///
    /// # Errors
    /// A port that is taken, or no threads.
    pub fn start(
        config: ServerConfig,
        configure: impl FnOnce(&Server),
    ) -> Result<Server, ServerError> {
        Self::start_with(config, Box::new(configure))
    }

    /// Not generic, so that the sessions are compiled in this crate, which is optimized.
    fn start_with(
        config: ServerConfig,
        configure: Box<dyn FnOnce(&Server) + '_>,
    ) -> Result<Server, ServerError> {
        let bind = |address| {
            Listener::bind(address).map_err(|source| ServerError::Listen { address, source })
        };
        let (local, remote) = (bind(config.listen)?, config.listen_private.map(bind).transpose()?);
        let (address, private) = (local.address(), remote.as_ref().map(Listener::address));
        let pool = PoolConfig {
            role: "db",
            threads: config.threads,
            max_blocking_threads: MAX_BLOCKING_THREADS,
        };
        let pool = WorkerPool::start(pool).map_err(ServerError::Thread)?;
        let Limits { connections, strangers, .. } = config.limits;
        let shared = Arc::new_cyclic(|this| Shared::new(config, this.clone()));
        let server = Server { shared, address, private, pool };
        configure(&server);
        let Server { shared, pool, .. } = &server;
        let remote = remote.map(|listener| (listener, true, strangers));
        for (listener, require_tls, logins) in
            [(local, false, connections + BEYOND)].into_iter().chain(remote)
        {
            let (address, threads) = (listener.address(), pool.runtimes().len());
            let tls = if require_tls { "required" } else { "offered" };
            tracing::info!(role = "db", %address, tls, threads, "listening for database clients");
            let (shared, logins) = (Arc::clone(shared), Unfinished::new(logins));
            pool.accept(listener, SqlService { shared, require_tls, logins });
        }
        Ok(server)
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Where it listens for programs on this machine; tells the port where 0 was
    /// asked for.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where it listens for others.
    pub fn private_address(&self) -> Option<SocketAddr> {
        self.private
    }

    /// This is shown to clients that ask for TLS from now on. Connections that there
    /// are stay as they are.
    pub fn set_tls(&self, tls: ServerTls) {
        self.shared.tls.store(Some(Arc::new(tls)));
    }

    /// These may connect from now on. Connections of users who are gone stay.
    pub fn set_users(&self, records: Vec<UserRecord>) {
        self.shared.users.rcu(|users| users.replaced_by(records.clone()));
    }

    /// Enables transaction pooling for new clients of these PostgreSQL databases.
    pub fn set_pool_sizes(&self, sizes: HashMap<String, usize>) {
        self.shared.pool_sizes.store(Arc::new(sizes));
    }

    /// Overrides the size of a database's pools, or ends that with `None`, and samples their use.
    pub fn resize_pools(&self, database: &str, kind: PoolKind, share: Option<usize>) -> PoolLoad {
        let all = self.shared.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let progress = all.get(database).cloned();
        drop(all);
        progress.map_or_else(PoolLoad::default, |progress| match kind {
            PoolKind::Transactions => progress.pools.resize(share),
            PoolKind::ReplicaReads => progress.replicas.resize(share),
        })
    }

    /// The sessions on a database's primary that pass through this node: all, if it is here.
    pub fn postgres_sessions(&self, database: &str) -> usize {
        let all = self.shared.progress.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(database).map_or(0, |progress| Arc::strong_count(&progress.sessions) - 1)
    }

    /// The number of this node's pooled clients that keep their sessions, for each reason.
    pub fn pinned_clients(&self, database: &str) -> Vec<(&'static str, usize)> {
        let all = self.shared.progress.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(database).map(|progress| progress.pools.pinned()).unwrap_or_default()
    }

    /// Where the queries of this node's clients ran, for each database that reads from replicas.
    pub fn replica_reads(&self, node: &str) -> Vec<rung_api::ReplicaReads> {
        let all = self.shared.progress.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter_map(|(database, it)| it.replicas.report(node, database)).collect()
    }

    /// How often `max_connections` or a pool's timeout has denied a client a session.
    pub fn postgres_sessions_refused(&self) -> u64 {
        self.shared.sessions_refused.load(Ordering::Relaxed)
    }

    /// Other nodes are asked only for what the cluster's format has.
    pub fn speak(&self, format: u32) {
        self.shared.format.store(format, Ordering::Relaxed);
    }

    /// Counters and statements, for metrics and `ctl db top`.
    pub fn heat(&self) -> &Heat {
        &self.shared.heat
    }

    pub fn statistics(&self) -> &Statistics {
        &self.shared.statistics
    }

    /// The blockers and long transactions on this node's replicas of embedded databases.
    pub fn sessions(&self) -> Vec<SqlSession> {
        self.shared.activity.sessions()
    }

    /// The sessions that blocked writers here in the last day.
    pub fn past_blockers(&self) -> Vec<SqlSession> {
        self.shared.activity.past_blockers()
    }

    /// Closes the connection of an embedded database's client. Returns whether it is on this node.
    pub fn terminate(&self, database: &str, process: i32) -> bool {
        let places = self.shared.places();
        let place = places.get(&process).filter(|it| *it.user == *database);
        place.inspect(|it| it.cancellation.terminate()).is_some()
    }

    /// The reads and the writes of this node's clients, by PostgreSQL database.
    pub fn postgres_statements(&self) -> Vec<(String, [u64; 2])> {
        let all = self.shared.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        all.iter().map(|(name, it)| (name.clone(), it.statements.each_ref().map(load))).collect()
    }

    /// The PostgreSQL databases whose switchover would close a session of this node.
    pub fn busy_databases(&self) -> Vec<String> {
        let all = self.shared.progress.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter(|(_, it)| it.activity.is_busy()).map(|(name, _)| name.clone()).collect()
    }

    /// Clients that are connected now.
    pub fn connections(&self) -> usize {
        self.shared.places().len()
    }

    /// Bytes of results that are in files now.
    pub fn spooled(&self) -> u64 {
        self.shared.spool.used()
    }

    /// Bytes of answers that are kept.
    pub fn kept(&self) -> usize {
        self.shared.kept.bytes() + self.shared.spared.bytes()
    }

    /// Serves a stream of the kind of links that another node has opened.
    pub fn serve_stream(&self, peer: PeerIdentity, header: Bytes, stream: MeshStream) {
        self.pool.spawn(link::serve(self.shared.clone(), peer, header, stream));
    }

    /// Serves a stream that another node has opened to a server of PostgreSQL here. It is relayed
    /// on the caller's runtime, which drives the stream, so that a message wakes no other thread.
    pub fn serve_postgres_stream(&self, header: Bytes, stream: MeshStream) {
        let relay = postgres::serve_stream(self.shared.clone(), header, stream);
        let mesh = tokio::runtime::Handle::current();
        self.pool.spawn(async move { drop(rung_net::run_on(&mesh, relay).await) });
    }

    /// Accepts nobody any more, tells the clients that the server ends, and waits
    /// until they are gone, at most for `patience`. Statements that run are waited
    /// for within it.
    pub async fn stop(self, patience: Duration) {
        self.pool.stop_accepting();
        self.shared.shutdown.send_replace(true);
        let until = Instant::now() + patience;
        while self.connections() > 0 && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut pool = self.pool;
        let _ = tokio::task::spawn_blocking(move || pool.join()).await;
    }
}

/// Serves the clients of one address.
struct SqlService {
    shared: Arc<Shared>,
    require_tls: bool,
    /// Connections that have not authenticated yet.
    logins: Arc<Unfinished>,
}

impl Service for SqlService {
    type Permit = Entry;

    async fn admit(&self, load: usize) -> Option<Entry> {
        let Limits { connections, strangers, .. } = self.shared.config.limits;
        if load >= connections + connections / 10 + strangers + BEYOND {
            count(&self.shared.statistics.counters.connections_refused);
            return None;
        }
        Some(self.logins.enter().await)
    }

    async fn serve(&self, stream: TcpStream, login: Entry) {
        // Keepalive detects a client whose machine is gone, so that its locks are released.
        let probes = TcpKeepalive::new()
            .with_time(SILENCE)
            .with_interval(BETWEEN_PROBES)
            .with_retries(UNANSWERED_PROBES);
        if SockRef::from(&stream).set_tcp_keepalive(&probes).is_ok() {
            Box::pin(wire::serve(Arc::clone(&self.shared), stream, login, self.require_tls)).await;
        }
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
                let key = CancelKey { process: 0, secret: 0 };
                taken.insert(taken.len() as i32, Taken { user, key, cancellation });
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
