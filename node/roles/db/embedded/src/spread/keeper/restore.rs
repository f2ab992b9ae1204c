//! The keepers' part of a restore into a sharded database. See `rung_sql::sharding::RestoreStep`.

use std::collections::BTreeMap;

use rung_sql::sharding::coordination::Request;
use rung_sql::sharding::{PendingRestore, RestoreStep, SlotSet};
use rung_sql::{SqlError, SqlState};

use super::ShardKeeper;

impl ShardKeeper {
    /// Does this shard's part of a pending restore. Returns whether there was one.
    ///
    /// A shard is emptied by its own keeper, so never while that is delivering its former rows.
    pub(super) async fn continue_restore(
        &mut self,
        shards: &BTreeMap<u16, SlotSet>,
    ) -> Result<bool, SqlError> {
        let first = self.report(0).await?;
        if !first.has_begun || !first.is_upgraded || !first.slots.is_empty() {
            return Ok(false);
        }
        let pending: Option<PendingRestore> =
            self.request(0, &Request::Restore(RestoreStep::Pending)).await?;
        let Some(pending) = pending else { return Ok(false) };
        if self.shard != 0 {
            self.request::<()>(self.shard, &Request::Restore(RestoreStep::Discard(pending)))
                .await?;
            return Ok(true);
        }
        let position = pending.position;
        for shard in shards.keys() {
            if self.request::<i64>(*shard, &Request::Restore(RestoreStep::Position)).await?
                < position
            {
                let message = format!("the restore waits for shard {shard} to discard its rows");
                return Err(SqlError::new(SqlState::CANNOT_CONNECT_NOW, message));
            }
        }
        self.request::<()>(0, &Request::Restore(RestoreStep::Finish { position })).await?;
        Ok(true)
    }
}
