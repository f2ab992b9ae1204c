//! Clients of databases on PostgreSQL. This node asks for their passwords as for any other;
//! then they speak with the server, wherever that is.

use std::collections::HashMap;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use rung_db_wire::{Admitted, Login, Place, Refused, SqlError, SqlState, WireStream, fatal};
use rung_postgres::Problem;
use rung_postgres::wire::{CancelKey, Startup};
use rung_postgres::{Connection, Lease, ServerSocket, connect_as_app, when_woken};
use rung_proto::{GroupId, NodeId};
use rung_transport::Traffic;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

mod cancel;
mod logins;
mod outlived;
mod pool;
mod pooled;
mod progress;
mod reads;
mod replicas;
mod shared;
mod shelf;
mod streams;

use cancel::{cancel, is_still_serving};
use outlived::Outlived;
pub use pool::PoolLoad;
use pooled::PooledClient;
use progress::{Progress, Way};
pub use reads::ReadTargets;
use reads::Router;
pub use shared::Shared;
use shelf::AppShelf;
pub use streams::{serve_stream, shard_header};

use crate::protocol::reads::session_defaults;
use crate::protocol::{self, Begun, End, Relay, Tie, Turn};

/// Opening a connection to a server takes no longer.
const OPEN: Duration = Duration::from_secs(3);
/// How soon a server that cannot be reached is tried again.
const AGAIN: Duration = Duration::from_millis(50);
/// A client that is told why its session ends takes it within that time, or not at all.
const FAREWELL: Duration = Duration::from_secs(5);
/// What a server that was replaced has said before arrives within that time.
const LAST_WORDS: Duration = Duration::from_millis(100);
/// How much of what clients of other nodes say is passed on at once.
const PIECE: usize = 16 * 1024;
/// Another node asks for a server that is not here.
const CODE_NOT_HERE: u32 = 1;
const READY: &[u8] = b"Z\0\0\0\x05I";

/// In the place of a term: it is a client who comes, or one who only reads, and takes a copy.
const CLIENT: u64 = 0;
const READER: u64 = u64::MAX;
/// In the place of a term: a node's own query at the primary.
const MONITOR: u64 = u64::MAX - 1;
/// In the place of a term: the superuser of a sharded database, at a serving primary .
const PEER: u64 = u64::MAX - 2;
/// Added to a term: the app at that term's primary, or at a replica that follows it .
const PRIMARY_OF: u64 = 1 << 62;
const REPLICA_OF: u64 = 1 << 63;

/// The databases on PostgreSQL, by their names.
pub type PostgresPlaces = HashMap<String, PostgresPlace>;

/// Where the server of a database is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PostgresPlace {
    pub group: GroupId,
    /// The node that has the primary.
    pub node: Option<NodeId>,
    /// Where the primary takes connections, if it is on this node.
    pub socket: Option<PathBuf>,
    /// The term in which it leads.
    pub term: u64,
    /// Whether it takes clients. Other copies come before them.
    pub serves: bool,
    /// While this holds no other primary is expected, if there is one here.
    pub lease: Option<Arc<Lease>>,
    /// Why it cannot be reached, if that is known.
    pub problem: Option<&'static str>,
    /// The node from whose copy clients of this one read. Without it they read at the primary.
    pub reads_at: Option<NodeId>,
    /// Where this node's copy takes connections, if it follows the primary.
    pub copy: Option<PathBuf>,
    /// Whether the database runs Citus.
    pub sharded: bool,
    /// The term whose primary this node's replica follows.
    pub follows: Option<u64>,
    /// Present with `[db] reads = "replicas"`.
    pub read_targets: Option<Arc<ReadTargets>>,
}

impl PostgresPlace {
    /// This node's server, if it has the role and the term; see [`PRIMARY_OF`].
    fn socket_in_term(&self, who: u64) -> Option<&PathBuf> {
        let primary = self.socket.as_ref().filter(|_| self.serves && who == PRIMARY_OF | self.term);
        primary.or(self.copy.as_ref().filter(|_| self.follows == Some(who ^ REPLICA_OF)))
    }

    /// Whether sessions on the server of that node can stay where they are.
    fn is_at(&self, node: NodeId, reads: bool, me: NodeId) -> bool {
        match reads {
            true => self.reads_at == Some(node),
            false if node == me => self.serves,
            false => self.node == Some(node),
        }
    }
}

