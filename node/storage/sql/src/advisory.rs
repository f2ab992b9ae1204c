//! Advisory locks: what `pg_advisory_lock` and its kin take and free.
//!
//! They are in memory, where the primary of the database is, for as long as it is the
//! primary. Nothing here waits: a function that cannot have a lock says so and ends its
//! statement, and whoever executes the statement waits until the lock is free and executes
//! it once more. What an execution took before it was ended is given back.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::{SqlError, SqlState};

/// Different locks that one session may hold.
const MOST: usize = 10_000;

/// One number of eight bytes, or two of four: these are different locks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum LockKey {
    One(i64),
    Two(i32, i32),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LockMode {
    /// Several sessions may have it.
    Shared,
    Exclusive,
}

/// Until when a lock is held, if it is not freed before.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum LockLife {
    Transaction,
    Session,
}

/// A lock as a session has asked for it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Lock {
    pub key: LockKey,
    pub mode: LockMode,
    pub life: LockLife,
}

/// The advisory locks of a database under one primary. Clones are the same.
#[derive(Clone, Debug, Default)]
pub struct AdvisoryLocks(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The sessions that have each lock, and how.
    held: HashMap<LockKey, HashSet<(u64, LockMode, LockLife)>>,
    /// Who waits for what, in the order in which they began to.
    waiting: BTreeMap<u64, Waiting>,
    last: u64,
}

#[derive(Debug)]
struct Waiting {
    session: u64,
    key: LockKey,
    mode: LockMode,
    waker: Option<Waker>,
}

/// What one session has of them. Dropping it frees everything.
#[derive(Debug)]
pub struct SessionLocks {
    table: AdvisoryLocks,
    session: u64,
    /// Locked before the table, where both are.
    own: Mutex<Own>,
}

#[derive(Debug, Default)]
struct Own {
    /// How often it has taken each lock.
    held: HashMap<Lock, u64>,
    /// How often the statement that is being executed has.
    taken: HashMap<Lock, u64>,
    /// Its place among those who wait.
    place: Option<u64>,
}

impl AdvisoryLocks {
    /// A session that holds nothing yet.
    pub fn session(&self) -> Arc<SessionLocks> {
        let session = self.0.lock().number();
        Arc::new(SessionLocks { table: self.clone(), session, own: Mutex::default() })
    }
}

impl Table {
    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Other sessions that keep this one from a lock: those that have it, and those that
    /// have waited for it for longer.
    fn blockers(&self, session: u64, key: LockKey, mode: LockMode, place: u64) -> HashSet<u64> {
        let excludes =
            |other: LockMode| mode == LockMode::Exclusive || other == LockMode::Exclusive;
        let holders = || self.held.get(&key).into_iter().flatten();
        let mut blockers: HashSet<u64> =
            holders().filter(|(_, other, _)| excludes(*other)).map(|(other, ..)| *other).collect();
        // Who has a lock already need not queue for it again.
        if !holders().any(|(other, ..)| *other == session) {
            let earlier = self.waiting.range(..place).map(|(_, waiting)| waiting);
            let same = earlier.filter(|other| other.key == key && excludes(other.mode));
            blockers.extend(same.map(|other| other.session));
        }
        blockers.remove(&session);
        blockers
    }

    /// Whether a session waits, over others, for itself.
    fn is_deadlock(&self, session: u64) -> bool {
        let (mut seen, mut next) = (HashSet::new(), vec![session]);
        while let Some(one) = next.pop() {
            for (place, waiting) in self.waiting.iter().filter(|(_, it)| it.session == one) {
                let blockers = self.blockers(one, waiting.key, waiting.mode, *place);
                if blockers.contains(&session) {
                    return true;
                }
                next.extend(blockers.into_iter().filter(|blocker| seen.insert(*blocker)));
            }
        }
        false
    }

    /// A session has a lock no more.
    fn free(&mut self, session: u64, lock: Lock) {
        if let Some(holders) = self.held.get_mut(&lock.key) {
            holders.remove(&(session, lock.mode, lock.life));
            if holders.is_empty() {
                self.held.remove(&lock.key);
            }
            self.wake(lock.key);
        }
    }

    fn stop_waiting(&mut self, place: u64) {
        if let Some(waiting) = self.waiting.remove(&place) {
            self.wake(waiting.key);
        }
    }

    /// Has those look again who wait for a lock.
    fn wake(&mut self, key: LockKey) {
        let waiting = self.waiting.values_mut().filter(|waiting| waiting.key == key);
        waiting.filter_map(|waiting| waiting.waker.take()).for_each(Waker::wake);
    }
}

impl SessionLocks {
    /// An execution begins: what an earlier one took that was given up is given back.
    pub fn begin(&self) {
        let mut own = self.own.lock();
        for (lock, times) in std::mem::take(&mut own.taken) {
            self.give_back(&mut own, lock, times);
        }
    }

