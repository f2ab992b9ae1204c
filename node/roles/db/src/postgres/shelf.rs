//! Answers of servers of PostgreSQL that their statements let be kept.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_postgres::{Found, Keep, Shelf, Startup};
use rung_proto::trace::TraceId;
use tokio::time::timeout;

use super::{connect, only_reads, place_of, progress_of};
use crate::kept::Key;
use crate::server::Shared;
use crate::statistics::{self, Served};

/// How long a request waits for another that is the same.
const TURN: Duration = Duration::from_secs(10);

/// What is kept for the sessions that begin alike.
pub struct AppShelf {
    pub shared: Arc<Shared>,
    pub startup: Startup,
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

    async fn has_stateful_functions(&self) -> bool {
        let (shared, database) = (&*self.shared, &self.startup.database);
        let leads = place_of(shared, database).ok().and_then(|place| place.node);
        let primary = (leads, || connect(shared, database));
        progress_of(shared, database).has_stateful_functions(database, primary).await
    }
}

impl Shelf for AppShelf {
    fn tell(&self, trace: TraceId, text: &str, since: Instant) {
        let places = self.shared.config.postgres.borrow().clone();
        let place = places.get(&self.startup.database);
        let copy = place.and_then(|place| place.reads_at).filter(|_| only_reads(&self.startup));
        if let Some(node) = copy.or(place.and_then(|place| place.node)) {
            statistics::tell(trace, text, since, node, "on PostgreSQL");
        }
    }

    fn count(&self, completed: u64, failed: u64) {
        self.shared.statistics.relayed(completed, failed);
    }

    fn routes_reads(&self) -> bool {
        super::reads::targets(&self.shared, &self.startup).is_some()
    }

    fn time(&self, statement: &[u8]) -> Option<Duration> {
        rung_sql::kept_for(std::str::from_utf8(statement).ok()?)
    }

    fn find(&self, request: Vec<u8>, time: Duration) -> BoxFuture<'_, Found> {
        let key = self.key(&request);
        Box::pin(async move {
            let kept = || {
                let answer = self.shared.spared.get(&key, time)?;
                self.shared.statistics.served(Served::ReadKept);
                Some(Found::Answer((*answer).clone()))
            };
            if let Some(found) = kept() {
                return found;
            }
            // Nothing is stored for such a database, so a hit needs no check.
            if self.has_stateful_functions().await {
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