/// A session on a server.
pub(crate) struct ServerSession {
    server: Connection,
    /// The node that has the server.
    node: NodeId,
    /// It is a copy, from which the client reads.
    reads: bool,
    /// That copy does not follow: the primary is better.
    is_behind: bool,
    key: Option<CancelKey>,
    startup: Startup,
    relay: Relay,
    group: GroupId,
    /// It has the layer of [`protocol::sharded`].
    sharded: bool,
    /// Counts it in [`Progress::sessions`].
    _counted: Option<Arc<()>>,
    /// See [`session_defaults`].
    defaults: Option<i64>,
}

impl ServerSession {
    /// Whether its server still has the role for which it was chosen.
    fn is_current(&self, shared: &Shared) -> bool {
        let places = shared.postgres.borrow();
        let place = places.get(&self.startup.database).filter(|it| it.group == self.group);
        let place = place.filter(|it| it.sharded == self.sharded);
        place.is_some_and(|place| place.is_at(self.node, self.reads, shared.config.node))
    }
}

/// Whether a server's error message reports that `max_connections` is reached.
fn is_server_full(message: &[u8]) -> bool {
    rung_postgres::wire::error_code(&message[5..]) == Some(b"53300")
}

/// Begins a pooled or a direct session, and returns it with its greeting.
///
/// # Errors
/// A setting is reserved, or the server is unreachable or refuses the session.
pub fn admit(
    shared: Arc<Shared>,
    login: Login,
) -> BoxFuture<'static, Result<(Admitted, BytesMut), Refused>> {
    Box::pin(logins::open_revocable(shared, login))
}

async fn open_session(shared: Arc<Shared>, login: Login) -> Result<(Admitted, BytesMut), Refused> {
    let Login { user, database, settings, place, .. } = login;
    let mut startup = Startup::new(user.name.clone(), database, settings).map_err(|reserved| {
        let error = SqlError::new(SqlState::UNDEFINED_OBJECT, reserved.to_string())
            .hint("the user and the database belong in the URL, not among the options");
        Refused::ByNode(error)
    })?;
    if only_reads(&startup) {
        // Also where it is the primary that answers.
        startup.settings.push(("default_transaction_read_only".to_owned(), "on".to_owned()));
    }
    if let Some(size) = shared.pool_size(&startup.database) {
        let (client, greeting) = PooledClient::begin(&shared, startup, size, &place).await?;
        return Ok((Box::new(|wire| client.serve(wire, place).boxed()), greeting));
    }
    let (session, greeting) = begin(&shared, startup, &place).await?;
    Ok((Box::new(|wire| serve(shared, wire, session, place).boxed()), greeting))
}

/// Begins a session on the server, and gives what the client is told then. A server that is
/// starting, or that nobody has found yet, is waited for.
async fn begin(
    shared: &Arc<Shared>,
    startup: Startup,
    place: &Place,
) -> Result<(ServerSession, BytesMut), Refused> {
    // The rest is for what came before.
    let patience = shared.config.limits.startup / 2;
    let (relay, reads) = (new_relay(shared, &startup), only_reads(&startup));
    let (mut session, mut greeting) = begin_with(shared, startup, relay, reads, patience).await?;
    if reads::targets(shared, &session.startup).is_some() {
        let Ok(defaults) = timeout(patience, session_defaults(&mut session.server)).await else {
            let error = SqlError::new(SqlState::CANNOT_CONNECT_NOW, "the server does not respond");
            return Err(Refused::ByNode(error.hint("run `ctl doctor`, then reconnect")));
        };
        // The relay replaces a connection that was lost.
        session.defaults = defaults.unwrap_or_default();
    }
    place.encode_key(session.key.map(|key| key.process), &mut greeting);
    greeting.extend_from_slice(READY);
    Ok((session, greeting))
}

fn new_relay(shared: &Arc<Shared>, startup: &Startup) -> Relay {
    let progress = progress_of(shared, &startup.database);
    let shelf = AppShelf {
        shared: Arc::clone(shared),
        startup: startup.clone(),
        progress: Arc::clone(&progress),
    };
    let activity = progress.activity.clone();
    Relay::new(Arc::clone(&progress.writes), Arc::new(shelf)).with_activity(activity)
}

