//! Advisory locks at the primary: a table for each database, which begins anew with each
//! epoch. Whoever had locks in an earlier one is told, see `backend::route`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rung_runtime::ActivityGuard;
use rung_shard::{CopyState, Shard};
use rung_sql::advisory::{AdvisoryLocks, LockLife, SessionLocks};

use crate::backend::{Failure, locks_lost};

/// The tables of a node's databases, with the epochs that they are of.
#[derive(Default)]
pub struct LockTables(Mutex<HashMap<String, (u64, AdvisoryLocks)>>);

impl LockTables {
    fn of(&self, database: &str, epoch: u64) -> AdvisoryLocks {
        let mut tables = self.0.lock();
        let table = tables.entry(database.to_owned()).or_default();
        if table.0 != epoch {
            *table = (epoch, AdvisoryLocks::default());
        }
        table.1.clone()
    }
}

/// What a session has of them on this node.
pub struct HeldLocks {
    tables: Arc<LockTables>,
    database: String,
    own: Option<(u64, Arc<SessionLocks>)>,
    /// Present while the session may hold locks, which a handover would take from it.
    activity: Option<ActivityGuard>,
}

impl HeldLocks {
    pub fn new(tables: Arc<LockTables>, database: &str) -> Self {
        Self { tables, database: database.to_owned(), own: None, activity: None }
    }

    /// The session's locks in this epoch.
    ///
    /// # Errors
    /// When the copy is not the primary, or was not since the session took some.
    pub fn now(&mut self, shard: &Shard) -> Result<Arc<SessionLocks>, Failure> {
        let epoch = match *shard.state().borrow() {
            CopyState::Primary { epoch } => epoch,
            CopyState::Follower { primary } => {
                return Err(Failure::not_done("this node is not the primary", primary));
            }
            _ => return Err(Failure::not_done("this node is not the primary", None)),
        };
        shard.activity().update(&mut self.activity, Some(Duration::ZERO));
        match &self.own {
            Some((of, locks)) if *of == epoch => Ok(Arc::clone(locks)),
            Some((_, locks)) if locks.held().is_some() => {
                self.own = None;
                Err(locks_lost().into())
            }
            _ => {
                let locks = self.tables.of(&self.database, epoch).session();
                self.own = Some((epoch, Arc::clone(&locks)));
                Ok(locks)
            }
        }
    }

    /// How long the locks live that the session has, or had when its epoch ended.
    pub fn life(&self) -> Option<LockLife> {
        self.own.as_ref()?.1.held()
    }

    /// The transaction has ended.
    pub fn end_transaction(&mut self) {
        if let Some((_, locks)) = &self.own {
            locks.end_transaction();
            self.activity.take_if(|_| locks.held().is_none());
        }
    }

    /// Whether they count: the copy is still the primary of their epoch.
    pub fn are_valid(&self, shard: &Shard) -> bool {
        self.own.as_ref().is_some_and(|(epoch, _)| is_of(&shard.state().borrow(), *epoch))
    }

    /// Returns when they do not count any more.
    pub async fn lost(&self, shard: &Shard) {
        let Some((epoch, _)) = self.own else { return std::future::pending().await };
        // An error says that the copy is closed.
        let _ = shard.state().wait_for(|state| !is_of(state, epoch)).await;
    }
}

fn is_of(state: &CopyState, epoch: u64) -> bool {
    *state == CopyState::Primary { epoch }
}
