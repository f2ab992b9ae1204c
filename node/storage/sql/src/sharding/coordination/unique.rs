//! Unique values that a statement writes, and the search for them on other shards.

use std::collections::BTreeSet;

use rusqlite::params_from_iter;
use serde::{Deserialize, Serialize};

use super::Datum;
use super::unique_key::{TableRules, UniqueKey, Written};
use super::{Checks, Coordination, Need, RunPlan};
use crate::analyze::{Plan, quoted};
use crate::parse::names::quote_if_needed;
use crate::sharding::Share;
use crate::values::encode_text;
use crate::values::hash::hash as hash_of_bytes;
use crate::{Complete, Context, Executor, PgType, SqlError, SqlState, TypeUse};

/// What an INSERT does when it conflicts on an arbiter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum OnConflict {
    #[default]
    Fail,
    /// DO NOTHING.
    Skip,
    /// DO UPDATE of one row that depends on no other rows, which any shard can execute.
    UpdateOne,
    /// Any other DO UPDATE.
    Update,
}

/// The values that a statement wrote to one unique key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UniqueValues {
    pub oid: u32,
    /// Whether the statement's ON CONFLICT clause applies to the key.
    pub is_arbiter: bool,
    pub values: Vec<Vec<Datum>>,
}

impl UniqueValues {
    /// A hash of each value. Strings that differ only in padding or trailing zeros, as equal
    /// values of `char` and `numeric` may, have the same one.
    pub fn hashes(&self) -> BTreeSet<u32> {
        let hash = |value: &Vec<Datum>| {
            let mut bytes = Vec::new();
            for datum in value {
                match datum {
                    Datum::Null => {}
                    Datum::Integer(number) => bytes.extend(number.to_be_bytes()),
                    Datum::Text(text) => {
                        bytes.extend(text.trim_end_matches([' ', '0', '.']).bytes())
                    }
                    // Without the sign, for the two zeros.
                    Datum::Real { bits } => bytes.extend((bits << 1).to_be_bytes()),
                    Datum::Blob { bytes: blob } => bytes.extend(blob),
                }
            }
            hash_of_bytes(&bytes)
        };
        self.values.iter().map(hash).collect()
    }
}

/// The response to [`Request::Probe`](super::Request::Probe).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Probed {
    /// The slots whose rows were searched.
    pub slots: String,
    /// The values that the shard has.
    pub found: Vec<Vec<Datum>>,
    /// The highest of the values that the shard has reserved for its sequence.
    pub reserved: Option<i64>,
    table: String,
    constraint: String,
    /// The first value found, as `(columns)=(values)`.
    shown: String,
}

impl Probed {
    /// The error for a write of a value that was found.
    pub fn violation(&self) -> SqlError {
        self.error("duplicate key value violates unique constraint", "already exists")
    }

    /// The error for a new constraint or index over a value that was found.
    pub fn duplicated(&self) -> SqlError {
        self.error("could not create unique index", "is duplicated")
    }

    fn error(&self, message: &str, detail: &str) -> SqlError {
        let message = format!("{message} \"{}\"", self.constraint);
        let mut error = SqlError::new(SqlState::UNIQUE_VIOLATION, message)
            .detail(format!("Key {} {detail}.", self.shown));
        (error.table, error.constraint) = (Some(self.table.clone()), Some(self.constraint.clone()));
        error
    }
}