/// Whether a client has come by `DATABASE_REPLICA_URL`.
fn only_reads(startup: &Startup) -> bool {
    startup.settings.iter().any(|(name, value)| name == "rung.role" && value == "replica")
}

fn progress_of(shared: &Shared, database: &str) -> Arc<Progress> {
    let mut all = shared.progress.lock();
    if !all.contains_key(database) {
        let places = shared.postgres.borrow().clone();
        all.retain(|known, _| places.contains_key(known));
    }
    let new = || Arc::new(Progress::new(shared, database));
    Arc::clone(all.entry(database.to_owned()).or_insert_with(new))
}

/// Begins a session that is what `relay` knows of another one. If it `reads`, a copy is asked
/// first, and then the primary.
async fn begin_with(
    shared: &Shared,
    startup: Startup,
    relay: Relay,
    mut reads: bool,
    patience: Duration,
) -> Result<(ServerSession, BytesMut), Refused> {
    let until = Instant::now() + patience;
    let mut places = shared.postgres.clone();
    loop {
        let mut sharded = false;
        let begun = async {
            places.mark_unchanged();
            let group = place_of(shared, &startup.database)?.group;
            let (mut server, node) = match reads {
                true => {
                    progress_of(shared, &startup.database).begins(group).await;
                    connect_to_copy(shared, &startup.database).await?
                }
                false => connect(shared, &startup.database).await?,
            };

            let begun = protocol::log_in(&mut server, &startup).await;
            let begun = begun.map_err(Problem::interrupted)?;
            if let Begun::Ready { greeting, .. } = &begun {
                if let Some(error) =
                    Box::pin(logins::check_connections(shared, &startup, &mut server)).await?
                {
                    return Ok((server, (node, group), Ok(Begun::Refused(fatal(&error)))));
                }
                sharded = place_of(shared, &startup.database)?.sharded;
                let cache = Arc::clone(&progress_of(shared, &startup.database).catalog);
                let may_move = Box::pin(protocol::may_move(&mut server, &cache, &relay)).await;
                if !may_move.map_err(|why| {
                    Problem::Unexpected(format!("its catalog cannot be read: {why}"))
                })? {
                    return Ok((server, (node, group), Err(Tie::Function)));
                }
                if sharded {
                    server = protocol::sharded::wrap(server, &startup, greeting, cache);
                }
                let tie = protocol::go_on(&mut server, greeting, &relay).await;
                if let Some(tie) = tie.map_err(Problem::interrupted)? {
                    return Ok((server, (node, group), Err(tie)));
                }
            }
            Ok::<_, Problem>((server, (node, group), Ok(begun)))
        };
        let left = until.saturating_duration_since(Instant::now());
        let begun = timeout(left, begun).await;
        let why = match begun {
            Ok(Ok((server, (node, group), Ok(Begun::Ready { greeting, key })))) => {
                let count = || Arc::clone(&progress_of(shared, &startup.database).sessions);
                let counted = (!reads).then(count);
                let session = ServerSession {
                    server,
                    node,
                    reads,
                    is_behind: false,
                    key,
                    startup,
                    relay,
                    group,
                    sharded,
                    _counted: counted,
                    defaults: None,
                };
                return Ok((session, greeting));
            }
            Ok(Ok((_, _, Ok(Begun::Refused(message))))) => {
                let is_full = is_server_full(&message);
                shared.sessions_refused.fetch_add(is_full.into(), Ordering::Relaxed);
                return Err(Refused::ByServer(message));
            }
            Ok(Ok((_, _, Err(tie)))) => return Err(Refused::ByNode(moved(tie.text()))),
            Ok(Ok((_, _, Ok(Begun::NotYet)))) => "it is starting".to_owned(),
            Ok(Err(why)) => why.to_string(),
            Err(_) => "the server does not respond".to_owned(),
        };
        if std::mem::take(&mut reads) {
            continue;
        }
        if Instant::now() + AGAIN >= until {
            let database = &startup.database;
            return Err(Refused::ByNode(
                SqlError::new(
                    SqlState::CANNOT_CONNECT_NOW,
                    format!("the server of database \"{database}\" cannot be reached: {why}"),
                )
                .hint("run `ctl doctor` to find the cause, then reconnect"),
            ));
        }
        // It may be known to be elsewhere before that.
        let _ = timeout(AGAIN, places.changed()).await;
    }
}

