//! What a node's clients of one database share for replica reads: sessions, the read index and
//! the catalog.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rung_postgres::reads::{Catalog, IndexSession, Read, ReadIndex, Reason, ReplicaSession};
use rung_postgres::{Connection, Startup};
use rung_proto::api::ReplicaReads;
use rung_proto::{GroupId, NodeId};

use super::reads::ReadTargets;
use super::{PRIMARY_OF, REPLICA_OF, place_of, reach};
use crate::server::Shared;

/// The shares of the primary and of each replica. The primary also runs all other statements.
const WEIGHTS: (usize, usize) = (2, 3);
/// How long a replica gets no queries after it has lagged or failed.
const BACKOFF: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a catalog sends queries to the primary before it is loaded again.
const CATALOG_TTL: Duration = Duration::from_secs(30);
const MAX_LARGE_QUERIES: usize = 32;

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

/// The right to one session on a replica.
pub struct Slot {
    pub server: Server,
    pub session: Option<ReplicaSession>,
    _busy: Arc<()>,
}

#[derive(Default)]
struct Replica {
    /// With the time of their release, oldest first.
    idle: Vec<(ReplicaSession, Arc<Startup>, Instant)>,
    /// Each slot holds a clone.
    busy: Arc<()>,
    failure: Option<(Reason, Instant)>,
}

impl Replica {
    fn busy(&self) -> usize {
        Arc::strong_count(&self.busy) - 1
    }

    fn refusal(&self, max_sessions: usize) -> Option<Reason> {
        match self.failure {
            // Until a query has succeeded again, only one at a time risks the delay.
            Some((reason, at)) if at.elapsed() < BACKOFF || self.busy() > 0 => Some(reason),
            _ => (self.busy() >= max_sessions).then_some(Reason::Busy),
        }
    }
}

#[derive(Default)]
struct State {
    replicas: HashMap<Server, Replica>,
    turn: usize,
    catalog: Option<Arc<Catalog>>,
    /// Recent queries whose results were too large.
    large: HashSet<Vec<u8>>,
    /// `None` counts the queries that replicas served.
    counts: BTreeMap<Option<Reason>, u64>,
    has_sweeper: bool,
}

#[derive(Default)]
pub struct Replicas {
    state: Mutex<State>,
    /// With the time at which its last index was requested.
    primary: tokio::sync::Mutex<Option<(Server, IndexSession, Instant)>>,
    loading: tokio::sync::Mutex<()>,
}

impl Replicas {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn count(&self, reason: Option<Reason>) {
        if reason != Some(Reason::NoQuery) {
            *self.state().counts.entry(reason).or_default() += 1;
        }
    }

    pub fn report(&self, node: &str, database: &str) -> Option<ReplicaReads> {
        let counts = &self.state().counts;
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
        self: &Arc<Self>,
        targets: &ReadTargets,
        startup: &Arc<Startup>,
        read: &Read<'_>,
        is_pooled: bool,
    ) -> Result<Slot, Reason> {
        self.cached_catalog().map_or(Ok(()), |it| it.check(&read.text, is_pooled))?;
        let (mut state, count) = (self.state(), targets.replicas.len());
        state.turn = state.turn.wrapping_add(1);
        let shares = count * WEIGHTS.1 + usize::from(targets.includes_primary) * WEIGHTS.0;
        let turn = state.turn % shares.max(1);
        if state.large.contains(&read.text) {
            return Err(Reason::Large);
        } else if count > 0 && turn >= count * WEIGHTS.1 {
            return Err(Reason::Share);
        }
        if !std::mem::replace(&mut state.has_sweeper, true) {
            tokio::spawn(Arc::clone(self).sweep());
        }
        let mut reason = Reason::NoReplica;
        for node in targets.replicas.iter().cycle().skip(turn).take(count) {
            let server = Server { group: targets.group, term: targets.term, node: *node };
            let replica = state.replicas.entry(server).or_default();
            if let Some(refusal) = replica.refusal(targets.max_sessions) {
                reason = refusal;
                continue;
            }
            let is_full = replica.busy() + replica.idle.len() >= targets.max_sessions;
            let (idle, _busy) = (&mut replica.idle, Arc::clone(&replica.busy));
            let same = idle.iter().rposition(|it| it.1 == *startup && it.0.has_settings_of(read));
            let oldest =
                || is_full.then(|| idle.iter().position(|it| it.1 == *startup).unwrap_or(0));
            let found = same.or_else(oldest).map(|index| idle.remove(index));
            drop(state);
            let session = found.filter(|it| it.1 == *startup).map(|it| it.0);
            let session = session.and_then(|mut it| it.is_reusable().then_some(it));
            return Ok(Slot { server, session, _busy });
        }
        Err(reason)
    }

    pub fn release(
        &self,
        mut slot: Slot,
        startup: Arc<Startup>,
        read: &Read<'_>,
        error: Option<Reason>,
    ) {
        let session = slot.session.take_if(ReplicaSession::is_reusable);
        let (mut state, now) = (self.state(), Instant::now());
        if error == Some(Reason::Large) && state.large.len() < MAX_LARGE_QUERIES {
            state.large.insert(read.text.clone());
        }
        let replica = state.replicas.entry(slot.server).or_default();
        let failure = error.filter(|it| matches!(it, Reason::Lag | Reason::Unavailable));
        replica.failure = failure.map(|reason| (reason, now));
        replica.idle.extend(session.map(|session| (session, startup, now)));
    }

    /// Closes idle sessions, until none is open.
    async fn sweep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            let mut state = self.state();
            state.large.clear();
            state.replicas.retain(|_, replica| {
                replica.idle.retain(|(.., since)| since.elapsed() < IDLE_TIMEOUT);
                replica.busy() + replica.idle.len() > 0
            });
            if state.replicas.is_empty() {
                state.has_sweeper = false;
                break;
            }
        }
        *self.primary.lock().await = None;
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
            let lease = || shared.config.postgres.borrow().get(database)?.lease.clone();
            if primary.node == shared.config.node {
                lease().ok_or(Reason::Unavailable)?.held().await;
            }
            session.refresh().await.map_err(|_| Reason::Unavailable)?;
        }
        Ok(slot.insert((primary, session, requested)).1.last().clone())
    }

    fn cached_catalog(&self) -> Option<Arc<Catalog>> {
        self.state().catalog.clone().filter(|it| it.loaded.elapsed() < CATALOG_TTL)
    }

    /// The catalog as the session sees it. While one client loads it, the others use the primary.
    pub async fn catalog(&self, session: &mut ReplicaSession) -> Result<Arc<Catalog>, Reason> {
        if let Some(catalog) = self.cached_catalog().filter(|it| session.agrees_with(it)) {
            return Ok(catalog);
        }
        let _only_one = self.loading.try_lock().map_err(|_| Reason::Busy)?;
        let catalog = Arc::new(session.catalog().await?);
        self.state().catalog = Some(Arc::clone(&catalog));
        Ok(catalog)
    }
}
