//! What sessions do on this node's replicas of embedded databases, and which of them blocked
//! writers. Each session updates only its own entry, and writers that wait sample all entries.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_api::SqlSession;
use rung_db_wire::statistics::normal_form;
use rung_shard::WriterHold;

use crate::backend::{Call, Open, Operation};

/// A shorter hold of the write lock is not reported.
const MIN_HOLD: Duration = Duration::from_secs(1);
/// Also the time after which a write counts as waiting.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const RETENTION: Duration = Duration::from_secs(24 * 3600);

pub struct Activity {
    node: String,
    sessions: Mutex<Vec<Weak<Session>>>,
    sampled: Mutex<Option<Instant>>,
    past_blockers: Mutex<Vec<Sample>>,
}

/// One client on one shard.
pub(crate) struct Session {
    activity: Arc<Activity>,
    shard: String,
    /// `None` between transactions.
    transaction: Mutex<Option<Transaction>>,
}

struct Transaction {
    began: Instant,
    call: Arc<Call>,
    /// The last statement that began without the write lock. If the lock is held, it took it.
    locked_by: Arc<Call>,
    /// The start of the running operation.
    active_since: Option<Instant>,
    needs_lock: bool,
    locked_since: Option<Instant>,
    is_executing: bool,
    hold: Option<WriterHold>,
}

struct Sample {
    session: SqlSession,
    locked_since: Instant,
    statement_age: Duration,
}

impl Activity {
    pub fn new(node: &str) -> Arc<Self> {
        let (sessions, sampled, past_blockers) = Default::default();
        Arc::new(Self { node: node.to_owned(), sessions, sampled, past_blockers })
    }

    pub(crate) fn register(self: &Arc<Self>, shard: &str) -> Arc<Session> {
        let (activity, shard) = (Arc::clone(self), shard.to_owned());
        let session = Arc::new(Session { activity, shard, transaction: Mutex::default() });
        let mut sessions = self.sessions.lock();
        if sessions.len() == sessions.capacity() {
            sessions.retain(|it| it.strong_count() > 0);
        }
        sessions.push(Arc::downgrade(&session));
        session
    }

    /// The blockers and long transactions of this moment.
    pub fn sessions(&self) -> Vec<SqlSession> {
        self.sample().into_iter().map(|it| it.session).collect()
    }

    pub fn past_blockers(&self) -> Vec<SqlSession> {
        let past = self.past_blockers.lock();
        let recent = past.iter().filter(|it| it.locked_since.elapsed() < RETENTION);
        recent.map(|it| it.session.clone()).collect()
    }

    fn sample(&self) -> Vec<Sample> {
        let sessions = Vec::from_iter(self.sessions.lock().iter().filter_map(Weak::upgrade));
        let mut waiting: HashMap<&str, u32> = HashMap::new();
        for session in &sessions {
            let waits = session.transaction.lock().as_ref().is_some_and(Transaction::waits);
            *waiting.entry(&session.shard).or_default() += u32::from(waits);
        }
        let mut samples = Vec::from_iter(sessions.iter().filter_map(|it| {
            it.transaction.lock().as_ref()?.sample(&self.node, waiting[it.shard.as_str()])
        }));
        samples.sort_by_key(|it| Reverse((it.session.blocked, it.session.age_ms)));
        samples.truncate(SqlSession::MAX_REPORTED);
        samples
    }

    /// Retains the longest hold of each statement. A transaction counts as its slowest statement.
    fn record_blockers(&self) {
        let mut sampled = self.sampled.lock();
        if sampled.is_some_and(|at| at.elapsed() < SAMPLE_INTERVAL / 2) {
            return;
        }
        *sampled = Some(Instant::now());
        drop(sampled);
        for mut new in self.sample().into_iter().filter(|it| it.session.blocked > 0) {
            new.session.age_ms = new.locked_since.elapsed().as_millis() as u64;
            let mut past = self.past_blockers.lock();
            past.retain(|it| it.locked_since.elapsed() < RETENTION);
            if let Some(at) = past.iter().position(|it| it.locked_since == new.locked_since) {
                let Sample { session: earlier, statement_age, .. } = past.remove(at);
                new.session.blocked = new.session.blocked.max(earlier.blocked);
                if statement_age > new.statement_age {
                    (new.session.text, new.session.active) = (earlier.text, true);
                    new.statement_age = statement_age;
                }
            }
            past.push(new);
            past.sort_by_key(|it| Reverse(it.session.age_ms));
            let mut seen = HashSet::new();
            past.retain(|it| seen.insert((it.session.database.clone(), it.session.text.clone())));
            past.truncate(SqlSession::MAX_REPORTED);
        }
    }
}