/// A connection to the server of a database, and the node that has it.
async fn connect(shared: &Shared, database: &str) -> Way {
    let mut places = shared.postgres.clone();
    let place = place_of(shared, database)?;
    let socket = place.socket.as_ref().filter(|_| place.serves);
    let moves = |all: &Arc<PostgresPlaces>| all.get(database).map(|it| it.node) != Some(place.node);
    tokio::select! {
        reached = reach(shared, database, &place, socket, place.node, CLIENT) => reached,
        // It may have died.
        _ = places.wait_for(moves) => Err(Problem::Unavailable("it has moved to another node")),
    }
}

/// A connection to a copy nearby, and the node that has it.
async fn connect_to_copy(shared: &Shared, database: &str) -> Way {
    let place = place_of(shared, database)?;
    let socket = place.copy.as_ref().filter(|_| place.reads_at == Some(shared.config.node));
    reach(shared, database, &place, socket, place.reads_at, READER).await
}

fn place_of(shared: &Shared, database: &str) -> Result<PostgresPlace, Problem> {
    let place = shared.postgres.borrow().get(database).cloned();
    place.ok_or(Problem::Unavailable("it no longer exists"))
}

async fn reach(
    shared: &Shared,
    tenant: &str,
    place: &PostgresPlace,
    socket: Option<&PathBuf>,
    node: Option<NodeId>,
    who: u64,
) -> Way {
    let me = shared.config.node;
    if let Some(socket) = socket {
        let connected = connect_here(socket, who).await;
        return connected.map(|it| (Box::new(it) as _, me)).map_err(Problem::interrupted);
    }
    let elsewhere = node.filter(|node| *node != me);
    let (Some(node), Some(mesh)) = (elsewhere, &shared.config.mesh) else {
        return Err(Problem::Unavailable(place.problem.unwrap_or("no node serves it")));
    };
    let header = server_header(place.group, who);
    let kind = shared.config.postgres_streams;
    let opened = mesh.open(Traffic::sessions(tenant), node, kind, header, OPEN).await;
    opened.map(|it| (Box::new(it) as _, node)).map_err(Problem::interrupted)
}

/// Connects to a server on this node. Only the node's own connections can become the superuser.
async fn connect_here(socket: &Path, who: u64) -> std::io::Result<ServerSocket> {
    ServerSocket::new(match who {
        CLIENT | READER | PRIMARY_OF..PEER => connect_as_app(socket).await?,
        _ => UnixStream::connect(socket).await?,
    })
}

/// Passes on what client and server say, until one of them ends it or this node does. When the
/// primary changes between two transactions, the session goes on with the new one.
async fn serve(shared: Arc<Shared>, wire: WireStream, mut session: ServerSession, place: Place) {
    let (shared, place) = (&shared, &place);
    let (mut client, mut said) = wire.into_parts();
    let mut shutdown = shared.shutdown.subscribe();
    let mut router = Router::new(shared, &session.startup, session.defaults);
    let last_words = loop {
        let end = relay(shared, &mut client, &mut said, &mut session, place).await;
        if end == End::Idle {
            let routed = async {
                router.inspect(&mut client, &mut session).await?;
                router.respond(&mut client, &mut said, &session.relay, place).await
            };
            if let Err(last_words) = routed.await {
                break last_words;
            }
            continue;
        }
        if end != End::Moves {
            break last_words(end);
        }
        let ServerSession { server, startup, relay, is_behind, .. } = session;
        drop(server);
        let reads = only_reads(&startup) && !is_behind;
        // The next one has nothing to do until the client says something.
        if said.is_empty() {
            tokio::select! {
                read = client.read_buf(&mut said) => if !matches!(read, Ok(1..)) { return },
                _ = shutdown.wait_for(|ends| *ends) => break last_words(End::Asked),
            }
        }
        if said.starts_with(b"X") {
            return;
        }
        let patience = shared.config.limits.primary_wait;
        match begin_with(shared, startup, relay, reads, patience).await {
            Ok((next, _)) => session = next,
            Err(Refused::ByNode(error)) => break Some(fatal(&error)),
            Err(Refused::ByServer(message)) => break Some(message),
        }
    };
    close(client, last_words).await;
}

async fn close(mut client: impl AsyncWrite + Unpin, last_words: Option<BytesMut>) {
    let farewell = async {
        if let Some(message) = last_words {
            client.write_all(&message).await?;
        }
        client.shutdown().await
    };
    // It may be gone already.
    let _ = timeout(FAREWELL, farewell).await;
}

