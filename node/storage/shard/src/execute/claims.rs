//! The lock table of a primary: which transaction holds which [`Lock`], and which waits.
//!
//! Locks are freed when the writer commits, which is before snapshots show the commit. The table
//! therefore also retains the locks of recent commits, to recognize a snapshot that is too old.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_sql::Lock;
use tokio::sync::oneshot;

use crate::error::ShardError;

/// Resolves when its sender is dropped.
pub(crate) type Wakeup = oneshot::Receiver<()>;

/// How often a waiter checks its blockers. After this long, new requests also queue behind it, so
/// that a statement that needs many locks does not starve.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of settled entries whose locks are retained for older snapshots.
const RETAINED_ENTRIES: u64 = 16;

#[derive(Default)]
pub(crate) struct Claims(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// By key: the owners and their modes.
    holders: HashMap<u64, Vec<(u64, u16)>>,
    owners: HashMap<u64, Owner>,
    numbers: u64,
    /// The oldest first.
    requests: Vec<Request>,
    /// The locks of the writes in the open batch, their owners, and the waiters for its end.
    open: Vec<Lock>,
    committing: Vec<u64>,
    open_waiters: Vec<oneshot::Sender<()>>,
    /// The locks of commits, by the sequence of their entry.
    recent: VecDeque<(u64, Vec<Lock>)>,
    /// Entries up to this sequence are no longer in `recent`.
    forgotten: u64,
}

#[derive(Default)]
struct Owner {
    locks: Vec<Lock>,
    /// Its locks are only reservations for its next attempt, so they do not block the writer.
    is_autocommit: bool,
    is_overridden: bool,
    /// `None` during a statement.
    idle_since: Option<Instant>,
    aborted: Option<ShardError>,
}

/// It is granted as a whole.
struct Request {
    owner: u64,
    locks: Vec<Lock>,
    since: Instant,
    _wakeup: Option<oneshot::Sender<()>>,
}

/// Whether a snapshot shows the current version of some rows.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Visibility {
    Current,
    /// The snapshot predates the retained commits.
    Unknown,
    /// The entry with this sequence has changed one of them.
    ChangedAt(u64),
}

impl Claims {
    /// Adds an owner, which must be released.
    pub fn register(&self, is_autocommit: bool) -> u64 {
        let mut table = self.0.lock();
        table.numbers += 1;
        let number = table.numbers;
        table.owners.insert(number, Owner { is_autocommit, ..Owner::default() });
        number
    }

    pub fn release(&self, number: u64) {
        let mut table = self.0.lock();
        table.requests.retain(|request| request.owner != number);
        table.retain(number, &[]);
        table.owners.remove(&number);
    }

    /// Frees all locks of an owner except those in `locks`.
    pub fn retain(&self, number: u64, locks: &[Lock]) {
        self.0.lock().retain(number, locks);
    }

    /// Marks the start of a statement.
    ///
    /// # Errors
    /// The reason why the transaction has lost its locks.
    pub fn enter(&self, number: u64) -> Result<(), ShardError> {
        let mut table = self.0.lock();
        let owner = table.owners.get_mut(&number).ok_or(ShardError::Lost)?;
        owner.idle_since = None;
        owner.aborted.clone().map_or(Ok(()), Err)
    }

    /// Marks the end of a statement, and withdraws its request.
    pub fn leave(&self, number: u64) {
        let mut table = self.0.lock();
        table.requests.retain(|request| request.owner != number);
        table.owners.entry(number).and_modify(|owner| owner.idle_since = Some(Instant::now()));
    }

    /// Grants the locks, or queues the request and returns false.
    pub fn request(&self, number: u64, locks: &[Lock]) -> bool {
        let mut table = self.0.lock();
        let since = Instant::now();
        let is_free = table.may_grant(number, locks, since);
        match is_free {
            true => table.grant(number, locks),
            false => table.requests.push(Request {
                owner: number,
                locks: locks.to_vec(),
                since,
                _wakeup: None,
            }),
        }
        is_free
    }

