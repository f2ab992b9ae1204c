//! Decides which statements may run on a snapshot first, and what a second execution must repeat.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use rung_db_wire::statistics::hash_of_normal_form;
use rung_shard::{Part, Trial, WriteTransaction};
use rung_sql::{Description, Kind, SqlError};

use super::Call;
use super::local::Executed;

/// A statement with more bytes of text and parameters is executed only once.
const MAX_BYTES: usize = 16 << 10;

/// Whether a statement may run without the write lock.
pub(super) fn may_run_twice(call: &Call) -> bool {
    let values = call.parameters.values.iter().flatten().map(Bytes::len);
    let kind = call.statement.kind();
    call.statement.text().len() + values.sum::<usize>() <= MAX_BYTES
        && (matches!(kind, Kind::Read) || matches!(kind, Kind::Write) && call.statement.is_dml())
}

pub(super) fn is_optimistic(call: &Call) -> bool {
    // A call may omit the settings that have their default.
    call.context.settings.get("rung.optimistic").is_none_or(|value| value == "on")
}

pub(super) fn trial_of(call: &Call, is_repeatable: bool) -> Trial<Executed> {
    if !may_run_twice(call) {
        return Trial::Never;
    }
    let part = match call.statement.kind() {
        Kind::Read if is_repeatable => Part::RepeatableRead,
        Kind::Read => Part::CommittedRead,
        _ if is_repeatable => Part::Write,
        _ if call.statement.is_wide() => Part::WideWrite,
        _ => Part::RowWrite,
    };
    Trial::Kept { key: call.statement.number(hash_of_normal_form), outcome, part }
}

type Described = Result<Description, SqlError>;

/// Some drivers describe every statement, which must not make a lock holder wait for a quorum.
pub(super) fn trial_of_description(transaction: &WriteTransaction) -> Trial<Described> {
    fn outcome(described: &Described) -> Result<u64, Box<SqlError>> {
        let description = described.as_ref().map_err(|error| Box::new(error.clone()))?;
        let mut hasher = DefaultHasher::new();
        format!("{description:?}").hash(&mut hasher);
        Ok(hasher.finish())
    }
    match transaction.writer_hold() {
        Some(_) => Trial::Kept { key: 0, outcome, part: Part::CommittedRead },
        None => Trial::Forgotten,
    }
}

/// A hash of the result that the client saw.
pub(super) fn outcome(executed: &Executed) -> Result<u64, Box<SqlError>> {
    let answer = executed.as_ref().map_err(|error| Box::new(error.clone()))?;
    let mut hasher = DefaultHasher::new();
    answer.complete.tag.hash(&mut hasher);
    answer.rows.hash(&mut hasher).map_err(Box::new)?;
    Ok(hasher.finish())
}