/// Passes on what client and server say while the server is where it is.
async fn relay(
    shared: &Arc<Shared>,
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    said: &mut BytesMut,
    session: &mut ServerSession,
    place: &Place,
) -> End {
    let sharded = session.sharded;
    let ServerSession { server, node, reads, is_behind, key, startup, relay, .. } = session;
    let (me, node, at_copy) = (shared.config.node, *node, *reads);
    let database = &startup.database;
    let (mut shutdown, mut places) = (shared.shutdown.subscribe(), shared.postgres.clone());
    let ends = async { drop(shutdown.wait_for(|ends| *ends).await) };
    let leaves = async {
        let is_there = |it: &Arc<PostgresPlaces>| {
            it.get(database).is_some_and(|it| it.is_at(node, at_copy, me) && it.sharded == sharded)
        };
        drop(places.wait_for(|places| !is_there(places)).await);
    };
    let found = shared.postgres.borrow().get(database).map(|it| (it.sharded, it.lease.clone()));
    let (is_sharded, lease) = found.unwrap_or_default();
    relay.memory().is_sharded = is_sharded;
    let mut canceled = place.cancellation().listen();
    let progress = progress_of(shared, database);
    let lags = AtomicBool::new(false);
    let turn = |begins: bool| -> Option<BoxFuture<'_, bool>> {
        let replayed = async {
            let leads = place_of(shared, database).ok().and_then(|place| place.node);
            let primary = (leads, || connect(shared, database));
            let copy = (node, || connect_to_copy(shared, database));
            let is_there = progress.wait(database, primary, copy).await;
            lags.store(!is_there, Ordering::Relaxed);
            is_there
        };
        begins.then(|| Box::pin(replayed) as _)
    };
    let lease = lease.filter(|_| node == me);
    // Whoever finds that it is over waits, or is told by `leaves` that another one leads.
    let held = |_| -> Option<BoxFuture<'_, bool>> {
        let expired = lease.as_ref().filter(|lease| !lease.holds())?;
        Some(Box::pin(expired.held().map(|()| true)))
    };
    // Where the primary is on another node, that one looks at the lease.
    let turn: Option<&Turn<'_>> = match &lease {
        _ if at_copy => Some(&turn),
        Some(_) => Some(&held),
        None => None,
    };
    let is_over: BoxFuture<'_, ()> = match at_copy {
        true => Box::pin(pending()),
        false => Box::pin(when_woken(confirms_no_more(shared, database, node, lease.as_deref()))),
    };
    let server = Outlived { server, is_over };
    let relayed = relay.run(client, said, server, ends, leaves, turn);
    tokio::pin!(relayed);
    loop {
        tokio::select! {
            end = &mut relayed => {
                *is_behind = lags.load(Ordering::Relaxed);
                let was_terminated = std::mem::take(&mut relay.memory().was_terminated);
                // On a replica, the node itself terminates sessions before an election.
                let ends = was_terminated && !at_copy
                    && Box::pin(is_still_serving(shared, startup, node)).await;
                return if ends { End::Asked } else { end };
            }
            Ok(()) = when_woken(canceled.changed()) => {
                if let Some(key) = *key {
                    tokio::spawn(cancel(shared.clone(), database.clone(), at_copy, key));
                }
            }
        }
    }
}

/// Returns when there is no use in waiting for the primary on that node. It has a `lease` if it
/// is here; another node looks at its own.
async fn confirms_no_more(shared: &Shared, database: &str, node: NodeId, lease: Option<&Lease>) {
    let mut places = shared.postgres.clone();
    // Once another one leads, a majority of the copies takes nothing more from this one.
    let is_replaced = async {
        let leads = |it: &PostgresPlace| it.node.is_some_and(|leads| leads != node);
        if places.wait_for(|all| all.get(database).is_some_and(leads)).await.is_err() {
            pending::<()>().await;
        }
        sleep(LAST_WORDS).await;
    };
    let Some(lease) = lease else { return is_replaced.await };
    tokio::select! {
        () = is_replaced => {}
        () = lease.lost_for(shared.config.limits.primary_wait) => {}
    }
}

