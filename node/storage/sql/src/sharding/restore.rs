//! Restores a backup into a database that has several shards.
//!
//! The backup replaces the file of shard 0, which is the commit point. The new file has all rows
//! but no slots, and refuses statements. Each other shard then discards its contents, and when all
//! have, shard 0 takes all slots. From there the rows move to their shards as in a split.
//!
//! A restore is identified by its position in shard 0's log, which is beyond that of all rows from
//! before it. Parcels of such rows are therefore refused.

use std::ops::ControlFlow;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::catalogs::{install, write_catalog};
use super::share::{self, Share};
use crate::analyze::quoted_string;
use crate::catalog_store::shard::keep_sequences_apart;
use crate::catalog_store::store_error;
use crate::values::slots::SlotSet;
use crate::{
    Catalog, Context, Executor, Formats, Parameters, ResultColumn, RowSink, SqlError, SqlState,
    schema,
};

/// The log position of the last restore that the file has taken part in.
pub(super) const RESTORED: &str = "restored";
/// Set on shard 0 until the other shards have discarded their contents.
pub(super) const RESTORING: &str = "restoring";

/// Makes the file of a shard that has all rows an unsharded database.
pub(super) const FORGET_SHARE: &str = "DROP TABLE _rung_slots; DROP TABLE _rung_parcels;
    DROP TABLE _rung_taken; DROP TABLE _rung_changes;
    DELETE FROM _rung_meta
    WHERE key IN ('shard', 'slots', 'changes', 'former', 'restored', 'restoring');";

/// A restore that shard 0 has committed and that is not finished.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingRestore {
    pub position: i64,
    schema: String,
}

/// What keepers request to finish a restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RestoreStep {
    /// On shard 0. Returns an optional [`PendingRestore`].
    Pending,
    /// On another shard: discards its rows and adopts the restored schema.
    Discard(PendingRestore),
    /// Returns the position of the last restore that the shard has taken part in.
    Position,
    /// On shard 0: takes all slots.
    Finish { position: i64 },
}

impl RestoreStep {
    pub fn reads(&self) -> bool {
        matches!(self, Self::Pending | Self::Position)
    }
}

impl Executor {
    /// Turns this private copy of a backup into the file that replaces `current`, which is shard 0
    /// of a database whose highest shard is `last_shard`.
    ///
    /// # Errors
    /// When the backup cannot be sharded as its comments declare.
    pub fn prepare_as_first_shard(
        &mut self,
        current: &Executor,
        last_shard: u16,
    ) -> Result<(), SqlError> {
        if let Some(share) = self.share()? {
            // The backup of a database whose shards were all merged.
            if share.shard != 0 || share.slots != SlotSet::all() {
                let message = "the file is one shard, not a whole database";
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
            }
            self.connection().execute_batch(FORGET_SHARE).map_err(store_error)?;
            self.schema_changed();
        }
        self.run_internal("RUNG SHARD BEGIN 0")?;
        // After the commit point no shard may refuse the schema.
        let catalog = self.catalog()?;
        let schema = quoted_string(&write_catalog(self.connection(), &catalog)?);
        let mut trial = Executor::new(Connection::open_in_memory().map_err(store_error)?)?;
        trial.install()?;
        trial.run_internal(&format!("RUNG SHARD BEGIN {last_shard} {schema}"))?;

        let before = |key| share::meta(current.connection(), key).map(Option::unwrap_or_default);
        let position = before("changes")? + 1;
        for (key, value) in [
            ("changes", position),
            (RESTORED, position),
            (RESTORING, 1),
            // Connections cache the slots by this version.
            ("slots", before("slots")?),
        ] {
            share::set_meta(self.connection(), key, value)?;
        }
        share::upgrade(self.connection())?;
        share::save(self.connection(), &SlotSet::default())
    }

    /// Whether this is shard 0 and waits for the others to discard their contents.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn is_restoring(&self) -> Result<bool, SqlError> {
        Ok(share::meta(self.connection(), RESTORING)? == Some(1))
    }

    /// Keeps clients from restored rows while other shards still serve the previous ones.
    pub(crate) fn refuse_while_restoring(&self, share: &Share) -> Result<(), SqlError> {
        match share.slots.is_empty() && self.is_restoring()? {
            true => Err(SqlError::new(SqlState::ROWS_ELSEWHERE, "the database is being restored")),
            false => Ok(()),
        }
    }

    /// Executes a step and returns its response as JSON.
    pub(super) fn restore_step(
        &mut self,
        share: &Share,
        step: &RestoreStep,
        context: &Context,
    ) -> Result<String, SqlError> {
        use super::coordination::to_json;
        let restored = share::meta(self.connection(), RESTORED)?.unwrap_or(0);
        match step {
            RestoreStep::Pending if self.is_restoring()? => {
                let catalog = self.catalog()?;
                let schema = write_catalog(self.connection(), &catalog)?;
                to_json(&PendingRestore { position: restored, schema })
            }
            RestoreStep::Discard(restore) if restored < restore.position && share.shard != 0 => {
                to_json(&self.discard(restore, context)?)
            }
            RestoreStep::Position => to_json(&restored),
            RestoreStep::Finish { position } if *position == restored && self.is_restoring()? => {
                share::set_meta(self.connection(), RESTORING, 0)?;
                to_json(&share::save(self.connection(), &SlotSet::all())?)
            }
            _ => to_json(&()),
        }
    }

    fn discard(&mut self, restore: &PendingRestore, context: &Context) -> Result<(), SqlError> {
        let report = self.share_report()?;
        let has_rows = !report.slots.is_empty() || !report.parcels.is_empty();
        // A shard that was added during the restore may have restored rows by now.
        if has_rows && report.changes >= restore.position {
            return Ok(());
        }
        let before = self.catalog()?;
        self.schema_changed();
        let empty = Catalog { version: before.version, ..Catalog::default() };
        schema::take_over(self.connection(), &before, empty, context)?;
        let emptied = self.catalog()?;
        self.schema_changed();
        let (changes, former) = install(self.connection(), &emptied, &restore.schema, context)?;
        for (key, value) in
            [("changes", changes), ("former", former.into()), (RESTORED, restore.position)]
        {
            share::set_meta(self.connection(), key, value)?;
        }
        let clear = "DELETE FROM _rung_parcels; DELETE FROM _rung_taken";
        self.connection().execute_batch(clear).map_err(store_error)?;
        share::forget_ranges(self.connection())?;
        share::save(self.connection(), &SlotSet::default())?;
        let catalog = self.catalog()?;
        keep_sequences_apart(self.connection(), &catalog)
    }

    fn run_internal(&mut self, text: &str) -> Result<(), SqlError> {
        let context = Context { is_internal: true, ..Context::new("", "") };
        let (parameters, formats) = (Parameters::default(), Formats::default());
        let statement = crate::parse(text)?.remove(0);
        self.execute(&statement, &[], &parameters, &formats, &context, &mut NoRows).map(drop)
    }
}

struct NoRows;

impl RowSink for NoRows {
    fn columns(&mut self, _: &[ResultColumn]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    fn row(&mut self, _: &[u8], _: usize) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests;