impl Executor {
    /// Executes a write and reports the unique values that other shards may have. Without
    /// coordination, a write that has such values is undone and refused.
    pub(super) fn write_unique(
        &mut self,
        share: &Share,
        rules: &TableRules,
        written: &Written<'_>,
        plan: &Plan,
        context: &Context,
        run: RunPlan<'_>,
    ) -> Result<Complete, SqlError> {
        let keys = rules.unique_keys.iter().filter(|key| key.may_conflict(written));
        let keys: Vec<&UniqueKey> = keys.map(|key| &**key).collect();
        let catalog = self.catalog()?;
        let arbiters = keys.iter().filter(|key| key.is_arbiter(written, &catalog));
        let arbiters: Vec<&UniqueKey> = arbiters.copied().collect();
        let coordination = context.coordination.as_deref();
        if let Some(trial) = coordination.filter(|it| it.is_trial) {
            return self.try_upsert(&arbiters, written, trial, plan, run);
        }
        let Some(table) = keys.first().map(|key| &key.table) else { return run(self, plan) };
        let skipped = coordination.map(|it| it.skip.clone()).unwrap_or_default();
        let skipping = keys.iter().filter(|key| skipped.iter().any(|(oid, _)| *oid == key.oid));
        let triggers: Vec<String> = skipping.map(|key| skip_trigger(key)).collect();
        let plan = self.with_capture(plan, &keys)?;
        let done = self.atomically(|executor| {
            let (mut complete, captured) =
                executor.capturing(&triggers, skipped, |it| run(it, &plan))?;
            let Some(coordination) = coordination else {
                return match captured.is_empty() {
                    true => Ok(complete),
                    false => Err(Need::UniqueCheck { shard: share.shard }.error()),
                };
            };
            if coordination.is_redirected && executor.has_misplaced_rows(share, table)? {
                let message = "the conflicting row has left this shard";
                return Err(SqlError::new(SqlState::ROWS_ELSEWHERE, message));
            }
            let values = keys.iter().map(|key| {
                let values = captured.iter().filter(|(oid, _)| *oid == key.oid);
                let values = values.map(|(_, value)| value.clone()).collect();
                UniqueValues { oid: key.oid, is_arbiter: key.is_arbiter(written, &catalog), values }
            });
            let values = values.filter(|it| !it.values.is_empty()).collect();
            let on_conflict = written.on_conflict();
            Checks { values, on_conflict, ..Checks::default() }.attach(&mut complete)?;
            Ok(complete)
        });
        done.map_err(|error| {
            let is_unsure = coordination.is_none() && !arbiters.is_empty() && may_be_moot(&error);
            if is_unsure { Need::UniqueCheck { shard: share.shard }.error() } else { error }
        })
    }

    /// Reports the arbiter values that an upsert proposes and does not skip yet. Inserts nothing.
    fn try_upsert(
        &mut self,
        arbiters: &[&UniqueKey],
        written: &Written<'_>,
        trial: &Coordination,
        plan: &Plan,
        run: RunPlan<'_>,
    ) -> Result<Complete, SqlError> {
        let Some(trigger) = trial_trigger(arbiters) else { return Ok(Complete::default()) };
        let (mut complete, captured) =
            self.atomically(|it| it.capturing(&[trigger], BTreeSet::new(), |it| run(it, plan)))?;
        let values = arbiters.iter().map(|key| {
            let values = captured.iter().filter(|it| it.0 == key.oid && !trial.skip.contains(it));
            let values = values.map(|(_, value)| value.clone()).collect();
            UniqueValues { oid: key.oid, is_arbiter: true, values }
        });
        let values = values.filter(|it| !it.values.is_empty()).collect();
        let on_conflict = written.on_conflict();
        Checks { values, on_conflict, ..Checks::default() }.attach(&mut complete)?;
        Ok(complete)
    }

    /// The plan with a RETURNING item for each key, which captures values that are not reserved.
    pub(super) fn with_capture(&self, plan: &Plan, keys: &[&UniqueKey]) -> Result<Plan, SqlError> {
        let mut plan = plan.clone();
        for key in keys {
            let mut condition = is_indexed(key);
            if let (Some((position, _)), Some(range)) = (&key.serial, self.reserved(key.oid)?) {
                let column = &key.expressions[*position];
                condition += &format!(" AND ({column} <= {} OR {column} > {})", range.0, range.1);
            }
            let has_returning = plan.notes_rows || !plan.columns.is_empty();
            plan.sql += if has_returning { "," } else { " RETURNING" };
            let (oid, list) = (key.oid, key.expressions.join(", "));
            plan.sql += &format!(" CASE WHEN {condition} THEN rung_capture({oid}, {list}) END");
            plan.notes_rows = true;
            plan.generic = Default::default();
        }
        Ok(plan)
    }

