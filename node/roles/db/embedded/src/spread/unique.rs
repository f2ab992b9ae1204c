//! Unique constraints that do not contain the shard key.
//!
//! A statement first runs on its own shard, which reports the values that it wrote. The session
//! locks these values on shard 0 until its transaction ends, and then searches the other shards.
//! Of two transactions that write the same value, the second therefore finds the row of the first.
//!
//! Those locks are lost with the primary of shard 0, while a commit on another shard may still
//! succeed. Before it searches, the session therefore takes a second lock, the *fence*, on every
//! shard. On the transaction's own shard, a failover that ends the fence ends the transaction too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_db_wire::Cancellation;
use rung_sql::sharding::coordination::{
    Checks, Coordination, Datum, OnConflict, Probed, Request, UniqueValues, may_be_moot,
};
use rung_sql::sharding::{SLOTS, SlotSet};
use rung_sql::{Context, SqlError, SqlState};

use super::asking::{alone, request, request_call, response, statement_call, within};
use super::writing::{coordinated, try_again};
use super::{Hands, LOOK};
use crate::backend::{Answer, Backend, Call, Operation};
use crate::shared::Shared;

/// The first number of the advisory lock on a whole key. Those on values add the key's OID.
const LOCK_CLASS: u32 = 0x5255_4e47;
/// The same for fences. It leaves room for the OIDs that are added to `LOCK_CLASS`.
const FENCE_CLASS: u32 = 0x6255_4e47;
/// A transaction that writes more values locks the whole key instead.
const MAX_VALUE_LOCKS: usize = 4000;
const LOCKS_PER_QUERY: usize = 200;
/// How long a statement waits for locks and other shards. It may hold its shard's writer, which
/// the other transaction may need: an autocommit statement soon rolls back and tries again.
const AUTOCOMMIT_WAIT: Duration = Duration::from_millis(500);
const TRANSACTION_WAIT: Duration = Duration::from_secs(8);
/// The timeout of a request that does not wait for other transactions.
const REQUEST_TIMEOUT: Option<Duration> = Some(Duration::from_secs(30));
/// Executions of one `ON CONFLICT DO NOTHING`, each of which skips more rows.
const MAX_ROUNDS: usize = 8;
/// A savepoint number that no client's transaction reaches.
const SAVEPOINT: usize = 1 << 20;

/// Advisory locks on unique values, in a session of their own on shard 0.
pub(super) struct ValueLocks {
    backend: Backend,
    context: Context,
    held: usize,
    /// The OIDs of the keys that are locked as a whole.
    whole_keys: BTreeSet<u32>,
    /// The shards on which the session may hold fences.
    fenced: BTreeSet<u16>,
}

impl ValueLocks {
    pub fn new(shared: &Arc<Shared>, database: &str, cancellation: Cancellation) -> Self {
        let backend = Backend::new(Arc::clone(shared), database, Arc::default(), cancellation);
        let context = Context::new(database, database);
        Self { backend, context, held: 0, whole_keys: BTreeSet::new(), fenced: BTreeSet::new() }
    }

    /// Waits until no transaction is writing values of a key, and keeps new ones from it.
    pub async fn lock_key(&mut self, oid: u32, wait: Duration) -> Result<(), SqlError> {
        self.select(&lock_call("lock", LOCK_CLASS, oid), wait).await?;
        self.whole_keys.insert(oid);
        Ok(())
    }

    /// The operation that takes the fence of a whole key on a shard, until `EndLocks`.
    pub fn key_fence(&self, oid: u32, wait: Duration) -> Result<Operation, SqlError> {
        lock_operation(&self.context, &lock_call("lock", FENCE_CLASS, oid), wait)
    }

    async fn lock_values(&mut self, key: &UniqueValues, wait: Duration) -> Result<(), SqlError> {
        let count = key.hashes().len();
        if self.held + count > MAX_VALUE_LOCKS {
            return self.lock_key(key.oid, wait).await;
        }
        self.held += count;
        for list in self.select_lists(LOCK_CLASS, key) {
            self.select(&list, wait).await?;
        }
        Ok(())
    }

