//! File locks and their leases.
//!
//! The clock decides only when a lease may be revoked. Writes are fenced by the revocation itself,
//! which commits together with the next holder's lock.

use rung_bucket::{BucketError, LEASE_DURATION, LockChange};
use rusqlite::params;

use super::requests::SESSION_LIFETIME;
use super::{Writer, execute, int, select_all, uint};
use crate::protocol::Refusal;

const EXPIRE_BATCH: usize = 100;

impl Writer<'_> {
    pub(super) fn create_lease(&mut self) -> rusqlite::Result<u64> {
        let lease = self.next_number();
        execute(self.db, "INSERT INTO leases VALUES (?1, ?2)", [lease, self.cx.now_ms].map(int))?;
        Ok(lease)
    }

    pub(super) fn renew_lease(&self, lease: u64) -> Result<(), Refusal> {
        let sql = "UPDATE leases SET renewed = ?2 WHERE id = ?1";
        match execute(self.db, sql, [lease, self.cx.now_ms].map(int))? {
            0 => Err(BucketError::LeaseRevoked.into()),
            _ => Ok(()),
        }
    }

    pub(super) fn change_locks(&self, lease: u64, change: &LockChange) -> Result<(), Refusal> {
        self.renew_lease(lease)?;
        let release = |token: u64| {
            let sql = "DELETE FROM locks WHERE lease = ?1 AND token = ?2";
            execute(self.db, sql, [lease, token].map(int)).map(drop)
        };
        match *change {
            LockChange::Acquire { token, version, is_exclusive } => {
                self.revoke_conflicting(lease, version, is_exclusive)?;
                let row = params![int(lease), int(token), int(version), is_exclusive];
                execute(self.db, "INSERT OR REPLACE INTO locks VALUES (?1, ?2, ?3, ?4)", row)?;
            }
            LockChange::Release { token } => release(token)?,
            LockChange::Retain { ref held, through } => {
                let sql = "SELECT token FROM locks WHERE lease = ?1 AND token <= ?2";
                let all = select_all(self.db, sql, [lease, through].map(int), |row| uint(row, 0))?;
                all.into_iter()
                    .filter(|it| held.binary_search(it).is_err())
                    .try_for_each(release)?;
            }
        }
        Ok(())
    }

    /// The client resolves conflicts among the locks of its own lease.
    fn revoke_conflicting(
        &self,
        lease: u64,
        version: u64,
        is_exclusive: bool,
    ) -> Result<(), Refusal> {
        let sql = "SELECT DISTINCT id, renewed FROM locks JOIN leases ON id = lease
            WHERE version = ?1 AND lease != ?2 AND (is_exclusive OR ?3)";
        let wanted = params![int(version), int(lease), is_exclusive];
        let holders = select_all(self.db, sql, wanted, |row| Ok((uint(row, 0)?, uint(row, 1)?)))?;
        for (holder, renewed) in holders {
            // A clock that was set back must not extend the lease of a dead holder.
            if u128::from(self.cx.now_ms.abs_diff(renewed)) < LEASE_DURATION.as_millis() {
                return Err(BucketError::Locked.into());
            }
            self.revoke(holder)?;
        }
        Ok(())
    }

    fn revoke(&self, lease: u64) -> rusqlite::Result<()> {
        execute(self.db, "DELETE FROM locks WHERE lease = ?1", [int(lease)])?;
        execute(self.db, "DELETE FROM leases WHERE id = ?1", [int(lease)]).map(drop)
    }

    /// Returns whether more leases may have been abandoned.
    pub(super) fn expire_leases(&self) -> rusqlite::Result<bool> {
        let sql = "SELECT id FROM leases WHERE renewed < ?1 LIMIT ?2";
        let bounds = [self.ago(SESSION_LIFETIME), EXPIRE_BATCH as i64];
        let leases = select_all(self.db, sql, bounds, |row| uint(row, 0))?;
        leases.iter().try_for_each(|lease| self.revoke(*lease))?;
        Ok(leases.len() == EXPIRE_BATCH)
    }
}
