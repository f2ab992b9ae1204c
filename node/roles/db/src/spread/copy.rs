//! `COPY FROM` on a sharded database.

use std::sync::Arc;
use std::time::Duration;

use rung_sql::SqlError;
use rung_sql::sharding::Route;

use super::Hands;
use crate::backend::{Answer, Call, Operation};

impl Hands {
    pub(super) async fn copy_in(
        &mut self,
        call: &Arc<Call>,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        if self.route(call).await? != Route::First {
            return Err(SqlError::not_supported(
                "COPY into a table that is spread over shards",
                "Use INSERT, with rows of one shard key each.",
            ));
        }
        self.open_here(0, operation, limit).await
    }
}