    /// Returns `None` once the owner's request is granted. After it has waited for `max_idle`,
    /// blockers that were idle for as long are aborted.
    ///
    /// # Errors
    /// [`ShardError::Deadlock`], or as [`Claims::enter`].
    pub fn poll(&self, number: u64, max_idle: Duration) -> Result<Option<Wakeup>, ShardError> {
        let mut table = self.0.lock();
        let position = |table: &Table| table.requests.iter().position(|it| it.owner == number);
        if let Some(at) = position(&table) {
            let Request { locks, since, .. } = &table.requests[at];
            let is_idle = |owner: &u64| {
                let idle_since = table.owners.get(owner).and_then(|owner| owner.idle_since);
                idle_since.is_some_and(|idle_since| idle_since.max(*since).elapsed() >= max_idle)
            };
            for owner in Vec::from_iter(table.blockers(number, locks, false).filter(is_idle)) {
                table.abort(owner, ShardError::TransactionTooLong(max_idle));
            }
            table.grant_requests();
        }
        let Some(at) = position(&table) else {
            return table
                .owners
                .get(&number)
                .and_then(|it| it.aborted.clone())
                .map_or(Ok(None), Err);
        };
        let awaited = table.awaited_by(number);
        if awaited.contains(&number) {
            let mut requests = table.requests.iter();
            let waived = requests.position(|it| awaited.contains(&it.owner) && table.may_waive(it));
            table.requests.remove(waived.unwrap_or(at));
            if waived.is_none() {
                return Err(ShardError::Deadlock);
            }
            drop(table);
            return self.poll(number, max_idle);
        }
        let (sender, wakeup) = oneshot::channel();
        table.requests[at]._wakeup = Some(sender);
        Ok(Some(wakeup))
    }

    /// Records the transaction that holds the writer, whose locks its commit frees.
    pub fn set_writer(&self, number: u64) {
        self.0.lock().committing = vec![number];
    }

    /// The transaction that holds the writer was aborted while its client is idle.
    pub fn abort_writer(&self, why: &ShardError) {
        let mut table = self.0.lock();
        for owner in std::mem::take(&mut table.committing) {
            table.abort(owner, why.clone());
        }
    }

    /// Grants locks to the transaction that holds the writer, unless it has to wait.
    pub fn take_on_writer(&self, number: u64, locks: &[Lock], can_wait: bool) -> bool {
        let mut table = self.0.lock();
        let passes = table.pass(number, locks, can_wait);
        if passes {
            table.grant(number, locks);
        }
        passes
    }

    /// The locks that an owner's deferred foreign keys need at commit.
    pub fn deferred(&self, number: u64) -> Vec<Lock> {
        let table = self.0.lock();
        let locks = table.owners.get(&number).into_iter().flat_map(|owner| &owner.locks);
        locks.filter_map(|lock| lock.at_commit()).collect()
    }

    /// Checks a member of a batch, and adds it to the open batch if it `is_kept`. Returns false if
    /// it has to wait.
    pub fn admit(
        &self,
        number: Option<u64>,
        locks: &[Lock],
        is_kept: bool,
        can_wait: bool,
    ) -> bool {
        let mut table = self.0.lock();
        let passes = table.pass(number.unwrap_or(0), locks, can_wait);
        if passes && is_kept {
            table.open.extend(locks);
            table.committing.extend(number);
        }
        passes
    }

    /// The end of the open batch, if that has changed one of these rows.
    pub fn end_of_batch(&self, locks: &[Lock]) -> Option<Wakeup> {
        let mut table = self.0.lock();
        conflict(locks, &table.open).then(|| {
            let (sender, wakeup) = oneshot::channel();
            table.open_waiters.push(sender);
            wakeup
        })
    }

    /// For a snapshot at the sequence `seen`.
    pub fn visibility(&self, locks: &[Lock], seen: u64) -> Visibility {
        let table = self.0.lock();
        let mut unseen = table.recent.iter().rev().take_while(|(sequence, _)| *sequence > seen);
        match unseen.find(|(_, committed)| conflict(locks, committed)) {
            Some((sequence, _)) => Visibility::ChangedAt(*sequence),
            None if seen < table.forgotten => Visibility::Unknown,
            None => Visibility::Current,
        }
    }

    /// The writer has rolled back.
    pub fn drop_open(&self) {
        let mut table = self.0.lock();
        (table.open, table.committing, table.open_waiters) = Default::default();
    }

    /// The writer has committed. `sequence` is that of its entry, unless it changed no page.
    pub fn commit(&self, sequence: Option<u64>, settled: u64) {
        let mut table = self.0.lock();
        let mut locks = std::mem::take(&mut table.open);
        for number in std::mem::take(&mut table.committing) {
            locks.extend(table.owners.get(&number).into_iter().flat_map(|owner| &owner.locks));
            table.retain(number, &[]);
        }
        table.open_waiters.clear();
        let Some(sequence) = sequence else { return };
        while let Some((first, _)) =
            table.recent.pop_front_if(|(first, _)| *first + RETAINED_ENTRIES <= settled)
        {
            table.forgotten = table.forgotten.max(first);
        }
        // Later entries were rolled back.
        while table.recent.pop_back_if(|(last, _)| *last > sequence).is_some() {}
        match table.recent.back_mut() {
            Some((last, earlier)) if *last == sequence => earlier.append(&mut locks),
            _ => table.recent.push_back((sequence, locks)),
        }
    }

    /// The commits after this sequence have changed nothing.
    pub fn forget_after(&self, sequence: u64) {
        self.0.lock().recent.retain(|(entry, _)| *entry <= sequence);
    }

