//! Routes a client's queries to replicas; [`crate::protocol::reads`] describes the protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use rung_db_wire::statistics::Completed;
use rung_postgres::wire::{Startup, is_one_request};
use rung_proto::{GroupId, NodeId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{sleep, timeout};

use super::pool::{PooledSession, Profile};
use super::pooled::{inspect, respond};
use super::progress::Progress;
use super::replicas::Server;
use super::{OPEN, PIECE, PostgresPlaces, ServerSession, Shared, only_reads, progress_of};
use crate::protocol::reads::{Read, Reason, ReplicaSession};
use crate::protocol::{Relay, Told};
use rung_db_wire::{Place, SpoolBuffer, SqlError, SqlState, failed_request, statistics};

/// A query that takes longer on a replica is repeated on the primary.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a response waits for the primary to show the commits that the replica had.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(1);

/// The servers over which a node spreads the queries of one database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadTargets {
    pub group: GroupId,
    pub term: u64,
    pub primary: NodeId,
    /// Whether the primary is as near as the replicas, and takes a share.
    pub includes_primary: bool,
    pub replicas: Vec<NodeId>,
    /// This node's limit of sessions on each replica.
    pub max_sessions: usize,
    /// Whether queries inside transactions are spread too.
    pub in_transactions: bool,
}

/// `None` unless the client's queries are routed.
pub(super) fn targets(shared: &Shared, startup: &Startup) -> Option<Arc<ReadTargets>> {
    let targets = shared.postgres.borrow().get(&startup.database)?.read_targets.clone();
    targets.filter(|_| !only_reads(startup))
}

/// Routes the queries of one client.
pub(super) struct Router {
    shared: Arc<Shared>,
    progress: Arc<Progress>,
    profile: Arc<Profile>,
    /// Identifies the client to shared sessions.
    id: u64,
    /// See [`crate::protocol::reads::session_defaults`].
    defaults: Option<i64>,
}

impl Router {
    pub fn new(shared: &Arc<Shared>, startup: &Startup, defaults: Option<i64>) -> Self {
        let progress = progress_of(shared, &startup.database);
        static CLIENTS: AtomicU64 = AtomicU64::new(0);
        let (profile, id) =
            (progress.pools.profile(startup.clone()), CLIENTS.fetch_add(1, Ordering::Relaxed));
        Self { shared: Arc::clone(shared), progress, profile, id, defaults }
    }

    /// Updates what is known about an unpooled client's session, before its next transaction.
    pub async fn inspect(
        &self,
        client: &mut (impl AsyncWrite + Unpin),
        session: &mut ServerSession,
    ) -> Result<(), Option<BytesMut>> {
        let catalog =
            self.progress.catalog.latest().filter(|_| session.relay.memory().is_between());
        let Some(catalog) = catalog else { return Ok(()) };
        inspect(client, &mut session.server, &session.relay, &catalog).await
    }

    /// Serves the request in `input`, or leaves there what the primary must run.
    pub async fn respond(
        &mut self,
        client: &mut (impl AsyncRead + AsyncWrite + Unpin),
        input: &mut BytesMut,
        relay: &Relay,
        place: &Place,
    ) -> Result<(), Option<BytesMut>> {
        let Some(targets) = targets(&self.shared, &self.profile.startup) else { return Ok(()) };
        if !is_one_request(input) {
            input.reserve(4 * PIECE);
            // The relay notices a closed connection.
            let _ = client.read_buf(input).now_or_never();
        }
        let is_in_transaction = !relay.memory().is_between();
        let mut canceled = place.cancellation().listen();
        let outcome = tokio::select! {
            outcome = Box::pin(self.route(&targets, input, relay)) => Some(outcome),
            Ok(()) = canceled.changed(), if is_one_request(input) => None,
        };
        outcome.iter().for_each(|it| self.progress.replicas.count(it.as_ref().err().copied()));
        match outcome {
            None if is_in_transaction => abort(input, "user request"),
            None => {
                let message = "canceling statement due to user request";
                let response = failed_request(&SqlError::new(SqlState::QUERY_CANCELED, message));
                respond(client, input, &response).await?;
            }
            Some(Ok((_, true))) if is_in_transaction => abort(input, "statement timeout"),
            Some(Ok((response, _))) => {
                let (mut offset, mut piece) = (0, Vec::new());
                while offset < response.length() {
                    piece.clear();
                    offset += response.read(offset, 4 * PIECE, &mut piece).or(Err(None))? as u64;
                    respond(client, input, &piece).await?;
                }
            }
            Some(Err(Reason::Schema)) => self.progress.catalog.invalidate(),
            Some(Err(_)) => {}
        }
        Ok(())
    }

