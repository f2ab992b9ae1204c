//! The care for a shard, on the node that has its primary: its schema and its reference
//! tables follow shard 0, and rows of slots that belong elsewhere go there.

mod restore;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_db_wire::Cancellation;
use rung_sql::sharding::coordination::{RangeWanted, Request};
use rung_sql::sharding::{PARCEL_HEAD, ShareReport, SlotSet, Spread, spread_of};
use rung_sql::{Context, SqlError, SqlState};

use super::asking::{
    ask, held, log_entries, request, request_call, response, schema, statement_call, value, within,
};
use super::shard_name;
use super::unique::{ValueLocks, covers_all};
use crate::backend::{Backend, Operation, micros_since_2000};
use crate::shared::Shared;
use crate::users::Mark;

const DEFAULT_PARCEL_BYTES: usize = 256 << 10;
const MOST_SLOTS: u16 = 2048;
const LIMIT: Option<Duration> = Some(Duration::from_secs(60));
/// How often ranges are reserved during a move.
const RESERVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long writers of unique values may have to wait behind a reservation.
const RESERVE_WAIT: Duration = Duration::from_millis(200);

/// Where a shard is after a step.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Kept {
    pub slots: SlotSet,
    /// Slots whose rows are still to go elsewhere.
    pub misplaced: usize,
}

/// Takes care of one shard.
pub struct ShardKeeper {
    shared: Arc<Shared>,
    database: String,
    shard: u16,
    context: Context,
    shards: BTreeMap<u16, Backend>,
    /// Slots that are moved at once.
    at_once: u16,
    reserved: Option<Instant>,
    /// Whether the shard was found free of the damage that older versions could do.
    is_audited: bool,
    parcel_bytes: usize,
    given: usize,
    slots: SlotSet,
}

impl ShardKeeper {
    pub fn new(shared: Arc<Shared>, database: &str, shard: u16) -> Self {
        Self {
            shared,
            database: database.to_owned(),
            shard,
            context: Context { is_internal: true, ..Context::new(database, database) },
            shards: BTreeMap::new(),
            at_once: 1,
            reserved: None,
            is_audited: false,
            parcel_bytes: DEFAULT_PARCEL_BYTES,
            given: 0,
            slots: SlotSet::default(),
        }
    }

    /// The slots that the shard had in the last step. It serves them even if that step failed.
    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Sets about how many bytes move at once. Statements on these rows wait meanwhile.
    pub fn set_parcel_bytes(&mut self, bytes: usize) {
        self.parcel_bytes = bytes;
    }

    /// The number of slots that have left since the last call.
    pub fn take_given(&mut self) -> usize {
        std::mem::take(&mut self.given)
    }

    fn shard(&mut self, shard: u16) -> &mut Backend {
        let (shared, database) = (&self.shared, &self.database);
        self.shards.entry(shard).or_insert_with(|| {
            let (mark, cancellation) = (Arc::<Mark>::default(), Cancellation::default());
            Backend::new(shared.clone(), &shard_name(database, shard), mark, cancellation)
        })
    }

    async fn tell(&mut self, shard: u16, text: &str) -> Result<(), SqlError> {
        let context = self.context.clone();
        ask(self.shard(shard), &context, text, None, LIMIT).await.map(drop)
    }

    async fn request<T: serde::de::DeserializeOwned>(
        &mut self,
        shard: u16,
        message: &Request,
    ) -> Result<T, SqlError> {
        let context = self.context.clone();
        request(self.shard(shard), &context, message, LIMIT).await
    }

    async fn report(&mut self, shard: u16) -> Result<ShareReport, SqlError> {
        let context = self.context.clone();
        report(self.shard(shard), &context).await
    }

    async fn own_report(&mut self) -> Result<ShareReport, SqlError> {
        let own = self.report(self.shard).await?;
        self.slots = own.slots.parse().unwrap_or_default();
        Ok(own)
    }