    /// The replica's role has changed. If it was the primary, all transactions are lost.
    pub fn forget(&self, was_primary: bool) {
        self.drop_open();
        let mut table = self.0.lock();
        table.recent.clear();
        if was_primary {
            table.requests.clear();
            for owner in Vec::from_iter(table.owners.keys().copied()) {
                table.abort(owner, ShardError::Lost);
            }
        }
    }

    /// Whether a write that could not wait has ignored one of the owner's locks.
    pub fn is_overridden(&self, number: u64) -> bool {
        self.0.lock().owners.get(&number).is_none_or(|owner| owner.is_overridden)
    }
}

fn conflict(wanted: &[Lock], held: &[Lock]) -> bool {
    wanted.iter().any(|lock| held.iter().any(|it| it.key == lock.key && lock.waits_for(it.modes)))
}

impl Table {
    fn is_autocommit(&self, number: u64) -> bool {
        self.owners.get(&number).is_some_and(|owner| owner.is_autocommit)
    }

    fn blockers(
        &self,
        number: u64,
        locks: &[Lock],
        is_on_writer: bool,
    ) -> impl Iterator<Item = u64> {
        let holders = locks.iter().flat_map(|lock| {
            let holders = self.holders.get(&lock.key).into_iter().flatten();
            holders.filter(|(_, modes)| lock.waits_for(*modes)).map(|(owner, _)| *owner)
        });
        holders.filter(move |it| *it != number && !(is_on_writer && self.is_autocommit(*it)))
    }

    /// Whether the writer may proceed. If it cannot wait, it overrides its blockers.
    fn pass(&mut self, number: u64, locks: &[Lock], can_wait: bool) -> bool {
        let blockers = Vec::from_iter(self.blockers(number, locks, true));
        for blocker in blockers.iter().filter(|_| !can_wait) {
            self.owners.entry(*blocker).and_modify(|owner| owner.is_overridden = true);
        }
        blockers.is_empty() || !can_wait
    }

    fn may_grant(&self, number: u64, locks: &[Lock], since: Instant) -> bool {
        let has_priority = |other: &Request| {
            other.since + POLL_INTERVAL <= since
                && since.elapsed() < POLL_INTERVAL
                && conflict(&other.locks, locks)
                && !self.blockers(other.owner, &other.locks, false).any(|it| it == number)
        };
        self.blockers(number, locks, self.is_autocommit(number)).next().is_none()
            && !self.requests.iter().any(has_priority)
    }

    /// Whether a statement that has changed nothing can stop waiting, to resolve a deadlock.
    fn may_waive(&self, request: &Request) -> bool {
        let is_free = |lock| self.blockers(request.owner, &[lock], false).next().is_none();
        let holds_nothing = |lock: Lock| lock.is_probe() || lock.modes == Lock::INTENT;
        request.locks.iter().all(|it| it.is_waivable() || holds_nothing(*it) && is_free(*it))
    }

    fn grant(&mut self, number: u64, locks: &[Lock]) {
        let Some(owner) = self.owners.get_mut(&number) else { return };
        for lock in locks.iter().filter(|lock| !lock.is_probe()) {
            let holders = self.holders.entry(lock.key).or_default();
            match holders.iter_mut().find(|(holder, _)| *holder == number) {
                Some((_, modes)) if *modes & lock.modes == lock.modes => continue,
                Some((_, modes)) => *modes |= lock.modes,
                None => holders.push((number, lock.modes)),
            }
            owner.locks.push(*lock);
        }
    }

    fn grant_requests(&mut self) {
        let mut at = 0;
        while let Some(request) = self.requests.get(at) {
            if self.may_grant(request.owner, &request.locks, request.since) {
                let request = self.requests.remove(at);
                self.grant(request.owner, &request.locks);
            } else {
                at += 1;
            }
        }
    }

    fn retain(&mut self, number: u64, locks: &[Lock]) {
        let Some(owner) = self.owners.get_mut(&number).filter(|it| !it.locks.is_empty()) else {
            return;
        };
        let held = std::mem::take(&mut owner.locks);
        // A part of a lock would not keep others out, but could make them wait in a cycle.
        let is_held = |lock: &Lock| {
            let mut holders = self.holders.get(&lock.key).into_iter().flatten();
            holders.any(|(holder, modes)| *holder == number && modes & lock.modes == lock.modes)
        };
        let kept = Vec::from_iter(locks.iter().copied().filter(is_held));
        for Lock { key, .. } in &held {
            let Some(holders) = self.holders.get_mut(key) else { continue };
            holders.retain(|(holder, _)| *holder != number);
            if holders.is_empty() {
                self.holders.remove(key);
            }
        }
        self.grant(number, &kept);
        self.grant_requests();
    }