    /// Returns the response, and whether it is a statement timeout.
    async fn route(
        &mut self,
        targets: &ReadTargets,
        request: &[u8],
        relay: &Relay,
    ) -> Result<(SpoolBuffer, bool), Reason> {
        let catalog = self.progress.catalog.latest();
        let mut read =
            relay.memory().as_read(request, catalog.as_deref(), targets.in_transactions)?;
        let is_pooled = relay.memory().pooled.is_some();
        if str::from_utf8(&read.text).ok().and_then(rung_sql_common::kept_for).is_some() {
            return Err(Reason::Cached);
        }
        let (traced, profile) = (Told::find(request), Arc::clone(&self.profile));
        let preference = |it: &ReplicaSession| {
            u8::from(it.has_settings_of(&read)) + u8::from(it.client == Some(self.id))
        };
        let (server, mut slot) =
            self.progress.replicas.acquire(&self.shared, targets, &profile, preference)?;
        // Outside the slot, so that a query that is abandoned closes its session.
        let mut session = slot.session.take();
        session.take_if(|it| !it.suits(&profile, &self.shared) || !it.session.is_reusable());
        let mut places = self.shared.postgres.clone();
        let has_left = |places: &Arc<PostgresPlaces>| {
            let now = places.get(&profile.startup.database).and_then(|it| it.read_targets.as_ref());
            now.is_none_or(|it| it.term != targets.term || !it.replicas.contains(&server.node))
        };
        let began = std::time::Instant::now();
        let outcome = tokio::select! {
            outcome = self.run(targets, server, &mut session, &mut read, is_pooled) => outcome,
            _ = places.wait_for(has_left) => Err(Reason::Unavailable),
        };
        slot.session = session.take_if(|it| it.session.is_reusable());
        self.progress.replicas.record(server, outcome.as_ref().err().copied());
        let (response, has_failed) = outcome?;
        relay.memory().note_read(&read);
        let (reads, errors) = ((!has_failed).into(), has_failed.into());
        let (done, counts) =
            (Completed { statements: 1, errors, reads, writes: 0 }, &self.shared.statistics);
        counts.relayed(done, statistics::Served::ReadCurrent, &self.progress.statements);
        counts.relayed_request(
            &read.text,
            (began.elapsed(), has_failed),
            (&profile.startup.database, &profile.startup.user),
            Some(server.node),
        );
        if let Some(Told { trace, text, since }) = traced {
            statistics::tell(trace, &text, since, server.node, "on PostgreSQL");
        }
        Ok((response, has_failed))
    }

    async fn run(
        &mut self,
        targets: &ReadTargets,
        server: Server,
        session: &mut Option<Box<PooledSession<ReplicaSession>>>,
        read: &mut Read<'_>,
        is_pooled: bool,
    ) -> Result<(SpoolBuffer, bool), Reason> {
        let (shared, startup) = (&*self.shared, &self.profile.startup);
        let primary = Server { node: targets.primary, ..server };
        let index = || self.progress.replicas.read_index(shared, &startup.database, primary);
        let session = match session {
            Some(pooled) => &mut pooled.session,
            None => {
                let opened = within(OPEN, server.open_replica(shared, startup)).await?;
                &mut session.insert(PooledSession::new(opened, &self.profile)).session
            }
        };
        let prepare = async {
            session.configure(read).await?;
            let index = index().await?;
            session.catch_up(&index).await?;
            Ok(index)
        };
        let first = within(OPEN, prepare).await?;
        self.defaults = self.defaults.or(session.defaults);
        if !is_pooled && self.defaults != session.defaults {
            return Err(Reason::Session);
        }
        let mut messages = SpoolBuffer::new(&shared.spool);
        let spool = |part: &[u8]| messages.append(part).or(Err(Reason::Large));
        let response = within(QUERY_TIMEOUT, session.run((self.id, read), &first, spool)).await?;
        let confirm = async {
            while !response.ahead.is_empty() && !index().await?.includes(&response.ahead) {
                sleep(CONFIRM_INTERVAL).await;
            }
            Ok(())
        };
        within(CONFIRM_TIMEOUT, confirm).await?;
        Ok((messages, response.has_failed))
    }
}

/// Replaces a request with one that is canceled on the primary, which aborts its transaction.
fn abort(request: &mut BytesMut, cause: &str) {
    let query = format!("SELECT information_schema.rung_cancel('{cause}')\0");
    request.clear();
    request.put_u8(b'Q');
    request.put_u32(4 + query.len() as u32);
    request.put_slice(query.as_bytes());
}

async fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, Reason>>,
) -> Result<T, Reason> {
    timeout(limit, step).await.unwrap_or(Err(Reason::Unavailable))
}
