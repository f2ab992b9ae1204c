//! Writes that concern more than one shard, as a single shard sees them.
//!
//! A shard refuses such a write with `RS002` and a [`Need`]. The session then repeats it with a
//! [`Coordination`] in its context and does the rest through [`Request`]s. The decision is made
//! here, against the catalog of the transaction, so a session with a stale catalog cannot skip it.
//!
//! Schema changes and changes of reference tables are numbered entries of one log on shard 0,
//! which every other shard applies in order. All of this is active only in a file that has been
//! [upgraded](Request::Upgrade), which happens once the cluster speaks format 8.

mod capture;
mod copy;
mod migration;
mod ranges;
mod reference;
mod repair;
mod replay;
mod unique;
mod unique_key;

use serde::{Deserialize, Serialize};

pub use crate::context::coordination::{Coordination, Datum};
pub(crate) use capture::WriteState;
pub(super) use migration::check_movable;
pub use ranges::RangeWanted;
pub use reference::TableRows;
pub use replay::Snapshot;
pub use unique::{OnConflict, Probed, UniqueValues, may_be_moot};

use super::{SLOTS, Share, share};
use crate::analyze::Plan;
use crate::catalog_store::store_error;
use crate::executor::RunPlan;
use crate::{Complete, Context, Executor, SqlError, SqlState, Statement};

/// What a refused statement needs from its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Need {
    /// It changes the schema or a reference table, which every shard must accept.
    Broadcast,
    /// It writes unique values on this shard that other shards may have.
    UniqueCheck { shard: u16 },
}

impl Need {
    /// The need that an error reports, if it reports one.
    pub fn of(error: &SqlError) -> Option<Self> {
        let detail = error.detail.as_ref()?;
        (error.state == SqlState::NEEDS_COORDINATION).then(|| serde_json::from_str(detail).ok())?
    }

    fn error(self) -> SqlError {
        SqlError::new(SqlState::NEEDS_COORDINATION, "the statement involves other shards")
            .detail(serde_json::to_string(&self).unwrap_or_default())
    }
}

/// What the session must check before a coordinated statement may commit.
///
/// It travels in the command tag. An optimistic transaction compares tags when it is replayed at
/// COMMIT, so it fails if it would write other values than those that were checked.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Checks {
    /// Values that no other shard may have.
    pub values: Vec<UniqueValues>,
    pub on_conflict: OnConflict,
    /// OIDs of unique constraints and indexes that must be validated over all rows.
    pub validate: Vec<u32>,
    /// A shard key was declared, so rows may have to move to the shard of their key.
    pub relocate: bool,
}

impl Checks {
    fn attach(&self, complete: &mut Complete) -> Result<(), SqlError> {
        complete.tag = format!("{}\n{}", complete.tag, to_json(self)?);
        Ok(())
    }

    /// Removes the checks from a result.
    ///
    /// # Errors
    /// When they cannot be parsed.
    pub fn detach(complete: &mut Complete) -> Result<Self, SqlError> {
        let Some((tag, checks)) = complete.tag.split_once('\n') else { return Ok(Self::default()) };
        let checks = from_json(checks.as_bytes())?;
        complete.tag.truncate(tag.len());
        Ok(checks)
    }
}

/// An internal command. Its response is one JSON value, `null` unless another one is named.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Turns coordination on in this file.
    Upgrade,
    /// Takes the shard's writer for the transaction. Returns a [`ShareReport`](super::ShareReport).
    Lock,
    /// Deletes all parcels, which the caller knows to be delivered.
    ForgetParcels,
    /// Takes back a parcel that was packed at an older log position than its destination has.
    Recall { first: u16, head: Vec<u8>, changes: i64 },
    /// Applies numbered entries of shard 0's log.
    Follow { entries: Vec<(i64, String)> },
    /// Returns a [`Snapshot`].
    Snapshot,
    /// Replaces the schema and the reference rows of a shard that has no slots.
    Reset(Snapshot),
    /// Fails if COMMIT would, and deletes the log up to an entry that all shards have.
    Prepare { prune: i64 },
    /// Logs all rows of a table after COPY, if it is a reference table.
    Publish { table: String },
    /// Returns the [`UniqueValues`] that the running COPY has written since the last request.
    CopiedValues,
    /// Looks for values of a unique key. Returns [`Probed`].
    Probe { oid: u32, values: Vec<Vec<Datum>> },
    /// Returns all values of a unique key.
    Values { oid: u32 },
    /// Returns a list of [`RangeWanted`].
    RangesWanted,
    /// Returns the shard's slots and its highest value in a range.
    Highest(RangeWanted),
    /// Reserves what lies above the highest value that any shard has in a range.
    Reserve { range: RangeWanted, highest: Option<i64> },
    /// Gives up the reservation of all values up to this one.
    Release { oid: u32, value: i64 },
    /// Returns the rows whose keys belong to other shards, as a list of [`TableRows`].
    Misplaced,
    /// Logs and applies the move of such rows from a shard to their owners.
    Relocate { from: u16, tables: Vec<TableRows> },
    /// Fails if the shard has rows that queries cannot find.
    Audit,
    /// Returns a parcel, in base64, with the names that its tables and columns have now.
    Adapt { parcel: String },
    /// A step of a restore into a sharded database.
    Restore(super::RestoreStep),
}