    /// The execution is done, and what it took is kept.
    pub fn keep(&self) {
        self.own.lock().taken.clear();
        self.stop_waiting();
    }

    /// Takes a lock if it is free.
    ///
    /// # Errors
    /// 53200 when the session has too many.
    pub fn take(&self, lock: Lock) -> Result<bool, SqlError> {
        let mut own = self.own.lock();
        if !own.held.contains_key(&lock) {
            if own.held.len() >= MOST {
                let message = format!("a session can hold at most {MOST} advisory locks");
                return Err(SqlError::new(SqlState::OUT_OF_MEMORY, message)
                    .hint("Release some locks, or lock one row that represents all of them."));
            }
            let mut table = self.table.0.lock();
            let place = own.place.unwrap_or(u64::MAX);
            if !table.blockers(self.session, lock.key, lock.mode, place).is_empty() {
                return Ok(false);
            }
            table.held.entry(lock.key).or_default().insert((self.session, lock.mode, lock.life));
        }
        *own.held.entry(lock).or_default() += 1;
        *own.taken.entry(lock).or_default() += 1;
        Ok(true)
    }

    /// Takes a lock, or ends the statement to wait for it.
    ///
    /// # Errors
    /// As [`SessionLocks::take`]; 40P01 when waiting would never end, and 55P03, after which
    /// [`SessionLocks::poll_free`] says when to execute the statement again.
    pub fn take_or_wait(&self, lock: Lock) -> Result<(), SqlError> {
        if self.take(lock)? {
            return Ok(());
        }
        let mut own = self.own.lock();
        let mut table = self.table.0.lock();
        let place = *own.place.get_or_insert_with(|| table.number());
        let Lock { key, mode, .. } = lock;
        table.waiting.insert(place, Waiting { session: self.session, key, mode, waker: None });
        if table.is_deadlock(self.session) {
            table.stop_waiting(place);
            own.place = None;
            return Err(SqlError::new(SqlState::DEADLOCK_DETECTED, "deadlock detected")
                .hint("Take locks in the same order everywhere."));
        }
        Err(SqlError::new(
            SqlState::LOCK_NOT_AVAILABLE,
            "the advisory lock is held by another session",
        ))
    }

    /// Whether the last execution ended to wait for a lock.
    pub fn is_waiting(&self) -> bool {
        self.own.lock().place.is_some()
    }

