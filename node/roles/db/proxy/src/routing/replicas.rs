//! What a node's clients of one database share for replica reads: pools and the read index.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_api::ReplicaReads;
use rung_postgres::Connection;
use rung_postgres::wire::Startup;
use rung_proto::{GroupId, NodeId};

use super::pool::{Pool, PoolLoad, Profile, Session, Slot};
use super::reads::ReadTargets;
use super::{PRIMARY_OF, REPLICA_OF, Shared, place_of, reach};
use crate::protocol::reads::{IndexSession, ReadIndex, Reason, ReplicaSession};

/// The shares of the primary and of each replica. The primary also runs all other statements.
const WEIGHTS: (usize, usize) = (2, 3);
/// How long a replica gets no queries after it has lagged or failed.
const BACKOFF: Duration = Duration::from_secs(1);

/// A server in one term. WAL positions and transaction IDs of different terms are not comparable.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Server {
    pub group: GroupId,
    pub term: u64,
    pub node: NodeId,
}

impl Server {
    async fn connect(
        self,
        shared: &Shared,
        database: &str,
        role: u64,
    ) -> Result<Connection, Reason> {
        let place = place_of(shared, database).ok().filter(|it| it.group == self.group);
        let (place, who) = (place.ok_or(Reason::Unavailable)?, role | self.term);
        let socket = place.socket_in_term(who).filter(|_| self.node == shared.config.node);
        let reached = reach(shared, database, &place, socket, Some(self.node), who).await;
        reached.map(|(connection, _)| connection).map_err(|_| Reason::Unavailable)
    }

    pub async fn open_replica(
        self,
        shared: &Shared,
        startup: &Startup,
    ) -> Result<ReplicaSession, Reason> {
        let connection = Box::pin(self.connect(shared, &startup.database, REPLICA_OF)).await?;
        ReplicaSession::open(connection, startup.clone()).await
    }
}

impl Session for ReplicaSession {
    /// Each server and term has its own pool.
    fn is_current(&self, _: &Shared) -> bool {
        true
    }
}

#[derive(Default)]
struct Replica {
    pool: Arc<Pool<ReplicaSession>>,
    failure: Option<(Reason, Instant)>,
}

impl Replica {
    fn refusal(&self, max_sessions: usize) -> Option<Reason> {
        match self.failure {
            // Until a query has succeeded again, only one at a time risks the delay.
            Some((reason, at)) if at.elapsed() < BACKOFF || self.pool.lent() > 0 => Some(reason),
            _ => (self.pool.lent() >= max_sessions).then_some(Reason::Busy),
        }
    }
}

#[derive(Default)]
struct State {
    replicas: HashMap<Server, Replica>,
    /// Overrides [`ReadTargets::max_sessions`].
    share: Option<usize>,
    turn: usize,
    /// `None` counts the queries that replicas served.
    counts: BTreeMap<Option<Reason>, u64>,
}

#[derive(Default)]
pub struct Replicas {
    state: Mutex<State>,
    /// With the time at which its last index was requested.
    primary: tokio::sync::Mutex<Option<(Server, IndexSession, Instant)>>,
}

impl Replicas {
    pub fn resize(&self, share: Option<usize>) -> PoolLoad {
        let mut state = self.state.lock();
        state.share = share;
        let loads = state.replicas.values().map(|replica| replica.pool.resize(share));
        loads.fold(PoolLoad::default(), PoolLoad::max)
    }

    pub fn count(&self, reason: Option<Reason>) {
        if reason != Some(Reason::NoQuery) {
            *self.state.lock().counts.entry(reason).or_default() += 1;
        }
    }

    pub fn report(&self, node: &str, database: &str) -> Option<ReplicaReads> {
        let counts = &self.state.lock().counts;
        let reasons = counts.iter().filter_map(|(why, count)| Some(((*why)?.to_string(), *count)));
        (!counts.is_empty()).then(|| ReplicaReads {
            node: node.to_owned(),
            database: database.to_owned(),
            on_replicas: counts.get(&None).copied().unwrap_or_default(),
            on_primary: reasons.collect(),
        })
    }

    /// Chooses a server in turn, and an idle session there if one suits the client.
    pub fn acquire(
        &self,
        shared: &Arc<Shared>,
        targets: &ReadTargets,
        profile: &Arc<Profile>,
        preference: impl Fn(&ReplicaSession) -> u8,
    ) -> Result<(Server, Slot<ReplicaSession>), Reason> {
        let (mut state, count) = (self.state.lock(), targets.replicas.len());
        state.turn = state.turn.wrapping_add(1);
        let shares = count * WEIGHTS.1 + usize::from(targets.includes_primary) * WEIGHTS.0;
        let turn = state.turn % shares.max(1);
        if count > 0 && turn >= count * WEIGHTS.1 {
            return Err(Reason::Share);
        }
        state.replicas.retain(|it, _| (it.group, it.term) == (targets.group, targets.term));
        let mut reason = Reason::NoReplica;
        let max_sessions = state.share.unwrap_or(targets.max_sessions);
        for node in targets.replicas.iter().cycle().skip(turn).take(count) {
            let server = Server { group: targets.group, term: targets.term, node: *node };
            let replica = state.replicas.entry(server).or_default();
            if let Some(refusal) = replica.refusal(max_sessions) {
                reason = refusal;
                continue;
            }
            let slot = replica.pool.request(max_sessions, profile, preference).try_recv();
            replica.pool.start_sweeper(shared);
            return Ok((server, slot.or(Err(Reason::Busy))?));
        }
        Err(reason)
    }

    /// Records how a query on a replica has ended.
    pub fn record(&self, server: Server, error: Option<Reason>) {
        let failure = error.filter(|it| matches!(it, Reason::Lag | Reason::Unavailable));
        self.state.lock().replicas.entry(server).or_default().failure =
            failure.map(|reason| (reason, Instant::now()));
    }

    /// An index that was requested after this call began. Concurrent callers share one request.
    pub async fn read_index(
        &self,
        shared: &Shared,
        database: &str,
        primary: Server,
    ) -> Result<ReadIndex, Reason> {
        let called = Instant::now();
        let mut slot = self.primary.lock().await;
        // Taken out, so that a request that is abandoned closes the session.
        let (mut session, mut requested) = match slot.take().filter(|it| it.0 == primary) {
            Some((_, session, requested)) => (session, requested),
            None => {
                let connection = Box::pin(primary.connect(shared, database, PRIMARY_OF)).await?;
                (IndexSession::open(connection, database).await?, called)
            }
        };
        if requested <= called {
            requested = Instant::now();
            // Another node checks its lease before it forwards the request.
            let lease = || shared.postgres.borrow().get(database)?.lease.clone();
            if primary.node == shared.config.node {
                lease().ok_or(Reason::Unavailable)?.held().await;
            }
            session.refresh().await.map_err(|_| Reason::Unavailable)?;
        }
        Ok(slot.insert((primary, session, requested)).1.last().clone())
    }
}
