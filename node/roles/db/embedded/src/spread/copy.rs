//! `COPY FROM` on a sharded database.
//!
//! The client's data is spooled first, so a slow client holds no shard. Each shard then loads its
//! rows in a transaction of its own, and none of these commits before all have accepted their rows.

mod commit;
mod export;
mod load;
mod spooled;
mod unique;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rung_sql::{Complete, CopySplit, Kind, SqlError};

use super::Hands;
use super::asking::{ask, fields, internal, statement_call, within};
use super::writing::for_client;
use crate::backend::{Answer, Call, Open, Operation};
use load::Targets;
use spooled::{SpooledRow, SpooledRows};

/// A COPY into a table with a shard key.
pub(super) struct ShardedCopy {
    split: CopySplit,
    /// What each shard executes.
    call: Arc<Call>,
    /// What the client's transaction needs opened before it writes.
    open: Open,
    rows: SpooledRows,
    /// The shards that have loaded their rows and wait for COMMIT. `None` while data arrives.
    loaded: Option<Targets>,
}

impl Hands {
    pub(super) async fn copy_in(
        &mut self,
        call: &Arc<Call>,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        // The rows are parsed by this catalog, so a cached one will not do.
        let catalog = self.fresh_catalog(&call.context).boxed().await?;
        let (Kind::Copy(command), Operation::CopyIn { open, .. }) =
            (call.statement.kind(), &operation)
        else {
            return self.open_here(0, operation, limit).await;
        };
        let Some(split) = CopySplit::new(command, &catalog)? else {
            return self.open_here(0, operation, limit).await.map_err(for_client);
        };
        let mut answer = Answer::empty(&self.shared.spool);
        answer.complete.rows = split.columns() as u64;
        let call = internal(&Call { statement: split.statement().clone(), ..Call::clone(call) });
        let rows = SpooledRows::new(&self.shared.spool);
        self.copy = Some(Box::new(ShardedCopy { split, call, open: *open, rows, loaded: None }));
        Ok(answer)
    }

    /// Drops the data of a COPY that the client has aborted.
    pub fn abort_copy(&mut self) {
        self.copy.take_if(|copy| copy.loaded.is_none());
    }

    /// Performs an operation while a COPY receives data or waits for COMMIT.
    pub(super) async fn continue_copy(
        &mut self,
        copy: Box<ShardedCopy>,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let done = self.copy_step(copy, operation, limit).boxed().await;
        if self.copy.is_none() {
            self.release_others().boxed().await;
        }
        done.map_err(for_client)
    }

    /// Stores the COPY again unless it has ended.
    async fn copy_step(
        &mut self,
        mut copy: Box<ShardedCopy>,
        operation: Operation,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let mut answer = Answer::empty(&self.shared.spool);
        match (operation, copy.loaded.take()) {
            (Operation::CopyData(data), None) => {
                self.receive(&mut copy, &data, false, limit).await?;
                self.copy = Some(copy);
            }
            (Operation::CopyDone, None) => {
                self.receive(&mut copy, &[], true, limit).await?;
                let rows = copy.rows.count();
                answer.complete =
                    Complete { tag: format!("COPY {rows}"), rows, ..Complete::default() };
                copy.loaded = self.load(&copy, limit).boxed().await?;
                self.copy = copy.loaded.is_some().then_some(copy);
            }
            (Operation::Commit, Some(targets)) => self.commit_copy(&copy, targets).boxed().await?,
            (Operation::Rollback, Some(targets)) => self.roll_back_copy(&targets).await,
            (_, loaded) => {
                copy.loaded = loaded;
                self.copy = copy.loaded.is_some().then_some(copy);
                return Err(SqlError::not_supported(
                    "a further statement in a transaction that has copied rows to several shards",
                    "Commit directly after the COPY.",
                ));
            }
        }
        Ok(answer)
    }

    /// Spools the rows that a piece of data completes.
    async fn receive(
        &mut self,
        copy: &mut ShardedCopy,
        data: &[u8],
        at_end: bool,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let rows = copy.split.rows(data, at_end)?;
        let mut defaults = match copy.split.defaults_query(rows.len())? {
            Some(query) => self.key_defaults(copy, &query, limit).await?.into_iter(),
            None => Vec::new().into_iter(),
        };
        let mut record = Vec::new();
        for row in rows {
            record.clear();
            let (line, defaults) = (row.line, defaults.next().unwrap_or_default());
            let slot = copy.split.encode(row, &defaults, &copy.call.context, &mut record)?;
            copy.rows.push(&SpooledRow { slot, line, record: &record })?;
        }
        Ok(())
    }

    /// Evaluates the defaults of key columns on shard 0. Sequences are not transactional.
    async fn key_defaults(
        &mut self,
        copy: &ShardedCopy,
        query: &str,
        limit: Option<Duration>,
    ) -> Result<Vec<Vec<Bytes>>, SqlError> {
        let context = &copy.call.context;
        // Another connection would wait for the writer that this transaction may hold.
        let answer = match copy.open == Open::Nothing && self.first.has_transaction() {
            true => self.first.perform(within(statement_call(context, query, None)?), limit).await,
            false => ask(&mut self.connect(0), context, query, None, limit).await,
        };
        fields(&answer?.rows)
    }
}

fn not_alone() -> SqlError {
    SqlError::not_supported(
        "a COPY that makes a transaction span several shards",
        "Run the COPY in a transaction of its own, without savepoints.",
    )
}