    /// Ready when the lock that is waited for can be had.
    pub fn poll_free(&self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(place) = self.own.lock().place else { return Poll::Ready(()) };
        let mut table = self.table.0.lock();
        let Some(waiting) = table.waiting.get(&place) else { return Poll::Ready(()) };
        if table.blockers(self.session, waiting.key, waiting.mode, place).is_empty() {
            return Poll::Ready(());
        }
        if let Some(waiting) = table.waiting.get_mut(&place) {
            waiting.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Nobody waits any more, such as after a cancel request.
    pub fn stop_waiting(&self) {
        let place = self.own.lock().place.take();
        if let Some(place) = place {
            self.table.0.lock().stop_waiting(place);
        }
    }

    /// Frees a lock of the session's; false if it has none such.
    pub fn free(&self, lock: Lock) -> bool {
        let mut own = self.own.lock();
        if let Some(times) = own.taken.get_mut(&lock) {
            *times = times.saturating_sub(1);
        }
        self.give_back(&mut own, lock, 1)
    }

    fn give_back(&self, own: &mut Own, lock: Lock, times: u64) -> bool {
        let Some(held) = own.held.get_mut(&lock) else { return false };
        *held = held.saturating_sub(times);
        if *held == 0 {
            own.held.remove(&lock);
            self.table.0.lock().free(self.session, lock);
        }
        true
    }

    /// The transaction has ended, and with it what was taken for it.
    pub fn end_transaction(&self) {
        self.free_all(LockLife::Transaction);
    }

    /// Frees all locks that do not end with the transaction.
    pub fn free_all_of_session(&self) {
        self.free_all(LockLife::Session);
    }

    fn free_all(&self, life: LockLife) {
        let mut own = self.own.lock();
        let mut table = self.table.0.lock();
        own.taken.retain(|lock, _| lock.life != life);
        for (lock, _) in own.held.extract_if(|lock, _| lock.life == life) {
            table.free(self.session, lock);
        }
    }

    /// How long the locks live that it has.
    pub fn held(&self) -> Option<LockLife> {
        self.own.lock().held.keys().map(|lock| lock.life).max()
    }
}

impl Drop for SessionLocks {
    fn drop(&mut self) {
        self.stop_waiting();
        self.free_all(LockLife::Transaction);
        self.free_all(LockLife::Session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(number: i64, mode: LockMode) -> Lock {
        Lock { key: LockKey::One(number), mode, life: LockLife::Session }
    }

    fn is_free(session: &SessionLocks) -> bool {
        session.poll_free(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn exclusive_locks_exclude_and_shared_ones_do_not() {
        let locks = AdvisoryLocks::default();
        let (one, other) = (locks.session(), locks.session());
        assert!(one.take(lock(1, LockMode::Shared)).unwrap());
        assert!(other.take(lock(1, LockMode::Shared)).unwrap());
        assert!(!other.take(lock(1, LockMode::Exclusive)).unwrap());
        assert!(other.take(lock(2, LockMode::Exclusive)).unwrap());
        let two = Lock { key: LockKey::Two(0, 2), ..lock(2, LockMode::Exclusive) };
        assert!(one.take(two).unwrap());
        // As often as it was taken.
        assert!(other.take(lock(2, LockMode::Exclusive)).unwrap());
        assert!(other.free(lock(2, LockMode::Exclusive)));
        assert!(!one.take(lock(2, LockMode::Exclusive)).unwrap());
        assert!(other.free(lock(2, LockMode::Exclusive)));
        assert!(!other.free(lock(2, LockMode::Exclusive)));
        assert!(one.take(lock(2, LockMode::Exclusive)).unwrap());
    }

    #[test]
    fn who_waits_comes_before_who_came_later_and_gets_it_when_its_holder_is_gone() {
        let locks = AdvisoryLocks::default();
        let (one, other, late) = (locks.session(), locks.session(), locks.session());
        assert!(one.take(lock(1, LockMode::Shared)).unwrap());
        let refused = other.take_or_wait(lock(1, LockMode::Exclusive)).unwrap_err();
        assert_eq!(refused.state, SqlState::LOCK_NOT_AVAILABLE);
        assert!(other.is_waiting() && !is_free(&other));
        assert!(!late.take(lock(1, LockMode::Shared)).unwrap());
        assert!(one.take(lock(1, LockMode::Shared)).unwrap());
        drop(one);
        assert!(is_free(&other));
        other.begin();
        other.take_or_wait(lock(1, LockMode::Exclusive)).unwrap();
        other.keep();
        assert_eq!(other.held(), Some(LockLife::Session));
        assert!(!late.take(lock(1, LockMode::Shared)).unwrap());
    }

    #[test]
    fn what_an_execution_took_is_given_back_when_it_is_begun_anew() {
        let locks = AdvisoryLocks::default();
        let (one, other) = (locks.session(), locks.session());
        assert!(one.take(lock(1, LockMode::Exclusive)).unwrap());
        one.begin();
        assert!(other.take(lock(1, LockMode::Exclusive)).unwrap());
        assert_eq!(one.held(), None);
    }

    #[test]
    fn what_a_statement_freed_itself_is_not_given_back_twice() {
        let locks = AdvisoryLocks::default();
        let (one, other) = (locks.session(), locks.session());
        assert!(one.take(lock(1, LockMode::Exclusive)).unwrap());
        one.keep();
        assert!(one.take(lock(1, LockMode::Exclusive)).unwrap());
        assert!(one.free(lock(1, LockMode::Exclusive)));
        one.begin();
        assert!(!other.take(lock(1, LockMode::Exclusive)).unwrap());
    }

    #[test]
    fn the_end_of_a_transaction_frees_what_was_for_it() {
        let locks = AdvisoryLocks::default();
        let (one, other) = (locks.session(), locks.session());
        let short = Lock { life: LockLife::Transaction, ..lock(1, LockMode::Exclusive) };
        assert!(one.take(short).unwrap() && one.take(lock(2, LockMode::Exclusive)).unwrap());
        one.keep();
        one.end_transaction();
        assert!(other.take(short).unwrap());
        assert!(!other.take(lock(2, LockMode::Exclusive)).unwrap());
        one.free_all_of_session();
        assert_eq!(one.held(), None);
        assert!(other.take(lock(2, LockMode::Exclusive)).unwrap());
    }

    #[test]
    fn whoever_closes_a_ring_of_waiting_sessions_is_told() {
        let locks = AdvisoryLocks::default();
        let sessions = [locks.session(), locks.session(), locks.session()];
        for (number, session) in (0..).zip(&sessions) {
            assert!(session.take(lock(number, LockMode::Exclusive)).unwrap());
            session.keep();
        }
        let wait = |at: usize, number| {
            sessions[at].take_or_wait(lock(number, LockMode::Exclusive)).unwrap_err().state
        };
        assert_eq!(wait(0, 1), SqlState::LOCK_NOT_AVAILABLE);
        assert_eq!(wait(1, 2), SqlState::LOCK_NOT_AVAILABLE);
        assert_eq!(wait(2, 0), SqlState::DEADLOCK_DETECTED);
        assert!(!sessions[2].is_waiting());
    }
}