    pub(super) fn probe(
        &mut self,
        share: &Share,
        oid: u32,
        values: Vec<Vec<Datum>>,
        context: &Context,
    ) -> Result<Probed, SqlError> {
        let mut probed = Probed { slots: share.slots.to_string(), ..Probed::default() };
        let Some(key) = self.unique_key(oid)? else { return Ok(probed) };
        if let (Some((position, _)), Some((low, high))) = (&key.serial, self.reserved(oid)?) {
            let numbers =
                values.iter().filter_map(|value| value.get(*position)?.value().as_i64().ok());
            probed.reserved = numbers.filter(|number| low < *number && *number <= high).max();
        }
        let equal: Vec<String> = key.expressions.iter().map(|it| format!("({it}) = ?")).collect();
        let (table, equal) = (quoted(&key.table.name), equal.join(" AND "));
        let query = format!("SELECT 1 FROM {table} WHERE {equal} AND ({}) LIMIT 1", key.predicate);
        for value in values {
            if self.select_integer(&query, params_from_iter(&value))?.is_some() {
                probed.found.push(value);
            }
        }
        if let Some(value) = probed.found.first() {
            probed.shown = shown(&key, value, context);
            (probed.table, probed.constraint) = (key.table.name.clone(), key.name.clone());
        }
        Ok(probed)
    }

    pub(super) fn unique_values(&mut self, oid: u32) -> Result<Vec<Vec<Datum>>, SqlError> {
        let Some(key) = self.unique_key(oid)? else { return Ok(Vec::new()) };
        let (list, table) = (key.expressions.join(", "), quoted(&key.table.name));
        self.select(&format!("SELECT {list} FROM {table} WHERE {}", is_indexed(&key)), [])
    }
}

/// The condition for a row to take part in the constraint.
fn is_indexed(key: &UniqueKey) -> String {
    let present = key.expressions.iter().map(|it| format!(" AND ({it}) IS NOT NULL"));
    format!("({}){}", key.predicate, present.collect::<String>())
}

/// Whether an upsert would not have had this error if its row conflicts on another shard.
pub fn may_be_moot(error: &SqlError) -> bool {
    [SqlState::FOREIGN_KEY_VIOLATION, SqlState::UNIQUE_VIOLATION].contains(&error.state)
}

/// The row that a trigger is about to insert, as a select list.
fn new_row(key: &UniqueKey) -> String {
    let columns = key.table.columns.iter().map(|it| format!("new.{0} AS {0}", quoted(&it.name)));
    columns.collect::<Vec<_>>().join(", ")
}

fn trial_trigger(arbiters: &[&UniqueKey]) -> Option<String> {
    let capture = |key: &&UniqueKey| {
        let (oid, list, row) = (key.oid, key.expressions.join(", "), new_row(key));
        format!("SELECT rung_capture({oid}, {list}) FROM (SELECT {row}) WHERE {};", is_indexed(key))
    };
    let (table, captures) = (&arbiters.first()?.table.name, arbiters.iter().map(capture));
    let captures = captures.collect::<String>();
    Some(format!(
        "BEFORE INSERT ON main.{} BEGIN {captures} SELECT RAISE(IGNORE); END",
        quoted(table)
    ))
}

fn skip_trigger(key: &UniqueKey) -> String {
    format!(
        "BEFORE INSERT ON main.{} WHEN EXISTS (SELECT 1 FROM (SELECT {}) WHERE ({}) AND \
         rung_is_skipped({}, {})) BEGIN SELECT RAISE(IGNORE); END",
        quoted(&key.table.name),
        new_row(key),
        key.predicate,
        key.oid,
        key.expressions.join(", ")
    )
}

fn shown(key: &UniqueKey, value: &[Datum], context: &Context) -> String {
    let texts = key.parts.iter().zip(value).map(|(part, datum)| {
        let column = key.table.columns.iter().find(|it| quote_if_needed(&it.name) == *part);
        let base = match datum {
            Datum::Integer(_) => PgType::Int8,
            Datum::Real { .. } => PgType::Float8,
            Datum::Blob { .. } => PgType::Bytea,
            Datum::Null | Datum::Text(_) => PgType::Text,
        };
        let data_type = column.map_or(TypeUse { base, modifier: -1 }, |it| it.data_type.clone());
        let mut text = Vec::new();
        // A value that cannot be shown is left out of the message.
        let _ = encode_text(&mut text, datum.value(), &data_type, context);
        String::from_utf8_lossy(&text).into_owned()
    });
    format!("({})=({})", key.parts.join(", "), texts.collect::<Vec<_>>().join(", "))
}
