//! Reads that may be answered with what was answered before: see [`crate::kept`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_db_wire::Key;
use rung_db_wire::statistics::Served;
use rung_shard::Token;
use rung_sql::{Context, SqlError, SqlState};

use super::Session;
use crate::backend::{Answer, Call, Level, Operation};
use crate::kept::{Kept, News, key_of};

/// How old the news of a database's writes may be.
const MOMENT: Duration = Duration::from_millis(100);
/// How long the primary may take to tell them, and how long it is left alone if it did not.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long a query waits for another that is the same.
const TURN: Duration = Duration::from_secs(10);

impl Session {
    /// Answers a query whose answer may be kept for some time. Of many that ask for the same
    /// at once, one has it executed.
    pub(super) async fn read_kept(
        &mut self,
        call: Arc<Call>,
        time: Duration,
    ) -> Result<Answer, SqlError> {
        let (shared, began) = (Arc::clone(&self.shared), Instant::now());
        let key = key_of(&call);
        if let Some(answer) = self.kept(&key, time, began).await {
            return Ok(answer);
        }
        let turn = shared.kept.turn(key);
        let mut canceled = self.backend.canceled();
        let _turn = tokio::select! {
            turn = tokio::time::timeout(TURN, turn.lock()) => turn.ok(),
            _ = canceled.changed() => return Err(canceled_by_client()),
        };
        if let Some(answer) = self.kept(&key, time, began).await {
            return Ok(answer);
        }
        // What is known to be written must be in it, or it would not hold for a moment.
        let level = match (self.level(), self.news(began).await) {
            (level @ (Level::Linearizable | Level::Current { .. }), _) => level,
            (_, Some(news)) => Level::Session(self.mark.highest(Some(news.writes.seen))),
            (level, None) => level,
        };
        let since = Instant::now();
        let context = Context { tells_tables: true, ..call.context.clone() };
        let call = Arc::new(Call {
            statement: call.statement.clone(),
            types: call.types.clone(),
            parameters: call.parameters.clone(),
            formats: call.formats.clone(),
            context,
        });
        let answer = self.perform(Operation::Read { call, level }).await?;
        if let Some(kept) = Kept::of(&answer) {
            let size = kept.size();
            shared.kept.put(key, kept, since, size);
        }
        Ok(answer)
    }

    /// An answer that was kept and still holds.
    async fn kept(&mut self, key: &Key, time: Duration, began: Instant) -> Option<Answer> {
        let kept = self.shared.kept.get(key, time)?;
        let news = self.news(began).await?;
        let answer = kept.holds(&news.writes).then(|| kept.answer())??;
        self.shared.statistics.served(Served::ReadKept);
        Some(answer)
    }

    /// What was written to the database, as fresh as the session's reads have to be.
    async fn news(&mut self, began: Instant) -> Option<Arc<News>> {
        let moment = match self.level() {
            Level::Current { may_fall_back: false, .. } | Level::Linearizable | Level::Primary => {
                began
            }
            Level::Bounded(age) => began.checked_sub(age)?,
            Level::Any | Level::Session(_) | Level::Current { .. } => began.checked_sub(MOMENT)?,
        };
        let seen: Option<Token> = self.mark.highest(self.token);
        let place = self.shared.news.place(&self.context.database);
        let mut latest = place.lock().await;
        if let Some(news) = &latest.news
            && news.reaches(moment, seen)
        {
            return Some(Arc::clone(news));
        }
        if latest.failed.is_some_and(|failed| failed.elapsed() < PATIENCE) {
            return None;
        }
        let asked = Instant::now();
        let writes = self.backend.writes(PATIENCE).await;
        latest.failed = writes.is_none().then(Instant::now);
        let news = Arc::new(News { writes: writes?, asked });
        latest.news = Some(Arc::clone(&news));
        news.reaches(moment, seen).then_some(news)
    }
}

fn canceled_by_client() -> SqlError {
    SqlError::new(SqlState::QUERY_CANCELED, "canceling statement due to user request")
}