impl Transaction {
    fn has_lock(&self) -> bool {
        self.is_executing || self.hold.as_ref().is_some_and(WriterHold::lasts)
    }

    fn statement_age(&self) -> Duration {
        self.active_since.map(|it| it.elapsed()).unwrap_or_default()
    }

    fn waits(&self) -> bool {
        self.needs_lock && !self.has_lock() && self.statement_age() >= SAMPLE_INTERVAL
    }

    /// Omits those that only wait, and those that the shard has aborted.
    fn sample(&self, node: &str, waiting: u32) -> Option<Sample> {
        let locked_since =
            self.locked_since.filter(|it| self.has_lock() && it.elapsed() >= MIN_HOLD);
        let blocked = locked_since.map_or(0, |_| waiting);
        let age_ms = self.began.elapsed().as_millis() as u64;
        let has_ended = self.hold.is_some() && !self.has_lock();
        if blocked == 0 && (age_ms < SqlSession::MIN_AGE_MS || self.waits() || has_ended) {
            return None;
        }
        let Call { context, statement, .. } = &*self.call;
        let session = SqlSession {
            node: node.to_owned(),
            database: context.database.to_string(),
            pid: context.backend_pid,
            application: context.application_name.chars().take(63).collect(),
            active: self.active_since.is_some(),
            age_ms,
            blocked,
            text: normal_form(statement.text()),
            locked_by: locked_since.map(|_| normal_form(self.locked_by.statement.text())),
        };
        let locked_since = locked_since.unwrap_or(self.began);
        Some(Sample { session, locked_since, statement_age: self.statement_age() })
    }
}

impl Session {
    /// Records the start of an operation, and returns whether it may wait for the write lock.
    pub fn begin(&self, operation: &Operation) -> bool {
        let (call, needs_lock) = match operation {
            Operation::Write(call) | Operation::Alone(call) | Operation::CopyIn { call, .. } => {
                (Some(call), true)
            }
            Operation::Run { call, open } => {
                let is_read = matches!(call.statement.kind(), rung_sql::Kind::Read);
                (Some(call), !is_read || matches!(open, Open::Writer { .. }))
            }
            Operation::Read { call, .. } | Operation::Lock { call, .. } => (Some(call), false),
            other => (None, matches!(other, Operation::Commit)),
        };
        let (mut open, now) = (self.transaction.lock(), Instant::now());
        match (&mut *open, call) {
            (Some(open), call) => {
                (open.active_since, open.needs_lock) = (Some(now), needs_lock);
                if let Some(call) = call {
                    open.call = Arc::clone(call);
                    if !open.has_lock() {
                        open.locked_by = Arc::clone(call);
                    }
                }
            }
            (None, call) => {
                *open = call.map(|call| Transaction {
                    began: now,
                    call: Arc::clone(call),
                    locked_by: Arc::clone(call),
                    active_since: Some(now),
                    needs_lock,
                    locked_since: None,
                    is_executing: false,
                    hold: None,
                });
            }
        }
        needs_lock
    }

    /// Runs a write. Only one that has the lock can take long enough to be reported.
    pub fn execute<R>(&self, work: impl FnOnce() -> R) -> R {
        self.update(|it| {
            it.locked_since =
                it.locked_since.filter(|_| it.has_lock()).or_else(|| Some(Instant::now()));
            it.is_executing = true;
        });
        let result = work();
        self.update(|it| it.is_executing = false);
        result
    }

    /// Records that the open transaction waits for its client.
    pub fn pause(&self, hold: Option<WriterHold>) {
        self.update(|it| {
            it.locked_since = hold.as_ref().map(|_| it.locked_since.unwrap_or_else(Instant::now));
            (it.active_since, it.hold) = (None, hold);
        });
    }

    pub fn end(&self) {
        *self.transaction.lock() = None;
    }

    /// Runs beside an operation that may wait for the write lock.
    pub async fn sample_while_waiting(&self) -> Infallible {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            self.activity.record_blockers();
        }
    }

    fn update(&self, change: impl FnOnce(&mut Transaction)) {
        if let Some(open) = &mut *self.transaction.lock() {
            change(open);
        }
    }
}
