//! Tracks whether a primary's unlogged tables can move with it.

use rung_api::soft::{ImmovableTables, Outdated};

use super::{REQUEST_TIMEOUT, ServerHandle, ServerMessage};
use crate::failover::protocol::Doing;
use crate::failover::unlogged::{MAX_BYTES, Unlogged, measure};

/// Bounds the soft state.
const MAX_NAMES: usize = 10;

#[derive(Debug, Default)]
pub(super) struct UnloggedStatus {
    measured: Unlogged,
    /// A rewrite has failed. Each further attempt would pause the clients again.
    pub has_failed: bool,
    restarts_in_place: bool,
}

impl ServerHandle {
    /// Updates [`Self::immovable_tables`]. Returns whether this is a primary with unlogged rows.
    pub async fn measure_unlogged(&self) -> bool {
        let is_primary = matches!(self.report.borrow().doing, Doing::Leads { .. });
        let result = match is_primary {
            true => measure(&self.home.run(), &self.database).await,
            false => Ok(Unlogged::default()),
        };
        if let Ok(measured) = result {
            self.unlogged.send_modify(|status| {
                status.has_failed &= !measured.tables.is_empty();
                status.measured = measured;
            });
        }
        !self.unlogged.borrow().measured.tables.is_empty()
    }

    /// The tables that a change of primary would empty, as of the last measurement.
    pub fn immovable_tables(&self) -> Option<ImmovableTables> {
        // The rewrite needs PL/pgSQL.
        let outdated = self.report.borrow().settings.as_ref().and_then(|it| it.outdated);
        let is_broken = outdated == Some(Outdated::Broken);
        let UnloggedStatus { measured, has_failed, restarts_in_place } = &*self.unlogged.borrow();
        let is_immovable =
            measured.bytes > MAX_BYTES || measured.is_entangled || *has_failed || is_broken;
        let names = Vec::from_iter(measured.tables.iter().take(MAX_NAMES).cloned());
        (is_immovable && !names.is_empty() && self.settings.borrow().moves_unlogged)
            .then_some(ImmovableTables { names, restarts_in_place: *restarts_in_place })
    }

    /// Whether a switchover must be declined. The plan's check may have used an older size.
    pub(super) async fn must_stay(&self) -> bool {
        let is_guarded = self.settings.borrow().guards_unlogged();
        let must_move = self.report.borrow().must_move();
        is_guarded
            && !must_move
            && self.measure_unlogged().await
            && self.immovable_tables().is_some()
    }

    /// Prepares a primary for its node's shutdown: replicates its unlogged tables, or else
    /// announces that it restarts in place. Returns whether it does.
    pub async fn retire(&self) -> bool {
        if !self.must_stay().await && self.unlogged.borrow().measured.bytes > 0 {
            let call = self.inbox.call(ServerMessage::Retire, REQUEST_TIMEOUT);
            let has_failed = !call.await.unwrap_or(false);
            self.unlogged.send_modify(|status| status.has_failed = has_failed);
        }
        self.unlogged.send_modify(|status| status.restarts_in_place = true);
        self.immovable_tables().is_some()
    }
}
