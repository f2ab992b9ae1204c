//! Checks the unique values of a COPY on all shards.

use std::iter::repeat;
use std::time::Duration;

use futures_util::FutureExt;
use rung_sql::SqlError;
use rung_sql::sharding::coordination::{Request, UniqueValues};

use super::ShardedCopy;
use super::load::Targets;
use crate::spread::asking::{request_call, response, within};
use crate::spread::unique::ValueLocks;
use crate::spread::{Hands, PATIENCE};

impl Hands {
    /// Keeps other transactions from writing unique values of the table until this one ends. It
    /// must precede taking the shards' writers, which those transactions need to commit.
    pub(super) async fn lock_unique_keys(&mut self, copy: &ShardedCopy) -> Result<(), SqlError> {
        for oid in copy.split.unique_keys() {
            let locks = self.coordinator.locks.get_or_insert_with(|| {
                Box::new(ValueLocks::new(&self.shared, &self.database, self.cancellation.clone()))
            });
            locks.lock_key(*oid, PATIENCE).await?;
        }
        Ok(())
    }

    /// Fails if the locks were lost with the primary of shard 0.
    pub(super) async fn confirm_unique_keys(&mut self) -> Result<(), SqlError> {
        match &mut self.coordinator.locks {
            Some(locks) => locks.confirm().await,
            None => Ok(()),
        }
    }

    /// Searches the other shards for the values that each shard has loaded in the last round.
    pub(super) async fn check_unique_values(
        &mut self,
        copy: &ShardedCopy,
        targets: &Targets,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        if copy.split.unique_keys().is_empty() {
            return Ok(());
        }
        let context = &copy.call.context;
        let request = within(request_call(context, &Request::CopiedValues)?);
        let answers = self.on_each(targets, repeat(request), limit).await;
        for (shard, answer) in targets.keys().zip(answers) {
            for key in response::<Vec<UniqueValues>>(&answer?)? {
                self.coordinator.is_loading = true;
                let probed = self.probe(&key, *shard, context, PATIENCE).boxed().await;
                self.coordinator.is_loading = false;
                if let Some((_, probed)) = probed?.iter().find(|(_, it)| !it.found.is_empty()) {
                    return Err(probed.violation());
                }
            }
        }
        Ok(())
    }
}