    /// The select lists that lock these values in one class of locks.
    fn select_lists(&self, class: u32, key: &UniqueValues) -> Vec<String> {
        if self.whole_keys.contains(&key.oid) {
            return vec![lock_call("lock", class, key.oid)];
        }
        let mut calls = vec![lock_call("lock_shared", class, key.oid)];
        let class = class.wrapping_add(key.oid);
        calls.extend(key.hashes().into_iter().map(|hash| lock_call("lock", class, hash)));
        calls.chunks(LOCKS_PER_QUERY).map(|calls| calls.join(", ")).collect()
    }

    /// Fails if the locks were lost with the primary of shard 0.
    pub async fn confirm(&mut self) -> Result<(), SqlError> {
        match self.held {
            0 if self.backend.lock_life().is_none() => Ok(()),
            _ => self.select("1", TRANSACTION_WAIT).await,
        }
    }

    pub async fn release(&mut self) {
        self.held = 0;
        self.whole_keys.clear();
        if self.backend.lock_life().is_some() {
            // If this fails, the locks are gone with the link or the primary.
            let _ = self.backend.perform(Operation::EndLocks, REQUEST_TIMEOUT).await;
        }
    }

    async fn select(&mut self, list: &str, wait: Duration) -> Result<(), SqlError> {
        let lock = lock_operation(&self.context, list, wait)?;
        self.backend.perform(lock, REQUEST_TIMEOUT).await.map(drop).map_err(as_conflict)
    }
}

fn lock_operation(context: &Context, list: &str, wait: Duration) -> Result<Operation, SqlError> {
    let call = statement_call(context, &format!("SELECT {list}"), None)?;
    Ok(Operation::Lock { call, in_transaction: true, patience: Some(wait) })
}

/// Reports a lock timeout as an error that clients retry.
fn as_conflict(error: SqlError) -> SqlError {
    match error.state {
        SqlState::LOCK_NOT_AVAILABLE => {
            try_again("another transaction is writing the same unique value")
        }
        _ => error,
    }
}

/// The highest bits are dropped, which leaves positive values of `integer`.
fn lock_call(function: &str, class: u32, object: u32) -> String {
    format!(
        "pg_advisory_xact_{function}({}, {})",
        class & (u32::MAX >> 1),
        object & (u32::MAX >> 1)
    )
}

/// Whether every slot is in exactly one of the sets, so that no row was in transit.
pub(super) fn covers_all<'a>(sets: impl Iterator<Item = &'a str>) -> bool {
    let (mut all, mut count) = (SlotSet::default(), 0);
    for slots in sets.filter_map(|slots| slots.parse::<SlotSet>().ok()) {
        count += slots.len();
        slots.ranges().iter().for_each(|(first, last)| all.insert(*first, *last));
    }
    count == usize::from(SLOTS) && all.len() == count
}

/// Values of one key that another shard has.
struct Conflict {
    oid: u32,
    is_arbiter: bool,
    shard: u16,
    probed: Probed,
}

