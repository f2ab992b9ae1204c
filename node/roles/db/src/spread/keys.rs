//! The shard keys of rows that a statement writes and names in another way.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use rung_sql::sharding::{Drawn, Given, OneRow, declares_composite_key};
use rung_sql::{SqlError, parse};

use super::asking::{fields, internal, value};
use super::{Hands, PATIENCE};
use crate::backend::{Backend, Call, Open, Operation};

/// The first format in which every node computes slots of composite keys.
const COMPOSITE_KEYS_SINCE: u32 = 8;

impl Operation {
    /// Refuses to declare a composite shard key while a node may read only its first column.
    pub(crate) fn check_key_format(&self, format: &AtomicU32) -> Result<(), SqlError> {
        match self {
            Operation::Write(call) | Operation::Run { call, .. }
                if format.load(Ordering::Relaxed) < COMPOSITE_KEYS_SINCE
                    && declares_composite_key(&call.statement) =>
            {
                let hint = "Upgrade the nodes that run an older version.";
                Err(SqlError::not_supported("a shard key of several columns in this cluster", hint))
            }
            _ => Ok(()),
        }
    }
}

impl Hands {
    /// Has a statement name the shard key of its row, where that can be found out. With one
    /// that writes a key back comes the question for rows that have another one.
    pub(super) async fn with_key(
        &mut self,
        operation: Operation,
    ) -> Result<(Operation, Option<String>), SqlError> {
        let (Operation::Write(call) | Operation::Run { call, .. }) = &operation else {
            return Ok((operation, None));
        };
        let call = Arc::clone(call);
        let catalog = self.catalog().await?;
        let (parameters, context) = (&call.parameters, &call.context);
        let given = Given { types: &call.types, parameters, context };
        if let Some(row) = OneRow::of(&call.statement, &given, &catalog) {
            return match row.written_back.clone() {
                Some(key) => {
                    let others = row.others(&key);
                    Ok((operation.with(row.with(Some(&key))), Some(others)))
                }
                None => {
                    let keys = self.keys_of(&call, &row.question(), row.is_single).await?;
                    let statement = match &keys[..] {
                        [] => row.with(None),
                        [key] => row.with(Some(key)),
                        // They are not for one shard.
                        _ => None,
                    };
                    Ok((operation.with(statement), None))
                }
            };
        }
        let statement = match Drawn::of(&call.statement, &catalog) {
            Some(drawn) => self.with_drawn_key(&call, drawn).await?,
            None => None,
        };
        Ok((operation.with(statement), None))
    }

    /// Fails if a row was not written because it has another key.
    pub(super) async fn refuse_move(&mut self, call: &Call, others: &str) -> Result<(), SqlError> {
        if self.keys_of(call, others, true).await?.is_empty() {
            return Ok(());
        }
        Err(SqlError::not_supported(
            "changing the shard key of a row",
            "Insert the row with its new key and delete the old one.",
        ))
    }

    /// The shard keys of some rows, or of a single one, as constants.
    async fn keys_of(
        &mut self,
        call: &Call,
        question: &str,
        is_single: bool,
    ) -> Result<Vec<String>, SqlError> {
        let statement = parse(question)?.remove(0);
        let (types, parameters, formats) = Default::default();
        let context = call.context.clone();
        let call = Arc::new(Call { statement, types, parameters, formats, context });
        let mut found = BTreeSet::new();
        if let Some(shard) = self.open_at {
            // The transaction may have made them.
            let read = Operation::Run { call: internal(&call), open: Open::Nothing };
            found.extend(fields(&self.shard(shard).perform(read, None).await?.rows)?);
        }
        if found.is_empty() || !is_single {
            let answer = self.gather(&call, Instant::now() + PATIENCE).await?;
            found.extend(fields(&answer.rows)?);
        }
        let keys = found.iter().filter_map(|row| std::str::from_utf8(row.first()?).ok());
        Ok(keys.map(OneRow::constant).collect())
    }

    /// Draws the key of a row for whose table a sequence gives it: it says where the row goes.
    async fn with_drawn_key(
        &mut self,
        call: &Call,
        drawn: Drawn,
    ) -> Result<Option<rung_sql::Statement>, SqlError> {
        // It is no part of a transaction, as with any sequence.
        let (shared, mark) = (self.shared.clone(), self.user.mark(&self.database));
        let mut first = Backend::new(shared, &self.database, mark, self.cancellation.clone());
        let name = drawn.sequence.replace('"', "\"\"").replace('\'', "''");
        let text = format!("SELECT nextval('\"{name}\"')");
        let value = value(&mut first, &call.context, &text).await?;
        let key = std::str::from_utf8(&value).ok().and_then(|value| value.parse().ok());
        Ok(key.and_then(|key| drawn.with(key)))
    }
}