impl Request {
    /// The statement that executes the request, given as JSON in its first parameter.
    pub fn statement(&self) -> &'static str {
        match self {
            Self::Snapshot
            | Self::Probe { .. }
            | Self::Values { .. }
            | Self::RangesWanted
            | Self::Highest(_)
            | Self::Misplaced
            | Self::Audit
            | Self::Adapt { .. } => "RUNG SHARD READ",
            Self::Restore(step) if step.reads() => "RUNG SHARD READ",
            _ => "RUNG SHARD WRITE",
        }
    }
}

impl Executor {
    /// Executes a [`Request`] and returns its response.
    pub(super) fn coordinate(
        &mut self,
        json: &[u8],
        context: &Context,
    ) -> Result<String, SqlError> {
        let request = from_json(json)?;
        if request == Request::Lock {
            return to_json(&self.share_report()?);
        }
        let share = &self.share()?.ok_or_else(|| internal("the file is not a shard"))?;
        match request {
            Request::Lock => to_json(&()),
            Request::Upgrade => to_json(&share::upgrade(self.connection())?),
            Request::ForgetParcels => to_json(&self.sql("DELETE FROM _rung_parcels")?),
            Request::Recall { first, head, changes } => {
                to_json(&self.recall(share, first, &head, changes)?)
            }
            Request::Follow { entries } => to_json(&self.follow(share, &entries, context)?),
            Request::Snapshot => to_json(&self.snapshot()?),
            Request::Reset(snapshot) => to_json(&self.reset(share, &snapshot, context)?),
            Request::Prepare { prune } => to_json(&self.prepare_commit(prune)?),
            Request::Publish { table } => to_json(&self.publish_copy(share, &table, context)?),
            Request::CopiedValues => to_json(&self.copied_values()),
            Request::Probe { oid, values } => to_json(&self.probe(share, oid, values, context)?),
            Request::Values { oid } => to_json(&self.unique_values(oid)?),
            Request::RangesWanted => to_json(&self.ranges_wanted(share)?),
            Request::Highest(range) => to_json(&(share.slots.to_string(), self.highest(&range)?)),
            Request::Reserve { range, highest } => to_json(&self.reserve(&range, highest)?),
            Request::Release { oid, value } => to_json(&self.release_range(oid, value)?),
            Request::Misplaced => to_json(&self.misplaced_rows(share)?),
            Request::Relocate { from, tables } => to_json(&self.relocate(share, from, tables)?),
            Request::Restore(step) => self.restore_step(share, &step, context),
            Request::Audit => to_json(&self.audit(share)?),
            Request::Adapt { parcel } => to_json(&self.adapt_parcel(&parcel)?),
        }
    }

    /// Executes a client's INSERT, UPDATE or DELETE in a file that may be a shard.
    pub(crate) fn write_on_shard(
        &mut self,
        statement: &Statement,
        plan: &Plan,
        context: &Context,
        run: RunPlan<'_>,
    ) -> Result<Complete, SqlError> {
        let (Some(share), Some(table)) = (self.partial_share()?, &plan.target) else {
            return run(self, plan);
        };
        if context.is_internal || !share::is_upgraded(self.connection())? {
            return run(self, plan);
        }
        let rules = self.rules_of(table)?;
        let written = unique_key::Written::by(statement, plan.tag);
        rules.check_foreign_keys(&written)?;
        match rules.is_reference {
            true => self.write_reference(&share, table, context, &mut |it| run(it, plan)),
            false => self.write_unique(&share, &rules, &written, plan, context, run),
        }
    }

    /// The share of this file, unless it has the whole database.
    fn partial_share(&mut self) -> Result<Option<std::sync::Arc<Share>>, SqlError> {
        Ok(self.share()?.filter(|share| !is_whole(share)))
    }

    fn sql(&self, text: &str) -> Result<(), SqlError> {
        self.connection().execute_batch(text).map_err(store_error)
    }

    /// Runs `work` in a savepoint, which is rolled back if it fails.
    fn atomically<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let control = |executor: &Self, text: &str| {
            let statement = executor.connection().prepare_cached(text);
            statement.and_then(|mut it| it.execute([])).map(drop).map_err(store_error)
        };
        control(self, "SAVEPOINT _rung_shard")?;
        let result = work(self);
        let undone = if result.is_ok() { Ok(()) } else { control(self, "ROLLBACK TO _rung_shard") };
        let ended = undone.and_then(|()| control(self, "RELEASE _rung_shard"));
        result.and_then(|value| ended.map(|()| value))
    }
}

pub(super) fn is_whole(share: &Share) -> bool {
    share.shard == 0 && share.slots.len() == usize::from(SLOTS)
}

fn internal(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INTERNAL, message)
}

/// Encodes a message between shards.
///
/// # Errors
/// Never for the types of this module.
pub fn to_json(value: &impl Serialize) -> Result<String, SqlError> {
    serde_json::to_string(value).map_err(|error| internal(error.to_string()))
}

/// Decodes a message between shards.
///
/// # Errors
/// When it is not a `T`.
pub fn from_json<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, SqlError> {
    serde_json::from_slice(json)
        .map_err(|error| internal(format!("a message between shards cannot be parsed: {error}")))
}