impl Hands {
    /// Executes a write on a shard and checks its unique values on the others. It leaves the
    /// transaction open; after an error the caller must roll the statement back.
    pub(super) async fn write_unique(
        &mut self,
        call: &Call,
        mut shard: u16,
        is_autocommit: bool,
        limit: Option<Duration>,
    ) -> Result<Answer, SqlError> {
        let wait = if is_autocommit { AUTOCOMMIT_WAIT } else { TRANSACTION_WAIT };
        let has_savepoint = self.shard(shard).has_transaction();
        if has_savepoint {
            self.shard(shard).perform(Operation::Savepoint(SAVEPOINT), limit).await?;
        }
        let mut coordination = Coordination::default();
        for _ in 0..MAX_ROUNDS {
            let done = self.run_held(shard, coordinated(call, coordination.clone()), limit).await;
            let (mut answer, violation) = match done {
                // It stands only if the row does not conflict on another shard.
                Err(error) if may_be_moot(&error) && !coordination.is_redirected => {
                    let trial = Coordination { is_trial: true, ..coordination.clone() };
                    (self.run_held(shard, coordinated(call, trial), limit).await?, Some(error))
                }
                done => (done?, None),
            };
            let checks = Checks::detach(&mut answer.complete)?;
            let conflicts = self.find_conflicts(&checks.values, shard, &call.context, wait).await?;
            // As in PostgreSQL, a row that ON CONFLICT handles violates no other constraint.
            let handled = conflicts.iter().find(|conflict| conflict.is_arbiter);
            if let (None, Some(violation)) = (handled, violation) {
                return Err(violation);
            }
            match (handled, checks.on_conflict, conflicts.first()) {
                (_, _, None) => {
                    if has_savepoint {
                        self.shard(shard).perform(Operation::Release(SAVEPOINT), limit).await?;
                    }
                    return Ok(answer);
                }
                (Some(_), OnConflict::Skip, _) => coordination.skip.extend(skipped(&conflicts)),
                (Some(conflict), OnConflict::UpdateOne, _)
                    if is_autocommit && !coordination.is_redirected =>
                {
                    self.shard(shard).close_transaction().await;
                    (shard, coordination.is_redirected) = (conflict.shard, true);
                    continue;
                }
                (Some(_), OnConflict::UpdateOne | OnConflict::Update, _)
                    if !coordination.is_redirected =>
                {
                    return Err(SqlError::not_supported(
                        "ON CONFLICT DO UPDATE of a row on another shard in a transaction, with \
                         several rows or with a subquery",
                        "Upsert one row as a statement of its own, or add the shard key to the \
                         unique constraint.",
                    ));
                }
                (_, _, Some(conflict)) => return Err(conflict.probed.violation()),
            }
            let undo =
                if has_savepoint { Operation::RollbackTo(SAVEPOINT) } else { Operation::Rollback };
            self.shard(shard).perform(undo, limit).await?;
        }
        Err(try_again("the inserted values conflict with other rows at each attempt"))
    }

    /// Locks values that were written on one shard, and returns those that others have.
    async fn find_conflicts(
        &mut self,
        keys: &[UniqueValues],
        own: u16,
        context: &Context,
        wait: Duration,
    ) -> Result<Vec<Conflict>, SqlError> {
        let mut conflicts = Vec::new();
        for key in keys {
            let locks = self.coordinator.locks.get_or_insert_with(|| {
                Box::new(ValueLocks::new(&self.shared, &self.database, self.cancellation.clone()))
            });
            locks.lock_values(key, wait).await?;
            for (shard, probed) in self.probe(key, own, context, wait).await? {
                if !probed.found.is_empty() {
                    conflicts.push(Conflict {
                        oid: key.oid,
                        is_arbiter: key.is_arbiter,
                        shard,
                        probed,
                    });
                }
            }
        }
        Ok(conflicts)
    }

    /// Takes the fences of values that are locked on shard 0. Returns the shards that granted
    /// them, and the error of one that is unavailable, which matters only if that has slots.
    async fn fence(
        &mut self,
        key: &UniqueValues,
        wait: Duration,
    ) -> Result<(Vec<u16>, Option<SqlError>), SqlError> {
        let (mut shards, mut failure) = (self.shards(), None);
        let Some(locks) = &mut self.coordinator.locks else { return Ok((shards, None)) };
        locks.fenced.extend(&shards);
        let (lists, context) = (locks.select_lists(FENCE_CLASS, key), locks.context.clone());
        let fatal =
            [SqlState::LOCK_NOT_AVAILABLE, SqlState::QUERY_CANCELED, SqlState::ADMIN_SHUTDOWN];
        for list in lists {
            let lock = lock_operation(&context, &list, wait)?;
            let jobs = shards.drain(..).map(|shard| (shard, lock.clone())).collect();
            for (shard, locked) in self.on_shards(jobs, REQUEST_TIMEOUT).await {
                match locked {
                    Ok(_) => shards.push(shard),
                    Err(error) if fatal.contains(&error.state) => return Err(as_conflict(error)),
                    Err(error) => failure = Some(error),
                }
            }
        }
        Ok((shards, failure))
    }

