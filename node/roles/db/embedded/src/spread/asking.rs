//! What Rung itself asks of shards.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_sql::sharding::coordination::{Request, from_json, to_json};
use rung_sql::sharding::read_catalog;
use rung_sql::{Catalog, Context, Formats, Kind, Parameters, SqlError, SqlState, parse};
use serde::de::DeserializeOwned;

use crate::backend::{Answer, Backend, Call, Level, Open, Operation};
use crate::rows::Rows;

/// Bytes that are read of one answer.
const MOST: usize = 256 << 20;

/// The same statement, asked by Rung itself.
pub(crate) fn internal(call: &Call) -> Arc<Call> {
    let mut call = call.clone();
    call.context.is_internal = true;
    Arc::new(call)
}

/// An internal statement, with binary data for its first parameter.
pub(super) fn statement_call(
    context: &Context,
    text: &str,
    data: Option<Bytes>,
) -> Result<Arc<Call>, SqlError> {
    let values = data.map(Some).into_iter().collect();
    Ok(Arc::new(Call {
        statement: parse(text)?.remove(0),
        types: Arc::default(),
        parameters: Parameters { values, formats: Formats(vec![1]) },
        formats: Formats::default(),
        context: Context { is_internal: true, ..context.clone() },
    }))
}

pub(super) fn request_call(context: &Context, request: &Request) -> Result<Arc<Call>, SqlError> {
    statement_call(context, request.statement(), Some(to_json(request)?.into()))
}

/// Executes a call at the primary, as a transaction of its own.
pub(super) fn alone(call: Arc<Call>) -> Operation {
    match call.statement.kind() {
        Kind::Read => Operation::Read { call, level: Level::Primary },
        _ => Operation::Write(call),
    }
}

/// Executes a call in the open transaction, or in a new one.
pub(super) fn held(call: Arc<Call>) -> Operation {
    Operation::Run { call, open: Open::Writer { savepoints: 0, repeatable: false } }
}

/// Executes a call in the open transaction, and fails if that was lost.
pub(super) fn within(call: Arc<Call>) -> Operation {
    Operation::Run { call, open: Open::Nothing }
}

/// Has a shard execute one statement of Rung's own.
pub(crate) async fn ask(
    shard: &mut Backend,
    context: &Context,
    text: &str,
    data: Option<Bytes>,
    limit: Option<Duration>,
) -> Result<Answer, SqlError> {
    shard.perform(alone(statement_call(context, text, data)?), limit).await
}

/// Sends a request to a shard, outside any transaction.
pub(super) async fn request<T: DeserializeOwned>(
    shard: &mut Backend,
    context: &Context,
    request: &Request,
    limit: Option<Duration>,
) -> Result<T, SqlError> {
    response(&shard.perform(alone(request_call(context, request)?), limit).await?)
}

/// Parses the JSON in the only field of a result.
pub(super) fn response<T: DeserializeOwned>(answer: &Answer) -> Result<T, SqlError> {
    from_json(&only_field(answer)?)
}

pub(super) fn only_field(answer: &Answer) -> Result<Bytes, SqlError> {
    let value = fields(&answer.rows)?.pop().and_then(|mut row| row.pop());
    value.ok_or_else(|| SqlError::new(SqlState::INTERNAL, "a shard returned no result"))
}

/// Parses the result of `RUNG SHARD CHANGES`.
pub(super) fn log_entries(answer: &Answer) -> Result<Vec<(i64, String)>, SqlError> {
    let entry = |row: Vec<Bytes>| match &row[..] {
        [number, text] => Ok((from_json(number)?, String::from_utf8_lossy(text).into_owned())),
        _ => Err(SqlError::new(SqlState::DATA_CORRUPTED, "a log entry of shard 0 is damaged")),
    };
    fields(&answer.rows)?.into_iter().map(entry).collect()
}

/// All messages of a result.
///
/// # Errors
/// When there are too many.
pub(crate) fn messages(rows: &Rows) -> Result<Vec<u8>, SqlError> {
    if rows.length() > MOST as u64 {
        return Err(SqlError::new(
            SqlState::CONFIGURATION_LIMIT_EXCEEDED,
            format!("the statement reads more than {MOST} bytes from other shards"),
        )
        .hint("Specify the shard key, or filter rows by comparing columns with constants."));
    }
    let (mut all, mut read) = (Vec::new(), 1);
    while read > 0 {
        read = rows.read(all.len() as u64, MOST, &mut all)?;
    }
    Ok(all)
}

/// The fields of each row of an answer.
pub(crate) fn fields(rows: &Rows) -> Result<Vec<Vec<Bytes>>, SqlError> {
    let mut rest = Bytes::from(messages(rows)?);
    let damaged =
        || SqlError::new(SqlState::DATA_CORRUPTED, "the response from a shard is malformed");
    let number = |bytes: &Bytes, at: usize| {
        let bytes = bytes.get(at..at + 4)?.try_into().ok()?;
        Some(u32::from_be_bytes(bytes) as usize)
    };
    let mut all = Vec::new();
    while !rest.is_empty() {
        let length =
            number(&rest, 1).filter(|it| (6..rest.len()).contains(it)).ok_or_else(damaged)?;
        let (mut row, mut at) = (Vec::new(), 7);
        while at < 1 + length {
            let field = number(&rest, at).ok_or_else(damaged)?;
            at += 4;
            if field > 1 + length - at {
                return Err(damaged());
            }
            row.push(rest.slice(at..at + field));
            at += field;
        }
        all.push(row);
        rest = rest.slice(1 + length..);
    }
    Ok(all)
}

/// The only field of an answer.
pub(crate) async fn value(
    shard: &mut Backend,
    context: &Context,
    text: &str,
) -> Result<Bytes, SqlError> {
    only_field(&ask(shard, context, text, None, None).await?)
}

/// The schema of a shard: its text, and what is in it.
pub(crate) async fn schema(
    shard: &mut Backend,
    context: &Context,
) -> Result<(String, Catalog), SqlError> {
    let text = value(shard, context, "RUNG SHARD SCHEMA").await?;
    let text = String::from_utf8_lossy(&text).into_owned();
    let catalog = read_catalog(&text)?;
    Ok((text, catalog))
}