/// What a client is told whose session ends.
fn last_words(end: End) -> Option<BytesMut> {
    let error = match end {
        End::Client | End::Server | End::Moves | End::Idle => return None,
        End::Tied(tie) => moved(tie.text()),
        End::Asked => {
            let message = "terminating connection due to administrator command";
            SqlError::new(SqlState::ADMIN_SHUTDOWN, message)
        }
        End::Unsure => SqlError::outcome_unknown(),
        End::ShardUnsure => {
            let message = "the outcome is unknown: a shard was lost, or the statement was \
                           canceled or timed out; the request may have committed or may still commit";
            SqlError::new(SqlState::OUTCOME_UNKNOWN, message)
                .hint("check whether it committed before you retry")
        }
    };
    Some(fatal(&error))
}

/// The session has to leave its server, and no other one can go on with it.
fn moved(why: &str) -> SqlError {
    let what = "terminating connection because the session cannot be moved to another server";
    SqlError::new(SqlState::ADMIN_SHUTDOWN, what)
        .detail(format!("The session had state that cannot be transferred: {why}."))
        .hint("connect again")
}

/// What a stream to the primary of a database begins with: for a client, or for the copy of
/// another node, which takes the log of one term only.
pub fn server_header(group: GroupId, term: u64) -> Bytes {
    Bytes::from([group.0.to_be_bytes(), term.to_be_bytes()].concat())
}

fn parse_header(header: &[u8]) -> Option<(GroupId, u64)> {
    let (group, term) = header.split_at_checked(8)?;
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
    Some((GroupId(number(group)?), number(term)?))
}

/// Passes on what a client and the primary say until the primary ends it. What the client says
/// while the lease is over waits: it was for another primary, or this one goes on. A lease that
/// stays over ends the session, also in a commit that the server would let wait for ever.
async fn pass_on(
    client: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    lease: &Lease,
    patience: Duration,
) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_server, mut to_server) = split(server);
    let asks = async {
        let mut said = BytesMut::with_capacity(PIECE);
        while from_client.read_buf(&mut said).await? > 0 {
            lease.held().await;
            to_server.write_all_buf(&mut said).await?;
            said.reserve(PIECE);
        }
        to_server.shutdown().await?;
        pending().await
    };
    let answers = async {
        copy(&mut from_server, &mut to_client).await?;
        to_client.shutdown().await
    };
    tokio::select! {
        ended = answers => ended,
        failed = asks => failed,
        () = lease.lost_for(patience) => Err(std::io::ErrorKind::TimedOut.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_clients_of_other_nodes_say_waits_while_the_lease_is_over() {
        let (mut client, near) = tokio::io::duplex(64);
        let (far, mut server) = tokio::io::duplex(64);
        let lease = Lease::default();
        let story = async {
            client.write_all(b"a question").await.unwrap();
            let mut heard = [0; 10];
            let early = timeout(Duration::from_millis(30), server.read_exact(&mut heard)).await;
            assert!(early.is_err(), "it reaches a primary that may have been replaced");
            lease.extend(Instant::now() + Duration::from_secs(60));
            server.read_exact(&mut heard).await.unwrap();
            client.shutdown().await.unwrap();
            assert_eq!(server.read(&mut heard).await.unwrap(), 0);
            server.write_all(b"an answer").await.unwrap();
            drop(server);
            let mut told = String::new();
            client.read_to_string(&mut told).await.unwrap();
            assert_eq!((&heard, told.as_str()), (b"a question", "an answer"));
        };
        let patience = Duration::from_secs(60);
        let (passed, ()) = tokio::join!(pass_on(near, far, &lease, patience), story);
        passed.unwrap();

        // Who says nothing may have said COMMIT before.
        for said in [&b"a question"[..], b""] {
            let (mut client, near) = tokio::io::duplex(64);
            client.write_all(said).await.unwrap();
            let (far, _server) = tokio::io::duplex(64);
            let passed = pass_on(near, far, &Lease::default(), Duration::from_millis(1)).await;
            assert!(passed.is_err(), "nobody waits for ever for a majority");
        }
    }

    #[test]
    fn a_header_says_whose_primary_is_meant_and_in_which_term() {
        let header = server_header(GroupId(7), 3);
        assert_eq!(parse_header(&header), Some((GroupId(7), 3)));
        for wrong in [&header[..8], &header[..15], &[&header[..], b"x"].concat(), b""] {
            assert_eq!(parse_header(wrong), None);
        }
    }
}
