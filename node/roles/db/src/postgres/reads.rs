//! Routes a client's queries to replicas; [`rung_postgres::reads`] describes the protocol.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use rung_postgres::reads::{Read, Reason, ReplicaSession, Response};
use rung_postgres::{Relay, Startup, Told, is_one_request};
use rung_proto::{GroupId, NodeId};
use rung_sql::{SqlError, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{sleep, timeout};

use super::progress::Progress;
use super::replicas::{Replicas, Server};
use super::{OPEN, PIECE, PostgresPlaces, only_reads, progress_of};
use crate::server::{Place, Shared};
use crate::statistics;
use crate::wire::failed_request;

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
}

/// `None` unless the client's queries are routed.
pub(super) fn targets(shared: &Shared, startup: &Startup) -> Option<Arc<ReadTargets>> {
    let targets = shared.config.postgres.borrow().get(&startup.database)?.read_targets.clone();
    targets.filter(|_| !only_reads(startup))
}

/// Routes the queries of one client.
pub(super) struct Router {
    shared: Arc<Shared>,
    progress: Arc<Progress>,
    startup: Arc<Startup>,
    /// See [`rung_postgres::reads::session_defaults`].
    defaults: Option<i64>,
}

impl Router {
    pub fn new(shared: &Arc<Shared>, startup: &Startup, defaults: Option<i64>) -> Self {
        let progress = progress_of(shared, &startup.database);
        let startup = Arc::new(super::pool::shared_parameters(startup.clone()));
        Self { shared: Arc::clone(shared), progress, startup, defaults }
    }

    /// The response to the request in `input`, or `None` if the primary must run it.
    pub async fn respond(
        &mut self,
        client: &mut (impl AsyncRead + Unpin),
        input: &mut BytesMut,
        relay: &Relay,
        place: &Place,
    ) -> Option<BytesMut> {
        let targets = targets(&self.shared, &self.startup)?;
        if !is_one_request(input) {
            input.reserve(4 * PIECE);
            // The relay notices a closed connection.
            let _ = client.read_buf(input).now_or_never();
        }
        let mut canceled = place.cancellation().listen();
        let outcome = tokio::select! {
            outcome = Box::pin(self.route(&targets, input, relay)) => outcome,
            Ok(()) = canceled.changed(), if is_one_request(input) => {
                let message = "canceling statement due to user request";
                return Some(failed_request(&SqlError::new(SqlState::QUERY_CANCELED, message)));
            }
        };
        self.progress.replicas.count(outcome.as_ref().err().copied());
        outcome.ok()
    }

    async fn route(
        &mut self,
        targets: &ReadTargets,
        request: &[u8],
        relay: &Relay,
    ) -> Result<BytesMut, Reason> {
        let replicas = Arc::clone(&self.progress.replicas);
        let read = relay.memory().as_read(request)?;
        let is_pooled = relay.memory().pooled.is_some();
        if str::from_utf8(&read.text).ok().and_then(rung_sql::kept_for).is_some() {
            return Err(Reason::Cached);
        }
        let (traced, startup) = (Told::find(request), Arc::clone(&self.startup));
        let mut slot = replicas.acquire(targets, &startup, &read, is_pooled)?;
        let (server, mut places) = (slot.server, self.shared.config.postgres.clone());
        let has_left = |places: &Arc<PostgresPlaces>| {
            let now = places.get(&startup.database).and_then(|it| it.read_targets.as_ref());
            now.is_none_or(|it| it.term != targets.term || !it.replicas.contains(&server.node))
        };
        let run = self.run(&replicas, targets, server, &mut slot.session, &read, is_pooled);
        let outcome = tokio::select! {
            outcome = run => outcome,
            _ = places.wait_for(has_left) => Err(Reason::Unavailable),
        };
        replicas.release(slot, startup, &read, outcome.as_ref().err().copied());
        let Response { messages, has_failed, .. } = outcome?;
        relay.memory().note_read(&read);
        self.shared.statistics.relayed((!has_failed).into(), has_failed.into());
        if let Some(Told { trace, text, since }) = traced {
            statistics::tell(trace, &text, since, server.node, "on PostgreSQL");
        }
        Ok(messages)
    }

    async fn run(
        &mut self,
        replicas: &Replicas,
        targets: &ReadTargets,
        server: Server,
        session: &mut Option<ReplicaSession>,
        read: &Read<'_>,
        is_pooled: bool,
    ) -> Result<Response, Reason> {
        let (shared, startup) = (&*self.shared, &*self.startup);
        let primary = Server { node: targets.primary, ..server };
        let index = || replicas.read_index(shared, &startup.database, primary);
        let session = match session {
            Some(session) => session,
            None => session.insert(within(OPEN, server.open_replica(shared, startup)).await?),
        };
        let prepare = async {
            session.configure(read).await?;
            let index = index().await?;
            session.catch_up(&index).await?;
            replicas.catalog(session).await?.check(&read.text, is_pooled)?;
            Ok(index)
        };
        let first = within(OPEN, prepare).await?;
        self.defaults = self.defaults.or(session.defaults);
        if !is_pooled && self.defaults != session.defaults {
            return Err(Reason::Session);
        }
        let response = within(QUERY_TIMEOUT, session.run(read, &first)).await?;
        let confirm = async {
            while !response.ahead.is_empty() && !index().await?.includes(&response.ahead) {
                sleep(CONFIRM_INTERVAL).await;
            }
            Ok(())
        };
        within(CONFIRM_TIMEOUT, confirm).await?;
        Ok(response)
    }
}

async fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, Reason>>,
) -> Result<T, Reason> {
    timeout(limit, step).await.unwrap_or(Err(Reason::Unavailable))
}