    /// Does what is to be done next. `wanted` says which slots each shard should have.
    ///
    /// # Errors
    /// What a shard says against it; the next step tries again.
    pub fn step<'a>(
        &'a mut self,
        wanted: &'a BTreeMap<u16, SlotSet>,
    ) -> BoxFuture<'a, Result<Kept, SqlError>> {
        // Or other crates would compile once more all that a session can do.
        self.take_step(wanted).boxed()
    }

    async fn take_step(&mut self, wanted: &BTreeMap<u16, SlotSet>) -> Result<Kept, SqlError> {
        // For the defaults of new columns.
        let now = micros_since_2000();
        (self.context.statement_time, self.context.transaction_time) = (now, now);
        self.slots = SlotSet::default();
        let mut own = self.own_report().await?;
        if !own.has_begun {
            self.begin().await?;
            own = self.own_report().await?;
        }
        if !own.is_upgraded {
            self.request::<()>(self.shard, &Request::Upgrade).await?;
        }
        if self.continue_restore(wanted).await? {
            own = self.own_report().await?;
        }
        for (first, last, to) in &own.parcels {
            self.deliver(*first, *last, *to).await?;
            self.own_report().await?;
        }
        if self.shard != 0 && self.report(0).await?.changes > own.changes {
            self.follow(self.shard).await?;
        }
        self.audit().await?;
        let mut misplaced = 0;
        let mut next = None;
        for (shard, theirs) in wanted.iter().filter(|(shard, _)| **shard != self.shard) {
            let common = self.slots.common(theirs);
            misplaced += common.len();
            next = next.or(common.ranges().first().map(|range| (*shard, *range)));
        }
        // This needs all shards. After the move, it would delay the report of the moved slots.
        let is_due =
            misplaced == 0 || self.reserved.is_none_or(|at| at.elapsed() >= RESERVE_INTERVAL);
        if is_due {
            self.reserved = Some(Instant::now());
            // Without a range, inserts are slower but still correct.
            if let Err(error) = self.reserve_ranges(wanted).await {
                tracing::debug!(database = self.database, %error, "a range was not reserved");
            }
        }
        if let Some((to, (first, last))) = next {
            let last = last.min(first.saturating_add(self.at_once - 1));
            // Rows that have left are unavailable until they arrive.
            if !self.report(to).await?.has_begun {
                return Ok(Kept { slots: self.slots.clone(), misplaced });
            }
            self.tell(self.shard, &format!("RUNG SHARD GIVE {first} {last} {to}")).await?;
            self.slots.remove(first, last);
            let count = usize::from(last - first) + 1;
            self.given += count;
            let bytes = self.deliver(first, last, to).await?;
            let max = usize::from((self.at_once * 2).min(MOST_SLOTS));
            self.at_once = (count * self.parcel_bytes / bytes.max(1)).clamp(1, max) as u16;
            misplaced -= count;
        }
        if misplaced == 0 {
            // The slots may hold far more rows by the time of the next move.
            self.at_once = 1;
        }
        Ok(Kept { slots: self.slots.clone(), misplaced })
    }

    async fn begin(&mut self) -> Result<(), SqlError> {
        if self.shard == 0 {
            return self.tell(0, "RUNG SHARD BEGIN 0").await;
        }
        if !self.report(0).await?.has_begun {
            let what = "shard 0 is not initialized for sharding yet";
            return Err(SqlError::new(SqlState::CANNOT_CONNECT_NOW, what));
        }
        let context = self.context.clone();
        let (text, _) = schema(self.shard(0), &context).await?;
        let text = text.replace('\'', "''");
        self.tell(self.shard, &format!("RUNG SHARD BEGIN {} '{text}'", self.shard)).await
    }

    /// Brings a shard to the log position of shard 0.
    async fn follow(&mut self, shard: u16) -> Result<(), SqlError> {
        self.shard(0);
        self.shard(shard);
        let mut pair = self.shards.iter_mut().filter(|(it, _)| [0, shard].contains(it));
        let (Some((_, first)), Some((_, other))) = (pair.next(), pair.next()) else {
            return Ok(());
        };
        catch_up(first, other, &self.context, LIMIT).await
    }

    /// Repairs stale reference rows and reports hidden rows, until there are none.
    async fn audit(&mut self) -> Result<(), SqlError> {
        if self.is_audited || self.slots.is_empty() {
            return Ok(());
        }
        let first = self.report(0).await?;
        let is_compared = self.shard == 0
            || first.is_upgraded && self.compare_reference_tables(first.changes).await?;
        self.request::<()>(self.shard, &Request::Audit).await?;
        self.is_audited = is_compared;
        Ok(())
    }

    /// Copies reference tables that differ from those of shard 0. It does so only while both shards are
    /// at a log position, since older rows would undo acknowledged changes, and returns whether they
    /// were.
    async fn compare_reference_tables(&mut self, position: i64) -> Result<bool, SqlError> {
        let context = self.context.clone();
        let (_, catalog) = schema(self.shard(0), &context).await?;
        let is_reference = |it: &&Arc<_>| spread_of(it) == Some(Spread::Reference);
        let (mut is_compared, mut failure) = (true, None);
        for table in catalog.relations.values().filter(is_reference) {
            let text = format!("RUNG SHARD ROWS '{}'", table.name.replace('\'', "''"));
            let rows = value(self.shard(0), &context, &text).await?;
            if rows == value(self.shard(self.shard), &context, &text).await? {
                continue;
            }
            // It may depend on a table that comes later.
            match self.replace(rows, position).await {
                Ok(is_replaced) => is_compared &= is_replaced,
                Err(mut error) => {
                    let (table, cause) = (&table.name, &error.message);
                    error.message = format!("\"{table}\" cannot be copied from shard 0: {cause}");
                    failure = Some(error);
                }
            }
        }
        failure.map_or(Ok(is_compared), Err)
    }

    async fn replace(&mut self, rows: Bytes, position: i64) -> Result<bool, SqlError> {
        let context = self.context.clone();
        if self.report(0).await?.changes != position {
            return Ok(false);
        }
        let (lock, own) = (request_call(&context, &Request::Lock)?, self.shard(self.shard));
        let replaced = async {
            if response::<ShareReport>(&own.perform(held(lock), LIMIT).await?)?.changes != position
            {
                return Ok(false);
            }
            let replace = statement_call(&context, "RUNG SHARD REPLACE", Some(rows))?;
            own.perform(within(replace), LIMIT).await?;
            own.perform(Operation::Commit, LIMIT).await.map(|_| true)
        };
        let replaced = replaced.await;
        own.close_transaction().await;
        replaced
    }

    /// Reserves the next values of the shard's sequences, so that inserts need no other shard.
    async fn reserve_ranges(&mut self, shards: &BTreeMap<u16, SlotSet>) -> Result<(), SqlError> {
        for range in self.request::<Vec<RangeWanted>>(self.shard, &Request::RangesWanted).await? {
            let mut locks = ValueLocks::new(&self.shared, &self.database, Cancellation::default());
            let reserved = self.reserve(range, shards, &mut locks).await;
            for shard in shards.keys() {
                // If this fails, the fence is gone with the link or the primary.
                let _ = self.shard(*shard).perform(Operation::EndLocks, LIMIT).await;
            }
            locks.release().await;
            reserved?;
        }
        Ok(())
    }

    async fn reserve(
        &mut self,
        range: RangeWanted,
        shards: &BTreeMap<u16, SlotSet>,
        locks: &mut ValueLocks,
    ) -> Result<(), SqlError> {
        locks.lock_key(range.oid, RESERVE_WAIT).await?;
        let mut found: Vec<(String, Option<i64>)> = Vec::new();
        let fence = locks.key_fence(range.oid, RESERVE_WAIT)?;
        for shard in shards.keys() {
            self.shard(*shard).perform(fence.clone(), LIMIT).await?;
            found.push(self.request(*shard, &Request::Highest(range.clone())).await?);
        }
        if !covers_all(found.iter().map(|(slots, _)| slots.as_str())) {
            return Ok(());
        }
        let highest = found.iter().filter_map(|(_, highest)| *highest).max();
        let (context, reserve) = (self.context.clone(), Request::Reserve { range, highest });
        locks.confirm().await?;
        // The holder of this shard's writer may be waiting for the lock.
        request(self.shard(self.shard), &context, &reserve, Some(RESERVE_WAIT * 5)).await
    }

    /// Brings rows that have left to their new shard. Gives their bytes.
    async fn deliver(&mut self, first: u16, last: u16, to: u16) -> Result<usize, SqlError> {
        let context = self.context.clone();
        let text = format!("RUNG SHARD PARCEL {first}");
        let rows = value(self.shard(self.shard), &context, &text).await?;
        let (bytes, head) = (rows.len(), rows.slice(..PARCEL_HEAD.min(rows.len())));
        let changes = self.report(self.shard).await?.changes;
        match self.hand_over((first, last, to), changes, rows).await {
            // This shard missed a change before it packed the rows.
            Err(error) if error.state == SqlState::NEEDS_COORDINATION => {
                let recall = Request::Recall { first, head: head.to_vec(), changes };
                self.request::<()>(self.shard, &recall).await?;
                return self.own_report().await.map(|_| bytes);
            }
            taken => taken?,
        }
        let text = format!("RUNG SHARD SENT {first}");
        ask(self.shard(self.shard), &context, &text, Some(head), LIMIT).await?;
        Ok(bytes)
    }

    /// Has a shard take a parcel that was packed at a log position.
    pub(super) async fn hand_over(
        &mut self,
        (first, last, to): (u16, u16, u16),
        changes: i64,
        rows: Bytes,
    ) -> Result<(), SqlError> {
        let target = self.report(to).await?;
        if !target.has_begun {
            let message = format!("shard {to} has no schema yet");
            return Err(SqlError::new(SqlState::CANNOT_CONNECT_NOW, message));
        }
        let take = &format!("RUNG SHARD TAKE {first} {last} {changes}");
        let mut reset = None;
        if to != 0 && target.slots.is_empty() {
            // While shard 0 has all rows, it does not log changes of reference tables.
            reset = Some(Request::Reset(self.request(0, &Request::Snapshot).await?));
        } else if target.changes < changes {
            self.follow(to).await?;
        }
        match self.take(to, reset.as_ref(), take, rows.clone()).await {
            Err(error) if error.state == SqlState::UNDEFINED_COLUMN => {
                let adapt = Request::Adapt { parcel: STANDARD.encode(rows) };
                let rows = STANDARD.decode(self.request::<String>(0, &adapt).await?);
                self.take(to, reset.as_ref(), take, rows.map_err(|_| error)?.into()).await
            }
            taken => taken,
        }
    }

    async fn take(
        &mut self,
        to: u16,
        reset: Option<&Request>,
        take: &str,
        rows: Bytes,
    ) -> Result<(), SqlError> {
        let context = self.context.clone();
        let target = self.shard(to);
        let Some(reset) = reset else {
            return ask(target, &context, take, Some(rows), LIMIT).await.map(drop);
        };
        let taken = async {
            target.perform(held(request_call(&context, reset)?), LIMIT).await?;
            let take = within(statement_call(&context, take, Some(rows))?);
            match target.perform(take, LIMIT).await {
                Err(error) if error.state != SqlState::NEEDS_COORDINATION => Err(error),
                // A refusal of the parcel is final only once the new log position is committed.
                taken => target.perform(Operation::Commit, LIMIT).await.and(taken).map(drop),
            }
        };
        let taken = taken.await;
        target.close_transaction().await;
        taken
    }
}

async fn report(shard: &mut Backend, context: &Context) -> Result<ShareReport, SqlError> {
    response(&ask(shard, context, "RUNG SHARD SHARE", None, LIMIT).await?)
}

/// Applies on a shard what shard 0 has committed since, in one transaction.
pub(super) async fn catch_up(
    first: &mut Backend,
    other: &mut Backend,
    context: &Context,
    limit: Option<Duration>,
) -> Result<(), SqlError> {
    let own = report(other, context).await?;
    let message = match (own.has_begun, own.slots.is_empty()) {
        (false, _) => return Ok(()),
        (true, true) => Request::Reset(request(first, context, &Request::Snapshot, limit).await?),
        (true, false) => {
            let text = format!("RUNG SHARD CHANGES {}", own.changes);
            let entries = log_entries(&ask(first, context, &text, None, limit).await?)?;
            if entries.is_empty() {
                return Ok(());
            }
            Request::Follow { entries }
        }
    };
    request(other, context, &message, limit).await
}