    fn abort(&mut self, number: u64, why: ShardError) {
        self.owners.entry(number).and_modify(|owner| owner.aborted = Some(why));
        self.retain(number, &[]);
    }

    /// The owners that one waits for, also through others.
    fn awaited_by(&self, number: u64) -> HashSet<u64> {
        let (mut next, mut seen) = (vec![number], HashSet::new());
        while let Some(owner) = next.pop() {
            for request in self.requests.iter().filter(|request| request.owner == owner) {
                next.extend(
                    self.blockers(owner, &request.locks, false).filter(|it| seen.insert(*it)),
                );
            }
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Duration = Duration::from_secs(3600);

    fn update(key: u64) -> [Lock; 1] {
        [Lock { key, modes: Lock::UPDATE }]
    }

    fn is_granted(claims: &Claims, number: u64) -> bool {
        claims.poll(number, NEVER).unwrap().is_none()
    }

    #[test]
    fn waiters_are_granted_in_order_and_nothing_remains() {
        let claims = Claims::default();
        let owners = [(); 3].map(|()| claims.register(false));
        assert_eq!(owners.map(|it| claims.request(it, &update(1))), [true, false, false]);
        claims.release(owners[0]);
        assert!(is_granted(&claims, owners[1]) && !is_granted(&claims, owners[2]));
        claims.release(owners[1]);
        assert!(is_granted(&claims, owners[2]));
        claims.release(owners[2]);
        let table = claims.0.lock();
        assert!(table.holders.is_empty() && table.owners.is_empty() && table.requests.is_empty());
    }

    #[test]
    fn the_request_that_closes_a_cycle_fails() {
        let claims = Claims::default();
        let owners = [(); 3].map(|()| claims.register(false));
        assert!(owners.iter().all(|it| claims.request(*it, &update(*it))));
        for pair in owners.windows(2) {
            assert!(!claims.request(pair[0], &update(pair[1])) && !is_granted(&claims, pair[0]));
        }
        assert!(!claims.request(owners[2], &update(owners[0])));
        assert_eq!(claims.poll(owners[2], NEVER).err(), Some(ShardError::Deadlock));
    }

    #[test]
    fn a_statement_that_needs_other_modes_after_its_wait_causes_no_deadlock() {
        let claims = Claims::default();
        let [first, second] = [(); 2].map(|()| claims.register(false));
        let [kept, inserted] = [Lock::NO_KEY_UPDATE, Lock::INSERTED]
            .map(|modes| [Lock { key: 1, modes: modes | Lock::WRITTEN }]);
        assert!(claims.request(first, &kept) && !claims.request(second, &kept));
        claims.retain(first, &inserted);
        assert!(!claims.request(first, &inserted) && is_granted(&claims, second));
        claims.retain(second, &inserted);
        assert!(!claims.request(second, &inserted) && is_granted(&claims, first));
    }

    #[test]
    fn autocommit_writes_that_have_waited_share_a_batch() {
        let claims = Claims::default();
        let holder = claims.register(false);
        let waiters = [(); 2].map(|()| claims.register(true));
        assert!(claims.request(holder, &update(1)));
        assert!(waiters.iter().all(|it| !claims.request(*it, &update(1))));
        claims.release(holder);
        assert!(waiters.iter().all(|it| is_granted(&claims, *it)));
        assert!(claims.admit(None, &update(1), true, true));
        assert!(!claims.request(claims.register(false), &update(1)));
    }

    #[test]
    fn a_new_request_queues_behind_a_starving_one_unless_it_blocks_that() {
        let claims = Claims::default();
        let [holder, bulk, newcomer] = [(); 3].map(|()| claims.register(false));
        assert!(claims.request(holder, &update(1)));
        assert!(!claims.request(bulk, &[update(1), update(2), update(3)].concat()));
        claims.0.lock().requests[0].since -= POLL_INTERVAL;
        assert!(!claims.request(newcomer, &update(2)));
        assert!(claims.request(holder, &update(3)));
    }

    #[test]
    fn a_snapshot_must_include_the_last_commit_that_locked_the_row() {
        let claims = Claims::default();
        let owner = claims.register(false);
        assert!(claims.request(owner, &update(1)));
        assert!(claims.admit(Some(owner), &update(2), true, true));
        assert!(claims.end_of_batch(&update(2)).is_some());
        claims.commit(Some(5), 4);
        for key in [1, 2] {
            assert_eq!(claims.visibility(&update(key), 4), Visibility::ChangedAt(5));
            assert_eq!(claims.visibility(&update(key), 5), Visibility::Current);
        }
        assert_eq!(claims.visibility(&update(3), 4), Visibility::Current);
        claims.commit(Some(100), 99);
        assert_eq!(claims.visibility(&update(3), 4), Visibility::Unknown);
    }
}
