//! Holds the sessions of an embedded database between transactions while it moves to PostgreSQL,
//! and closes them at the switch.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rung_shard::Directory;
use rung_sql::SqlError;
use tokio::sync::watch;

use crate::shared::Shared;

/// A node that is cut off never learns of the end of a pause. The primary's fence then decides.
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// The two engines do not publish the switch at the same instant.
const PUBLISH_DELAY: Duration = Duration::from_secs(1);

/// Completes once the database is on PostgreSQL.
pub type Moved = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

pub(super) struct EngineSwitch {
    database: Arc<str>,
    embedded: watch::Receiver<Arc<Directory>>,
    moved: Moved,
}

impl EngineSwitch {
    pub fn new(shared: &Shared, database: Arc<str>, moved: Moved) -> Self {
        let mut embedded = shared.directory.clone();
        embedded.mark_changed();
        Self { database, embedded, moved }
    }

    /// Returns once the database is on PostgreSQL. The connection must then close.
    pub async fn happened(&mut self) -> SqlError {
        (&mut self.moved).await;
        SqlError::moved_to_postgres()
    }

    /// Waits until a transaction may begin.
    pub async fn admit(&mut self) -> Result<(), SqlError> {
        if !self.embedded.has_changed().unwrap_or(false) {
            return Ok(());
        }
        let (mut embedded, database) = (self.embedded.clone(), Arc::clone(&self.database));
        let is_paused = |all: &Directory| all.databases.get(&*database).map(|it| it.is_paused);
        let state = is_paused(&self.embedded.borrow_and_update());
        let timeout = match state {
            Some(false) => return Ok(()),
            Some(true) => MAX_PAUSE,
            None => PUBLISH_DELAY,
        };
        // In a box, so that an idle connection stays small.
        Box::pin(async {
            let resumed = embedded.wait_for(|all| is_paused(all) == Some(false));
            tokio::select! {
                error = self.happened() => Err(error),
                _ = tokio::time::timeout(timeout, resumed) => Ok(()),
            }
        })
        .await
    }
}
