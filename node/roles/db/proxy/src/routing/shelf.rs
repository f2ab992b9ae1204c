//! Answers of servers of PostgreSQL that their statements let be kept.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_db_wire::statistics::{Completed, Served};
use rung_db_wire::{Key, statistics};
use rung_postgres::wire::Startup;
use rung_proto::NodeId;
use rung_proto::trace::TraceId;
use tokio::time::timeout;

use super::progress::Progress;
use super::{Shared, only_reads, progress_of};
use crate::protocol::{Found, IsStateKnown, Keep, Shelf, SlowRequest};

/// How long a request waits for another that is the same.
const TURN: Duration = Duration::from_secs(10);
/// A request bypasses the cache if the catalog takes longer.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);

/// What is kept for the sessions that begin alike.
pub struct AppShelf {
    pub shared: Arc<Shared>,
    pub startup: Startup,
    pub progress: Arc<Progress>,
}

impl AppShelf {
    fn key(&self, request: &[u8]) -> Key {
        let Startup { user, database, settings } = &self.startup;
        let mut parts = vec![request, user.as_bytes(), database.as_bytes()];
        for (name, value) in settings.iter().filter(|(name, _)| name != "application_name") {
            parts.extend([name.as_bytes(), value.as_bytes()]);
        }
        Key::of_parts(&parts)
    }

    /// The node of the session's server.
    fn server(&self) -> Option<NodeId> {
        let places = self.shared.postgres.borrow();
        let place = places.get(&self.startup.database)?;
        place.reads_at.filter(|_| only_reads(&self.startup)).or(place.node)
    }
}

impl Shelf for AppShelf {
    fn tell(&self, trace: TraceId, text: &str, since: Instant) {
        if let Some(node) = self.server() {
            statistics::tell(trace, text, since, node, "on PostgreSQL");
        }
    }

    fn count(&self, completed: Completed) {
        let reads =
            if only_reads(&self.startup) { Served::ReadSession } else { Served::ReadPrimary };
        self.shared.statistics.relayed(completed, reads, &self.progress.statements);
    }

    fn slow_threshold(&self) -> Option<Duration> {
        self.shared.statistics.slow_from
    }

    fn log_slow(&self, SlowRequest { texts, took, has_failed }: SlowRequest) {
        let login = (&*self.startup.database, &*self.startup.user);
        self.shared.statistics.relayed_request(&texts, (took, has_failed), login, self.server());
    }

    fn routes_reads(&self) -> bool {
        super::reads::targets(&self.shared, &self.startup).is_some()
    }

    fn time(&self, statement: &[u8]) -> Option<Duration> {
        rung_sql_common::kept_for(std::str::from_utf8(statement).ok()?)
    }

    fn find<'a>(
        &'a self,
        request: Vec<u8>,
        time: Duration,
        is_known: &'a IsStateKnown<'a>,
    ) -> BoxFuture<'a, Found> {
        let key = self.key(&request);
        Box::pin(async move {
            let kept = || {
                let answer = self.shared.spared.get(&key, time)?;
                self.shared.statistics.served(Served::ReadKept);
                Some(Found::Answer((*answer).clone()))
            };
            let catalog = Arc::clone(&progress_of(&self.shared, &self.startup.database).catalog);
            // The catalog is at least as new as any stored result.
            if let Some(found) = catalog.latest().filter(|it| is_known(it)).and_then(|_| kept()) {
                return found;
            }
            let current = timeout(CATALOG_TIMEOUT, catalog.current()).await.ok().flatten();
            if !current.is_some_and(|it| is_known(&it)) {
                return Found::Bypass;
            }
            let turn = timeout(TURN, self.shared.spared.turn(key).lock_owned()).await.ok();
            if let Some(found) = kept() {
                return found;
            }
            let (answers, since) = (Arc::clone(&self.shared.spared), Instant::now());
            let keep: Keep = Box::new(move |answer: Bytes| {
                let size = answer.len();
                answers.put(key, answer, since, size);
                drop(turn);
            });
            Found::Nothing(keep)
        })
    }
}
