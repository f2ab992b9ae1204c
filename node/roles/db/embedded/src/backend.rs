//! What a session can have done, and where: on this node's copy, or at the end of a
//! link to the node that has the primary or a copy.

mod failure;
pub(crate) mod fallback;
mod local;
mod route;
mod trial;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use rung_shard::{Cancel, Token, Writes};
use rung_sql::advisory::SessionLocks;
use rung_sql::{Complete, Context, Description, Formats, Parameters, PgType, SqlError, Statement};
use tokio::sync::watch;

pub use failure::{Failure, locks_lost};
pub(crate) use local::LocalSession;
pub use route::Backend;

use crate::rows::Rows;

/// A statement with everything that its execution needs.
#[derive(Clone, Debug)]
pub struct Call {
    pub statement: Statement,
    pub types: Arc<[Option<PgType>]>,
    pub parameters: Parameters,
    pub formats: Formats,
    pub context: Context,
}

impl Call {
    /// The same, with advisory locks that it may take and free.
    fn with_locks(&self, locks: &Arc<SessionLocks>) -> Call {
        let mut call = self.clone();
        call.context.locks = Some(Arc::clone(locks));
        call
    }
}

/// How fresh a read must be, and where it may be done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Level {
    Any,
    Bounded(Duration),
    /// At least as fresh as this, or as what the session's user has seen.
    Session(Option<Token>),
    /// Every acknowledged write. Without a primary it may fall back to `Session` with the token.
    Current {
        token: Option<Token>,
        may_fall_back: bool,
    },
    Linearizable,
    /// At the primary, on what it has settled.
    Primary,
}

impl Level {
    pub const CURRENT: Self = Self::Current { token: None, may_fall_back: false };
}

/// What must be opened before a statement is run in a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Open {
    /// The transaction is open.
    Nothing,
    Snapshot(Level),
    /// The writer, or a draft if the statement lets it, with so many savepoints set. With
    /// a snapshot open that is no draft it is refused if anything was committed since.
    Writer {
        savepoints: usize,
        /// What the transaction reads must be so when it ends.
        repeatable: bool,
    },
}

/// What a session asks of the node that executes. A description is made in the
/// transaction that is open, if one is; anything but that, [`Operation::Read`],
/// [`Operation::Write`] and [`Operation::Alone`] is about that transaction.
#[derive(Clone, Debug)]
pub enum Operation {
    Describe {
        call: Arc<Call>,
        level: Level,
    },
    /// Also COPY to the client.
    Read {
        call: Arc<Call>,
        level: Level,
    },
    /// As a transaction of its own.
    Write(Arc<Call>),
    /// Outside any transaction, with the database to itself: VACUUM.
    Alone(Arc<Call>),
    Run {
        call: Arc<Call>,
        open: Open,
    },
    /// Savepoints are known by their number, from 0.
    Savepoint(usize),
    Release(usize),
    RollbackTo(usize),
    /// Begins a COPY from the client. The answer's row count is the number of
    /// columns.
    CopyIn {
        call: Arc<Call>,
        open: Open,
    },
    CopyData(Bytes),
    CopyDone,
    Commit,
    Rollback,
    /// A query that takes or frees advisory locks. It is no part of the transaction, which
    /// only says how long some of them live.
    Lock {
        call: Arc<Call>,
        in_transaction: bool,
        /// How long it waits for a lock.
        patience: Option<Duration>,
    },
    /// The transaction has ended that advisory locks were taken for.
    EndLocks,
    /// Asks the primary which tables were written when.
    Writes,
}

impl Operation {
    /// The same with another statement, if there is one, where it is one that writes.
    pub fn with(mut self, statement: Option<Statement>) -> Self {
        if let (Operation::Write(call) | Operation::Run { call, .. }, Some(statement)) =
            (&mut self, statement)
        {
            Arc::make_mut(call).statement = statement;
        }
        self
    }

    /// Whether it may be done again after an unknown outcome.
    pub fn is_repeatable(&self) -> bool {
        matches!(
            self,
            Operation::Describe { .. }
                | Operation::Read { .. }
                | Operation::Rollback
                // What it took is gone with the node that has not answered.
                | Operation::Lock { .. }
                | Operation::EndLocks
        )
    }
}

/// What came of an operation.
#[derive(Debug)]
pub struct Answer {
    pub complete: Complete,
    pub rows: Rows,
    /// Of [`Operation::Describe`].
    pub description: Option<Description>,
    /// Where it stood.
    pub token: Option<Token>,
    /// Of [`Operation::Writes`].
    pub writes: Option<Writes>,
}

/// Until when, and whether still.
#[derive(Clone, Debug)]
pub struct Bounds {
    pub deadline: Instant,
    pub cancel: Cancel,
    /// Changes when the client cancels.
    pub canceled: watch::Receiver<u64>,
}

impl Bounds {
    /// The time that is left.
    pub fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// A statement of Rung's own, without parameters.
pub(crate) fn internal_call(text: &str, context: &Context) -> Result<Arc<Call>, SqlError> {
    let (types, parameters, formats) = Default::default();
    let context = Context { is_internal: true, ..context.clone() };
    let statement = rung_sql::parse(text)?.remove(0);
    Ok(Arc::new(Call { statement, types, parameters, formats, context }))
}

/// The database that something of that name is, or is a shard of.
pub(crate) fn database_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(database, _)| database)
}

/// Seconds between 1970-01-01 and 2000-01-01.
const EPOCH_2000: i64 = 946_684_800;

/// Microseconds since 2000-01-01 UTC.
pub(crate) fn micros_since_2000() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_micros() as i64 - EPOCH_2000 * 1_000_000
}
