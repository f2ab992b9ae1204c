//! The shard keys of rows that a statement writes and names in another way.

use std::sync::Arc;

use futures_util::FutureExt;
use rung_sql::SqlError;
use rung_sql::sharding::{Drawn, Given, OneRow, key_change_refused};

use super::Hands;
use super::asking::{fields, value};
use crate::backend::{Answer, Call, Operation, internal_call};

/// The values of a row's key columns.
type Key = Vec<String>;

/// What remains to be done after a statement that was given its shard key.
pub(super) enum Sequel {
    /// The statement assigns the key. This query finds its row if it has another one.
    CheckKey(String),
    /// The key was taken from this sequence, as `currval` must report.
    Drew(String, i64),
}

impl Hands {
    /// Has a statement name the shard key of its row, where that can be found out.
    pub(super) async fn with_key(
        &mut self,
        operation: Operation,
    ) -> Result<(Operation, Option<Sequel>), SqlError> {
        let (Operation::Write(call) | Operation::Run { call, .. }) = &operation else {
            return Ok((operation, None));
        };
        let call = Arc::clone(call);
        let (parameters, context) = (&call.parameters, &call.context);
        let catalog = self.routing_catalog(context).await?;
        let given = Given { types: &call.types, parameters, context };
        if let Some(row) = OneRow::of(&call.statement, &given, &catalog) {
            if let Some(key) = row.written_back.clone() {
                let sequel = Sequel::CheckKey(row.others(&key));
                return Ok((operation.with(row.with(Some(&key))), Some(sequel)));
            }
            let statement = match &self.keys_of(&call, &row.question(), row.is_single).await?[..] {
                [] => row.with(None),
                [key] => row.with(Some(key)),
                // They are not for one shard.
                _ => None,
            };
            return Ok((operation.with(statement), None));
        }
        let Some(drawn) = Drawn::of(&call.statement, &catalog) else {
            return Ok((operation, None));
        };
        // It is no part of a transaction, as with any sequence.
        let name = drawn.sequence.replace('"', "\"\"").replace('\'', "''");
        let next =
            value(&mut self.connect(0), context, &format!("SELECT nextval('\"{name}\"')")).await?;
        let Ok(key) = String::from_utf8_lossy(&next).parse() else { return Ok((operation, None)) };
        let sequel = Sequel::Drew(drawn.sequence.clone(), key);
        Ok((operation.with(drawn.with(key)), Some(sequel)))
    }

    /// Completes the result of a statement that [`Hands::with_key`] has rewritten.
    pub(super) async fn follow_up(
        &mut self,
        call: &Call,
        sequel: Option<Sequel>,
        mut answer: Answer,
    ) -> Result<Answer, SqlError> {
        match sequel {
            Some(Sequel::CheckKey(others)) if answer.complete.rows == 0 => {
                if !self.keys_of(call, &others, true).boxed().await?.is_empty() {
                    return Err(key_change_refused());
                }
            }
            Some(Sequel::Drew(sequence, key)) => {
                answer.complete.effects.sequence_values.insert(0, (sequence, key));
            }
            Some(Sequel::CheckKey(_)) | None => {}
        }
        Ok(answer)
    }

    /// The shard keys of some rows, or of a single one.
    async fn keys_of(
        &mut self,
        call: &Call,
        question: &str,
        is_single: bool,
    ) -> Result<Vec<Key>, SqlError> {
        let call = internal_call(question, &call.context)?;
        // A row that is found without a snapshot of all shards needs none: the statement itself
        // reads it again. That a row is missing must hold for the whole transaction.
        let found = match self.open_at {
            Some(shard) if is_single => keys(&self.read_one(shard, &call, None).boxed().await?)?,
            None if self.is_repeatable => keys(&self.gather(&call, None).boxed().await?)?,
            _ => Vec::new(),
        };
        match found.is_empty() {
            true => keys(&self.gather_isolated(&call, None).boxed().await?),
            false => Ok(found),
        }
    }
}

fn keys(answer: &Answer) -> Result<Vec<Key>, SqlError> {
    let text = |field: &bytes::Bytes| String::from_utf8_lossy(field).into_owned();
    Ok(fields(&answer.rows)?.iter().map(|row| row.iter().map(text).collect()).collect())
}
