//! The step of a planned stop that gives the replicas the primary's unlogged tables.

use tokio::time::timeout;

use super::{CHECKPOINT, Life, wait_for_clients};
use crate::failover::protocol::Doing;
use crate::failover::unlogged::{self, MAX_BYTES};
use crate::server::running::Mode;

impl Life {
    /// Makes the unlogged tables logged while clients wait. Returns `false` if that failed.
    pub(super) async fn replicate_unlogged(&mut self) -> bool {
        let (home, database) = (self.config.home.clone(), self.config.database.clone());
        let is_enabled = self.config.settings.borrow().moves_unlogged && home.has_room();
        let (Doing::Leads { term, .. }, true) = (self.report().doing, is_enabled) else {
            return true;
        };
        let Ok(found) = unlogged::measure(&home.run(), &database).await else { return false };
        // The margin is for growth since the handle checked the size.
        if found.bytes == 0 || found.bytes > 2 * MAX_BYTES {
            return found.tables.is_empty();
        }
        // Unlike `Changes`, this causes no failover.
        self.say(Doing::Waits { term });
        let attempt = async {
            let admin = self.admin_in(Mode::Primary).await?;
            wait_for_clients(&admin).await;
            admin.end_clients().await?;
            unlogged::set_logged(&home.run(), &database).await?;
            // The shutdown sends the WAL too, but has little time for that.
            timeout(CHECKPOINT, admin.settle(term)).await.unwrap_or(Ok(()))
        };
        let Err(problem) = attempt.await else { return true };
        tracing::warn!(role = "db", database, %problem, "unlogged tables were not replicated");
        found.tables.is_empty()
    }

    /// Like [`Life::replicate_unlogged`], for a primary that serves until its node has stopped.
    pub async fn retire(&mut self) -> bool {
        self.is_retired = true;
        self.replicate_unlogged().await
    }
}