    /// Releases the fences first, so that the next holder of a lock need not wait for them.
    pub(super) async fn release_values(&mut self) {
        let Some(mut locks) = self.coordinator.locks.take() else { return };
        let fenced = std::mem::take(&mut locks.fenced).into_iter();
        // If this fails, the fences are gone with the link or the primary.
        self.on_shards(fenced.map(|it| (it, Operation::EndLocks)).collect(), REQUEST_TIMEOUT).await;
        locks.release().await;
        self.coordinator.locks = Some(locks);
    }

    /// Searches the other shards, once none of them may generate the values any more.
    pub(super) async fn probe(
        &mut self,
        key: &UniqueValues,
        own: u16,
        context: &Context,
        wait: Duration,
    ) -> Result<Vec<(u16, Probed)>, SqlError> {
        let (oid, until) = (key.oid, Instant::now() + wait);
        let search = request_call(context, &Request::Probe { oid, values: key.values.clone() })?;
        // The own shard has checked its rows, and only reports its slots.
        let slots = request_call(context, &Request::Probe { oid, values: Vec::new() })?;
        loop {
            let call = |shard| Arc::clone(if shard == own { &slots } else { &search });
            let (shards, mut failure) = self.fence(key, wait).await?;
            let jobs = shards.into_iter().map(|it| (it, self.probing(it, call(it)))).collect();
            let mut all = Vec::new();
            for (shard, answer) in self.on_shards(jobs, REQUEST_TIMEOUT).await {
                match answer.and_then(|answer| response::<Probed>(&answer)) {
                    Ok(probed) => all.push((shard, probed)),
                    // It does not matter if the shard has no slots.
                    Err(error) => failure = Some(error),
                }
            }
            let reserved = all.iter().find_map(|(shard, it)| Some((*shard, it.reserved?)));
            if let Some((shard, value)) = reserved {
                self.release_value(shard, oid, value, context, wait).await?;
            } else if covers_all(all.iter().map(|(_, probed)| probed.slots.as_str())) {
                return Ok(all);
            } else if Instant::now() < until {
                tokio::time::sleep(LOOK).await;
            } else {
                let failure = failure.filter(|error| error.state != SqlState::INTERNAL);
                return Err(
                    failure.unwrap_or_else(|| try_again("rows are in transit between shards"))
                );
            }
        }
    }

    /// A transaction that holds all shards must see its own schema on them.
    fn probing(&mut self, shard: u16, call: Arc<Call>) -> Operation {
        let holds_shards = self.coordinator.broadcast.is_some() || self.coordinator.is_loading;
        match holds_shards && self.shard(shard).has_transaction() {
            true => within(call),
            false => alone(call),
        }
    }

    pub(super) async fn release_value(
        &mut self,
        shard: u16,
        oid: u32,
        value: i64,
        context: &Context,
        wait: Duration,
    ) -> Result<(), SqlError> {
        if self.coordinator.is_loading && self.shard(shard).has_transaction() {
            // Only a higher value is still reserved after a release.
            self.coordinator.released.insert((shard, oid), value);
        }
        let (backend, release) = (self.shard(shard), &Request::Release { oid, value });
        let released = match backend.has_transaction() {
            true => {
                let release = within(request_call(context, release)?);
                backend.perform(release, Some(wait)).await.map(drop)
            }
            false => request(backend, context, release, Some(wait)).await,
        };
        // Whether or not it was released, the client's statement has not been committed.
        released.map_err(|error| try_again(&format!("shard {shard} is busy: {}", error.message)))
    }
}

fn skipped(conflicts: &[Conflict]) -> BTreeSet<(u32, Vec<Datum>)> {
    let handled = conflicts.iter().filter(|conflict| conflict.is_arbiter);
    handled.flat_map(|it| it.probed.found.iter().map(|value| (it.oid, value.clone()))).collect()
}
