//! Programs that read from a copy find what they have written.
//!
//! This node notes whenever one of its clients has written. The next read at a copy asks the
//! primary how far it is, once for all who wait, and waits until the copy is there.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rung_postgres::{Connection, Probe, Problem};
use rung_proto::{GroupId, NodeId};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::Shared;
use crate::protocol::{CatalogCache, Primary};

/// A copy that is not there by then is left for the primary.
const PATIENCE: Duration = Duration::from_secs(1);
const ASK_AGAIN: Duration = Duration::from_millis(1);
/// How soon a server is tried again that did not answer.
const AGAIN: Duration = Duration::from_millis(50);

/// What this node knows of the servers of a database.
#[derive(Default)]
pub struct Progress {
    /// How often its clients have written.
    pub writes: Arc<AtomicU64>,
    /// The reads and the writes that its clients have completed.
    pub statements: [AtomicU64; 2],
    /// The sessions of this node that a switchover would close.
    pub activity: rung_runtime::Activity,
    /// The Raft group that the known positions belong to.
    group: AtomicU64,
    primary: Mutex<Known>,
    copy: Mutex<Known>,
    /// Held by a cancel request, so that those take at most one reserved connection.
    pub cancel: Mutex<()>,
    /// Each session on the primary that passes through this node holds a clone.
    pub sessions: Arc<()>,
    pub pools: super::pooled::Pools,
    pub catalog: Arc<CatalogCache>,
    pub replicas: super::replicas::Replicas,
}

/// How far a server is.
#[derive(Default)]
struct Known {
    server: Option<(NodeId, Probe)>,
    position: u64,
    /// When it was there, in writes.
    writes: u64,
}

/// A way to a server, and the node that has it.
pub type Way = Result<(Connection, NodeId), Problem>;

impl Known {
    /// Queries the server on that node, through a session that is kept.
    async fn ask<F: Future<Output = Way>>(
        &mut self,
        database: &str,
        node: Option<NodeId>,
        connect: impl Fn() -> F,
    ) -> Result<u64, Problem> {
        if let Some((at, probe)) = &self.server
            && Some(*at) == node
            && let Ok(result) = probe.position().await
        {
            return Ok(result);
        }
        self.server = None;
        let (server, at) = connect().await?;
        let probe = Probe::begin(server, database).await?;
        let result = probe.position().await?;
        self.server = Some((at, probe));
        Ok(result)
    }
}

struct PrimaryOf(Weak<Shared>, String);

impl Primary for PrimaryOf {
    fn id(&self) -> Option<(u64, u64)> {
        let place = super::place_of(&*self.0.upgrade()?, &self.1).ok()?;
        Some((place.group.0, place.node.map_or(0, |node| node.0)))
    }

    fn connect(&self) -> BoxFuture<'_, Option<Connection>> {
        Box::pin(async { Some(super::connect(&*self.0.upgrade()?, &self.1).await.ok()?.0) })
    }
}

impl Progress {
    pub fn new(shared: &Shared, database: &str) -> Self {
        let primary = Box::new(PrimaryOf(shared.this.clone(), database.to_owned()));
        Self { catalog: CatalogCache::new(database, primary), ..Self::default() }
    }

    /// A copy that has started again may have to replay once more what it had.
    pub async fn begins(&self, group: GroupId) {
        // After an upgrade, the WAL positions of the other version mean nothing.
        if self.group.swap(group.0, Ordering::AcqRel) != group.0 {
            *self.primary.lock().await = Known::default();
        }
        self.copy.lock().await.position = 0;
    }

    /// Returns when the copy on that node has all that this node's clients have written, or
    /// says that it is too far behind.
    pub async fn wait<P: Future<Output = Way>, C: Future<Output = Way>>(
        &self,
        database: &str,
        (leads, primary): (Option<NodeId>, impl Fn() -> P),
        (follows, copy): (NodeId, impl Fn() -> C),
    ) -> bool {
        let until = Instant::now() + PATIENCE;
        let wanted = self.writes.load(Ordering::Acquire);
        let position = loop {
            let mut known = self.primary.lock().await;
            if known.writes >= wanted {
                break known.position;
            }
            let writes = self.writes.load(Ordering::Acquire);
            match timeout_at(until, known.ask(database, leads, &primary)).await {
                Ok(Ok(position)) => {
                    (known.position, known.writes) = (position, writes);
                    break position;
                }
                Ok(Err(_)) => drop(known),
                Err(_) => return false,
            }
            sleep(AGAIN).await;
        };
        loop {
            let mut known = self.copy.lock().await;
            let is_there = known.server.as_ref().is_some_and(|(at, _)| *at == follows);
            if position == 0 || is_there && known.position >= position {
                return true;
            }
            let asked = known.ask(database, Some(follows), &copy);
            let pause = match timeout_at(until, asked).await {
                Ok(Ok(replayed)) if replayed >= position => {
                    known.position = replayed;
                    return true;
                }
                Ok(Ok(_)) => ASK_AGAIN,
                Ok(Err(_)) => AGAIN,
                Err(_) => return false,
            };
            drop(known);
            sleep(pause).await;
        }
    }
}
