//! Sends the spooled rows of a COPY to their shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use rung_sql::sharding::SlotSet;
use rung_sql::{SqlError, SqlState};

use super::{ShardedCopy, not_alone};
use crate::backend::{Answer, Open, Operation};
use crate::spread::writing::try_again;
use crate::spread::{Hands, LOOK, PATIENCE, Retries, elsewhere, merged_away, moved_away};

/// Bytes that are sent to all shards together in one round.
const ROUND_BYTES: usize = 512 << 10;
const MAX_LOADS: usize = 3;

/// The shards that receive rows, each with the slots of its rows.
pub(super) type Targets = BTreeMap<u16, SlotSet>;

impl Hands {
    /// Loads all rows without committing. Returns the shards if there are several; the
    /// transaction on a single shard continues like any other.
    pub(super) async fn load(
        &mut self,
        copy: &ShardedCopy,
        limit: Option<Duration>,
    ) -> Result<Option<Targets>, SqlError> {
        self.lock_unique_keys(copy).await?;
        let slots = copy.rows.slots();
        let is_alone =
            !self.has_transaction() && matches!(copy.open, Open::Writer { savepoints: 0, .. });
        let mut retries = Retries::new(limit, Instant::now());
        loop {
            let loaded = match self.targets(&slots) {
                Ok(targets) if targets.len() == 1 => {
                    self.load_one(copy, &targets, limit).await.map(|()| None)
                }
                Ok(targets) if is_alone => {
                    self.load_several(copy, &targets, limit).await.map(|()| Some(targets))
                }
                Ok(_) => Err(not_alone()),
                Err(error) => Err(error),
            };
            if !loaded.as_ref().is_err_and(|error| error.state == SqlState::ROWS_ELSEWHERE) {
                return loaded;
            }
            if !is_alone || !retries.allows_another(Instant::now()) {
                return Err(moved_away());
            }
            if let Some(shard) = self.open_at.take() {
                self.shard(shard).close_transaction().await;
            }
            self.wait_for_directory().await;
        }
    }

    pub(super) async fn wait_for_directory(&mut self) {
        let _ = tokio::time::timeout(LOOK, self.directory.changed()).await;
    }

    /// Groups slots by their shards. A COPY without rows still begins a transaction on one.
    pub(super) fn targets(&self, slots: &[u16]) -> Result<Targets, SqlError> {
        let mut ranges: BTreeMap<u16, Vec<String>> = BTreeMap::new();
        for slot in slots {
            let shard = self.owner(*slot).ok_or_else(elsewhere)?;
            ranges.entry(shard).or_default().push(slot.to_string());
        }
        if ranges.is_empty() {
            ranges.insert(self.open_at.unwrap_or(0), Vec::new());
        }
        let set = |slots: Vec<String>| slots.join(" ").parse().unwrap_or_default();
        Ok(ranges.into_iter().map(|(shard, slots)| (shard, set(slots))).collect())
    }

    async fn load_one(
        &mut self,
        copy: &ShardedCopy,
        targets: &Targets,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        for shard in targets.keys() {
            let begin = Operation::CopyIn { call: Arc::clone(&copy.call), open: copy.open };
            self.open_here(*shard, begin, limit).await.map_err(|it| merged_away(*shard, it))?;
        }
        self.send_rows(copy, targets, limit).await
    }

    /// After an error no shard has a transaction open.
    ///
    /// A shard must release a reserved value durably before another one commits a row with it.
    /// If only one shard has released values, it commits first. Several would each have to be
    /// first, so they release them outside the load, which is then repeated.
    pub(super) async fn load_several(
        &mut self,
        copy: &ShardedCopy,
        targets: &Targets,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        for _ in 0..MAX_LOADS {
            self.coordinator.released.clear();
            self.load_each(copy, targets, limit).await?;
            if targets.keys().filter(|shard| self.has_released(**shard)).count() <= 1 {
                return Ok(());
            }
            self.roll_back_copy(targets).await;
            for ((shard, oid), value) in std::mem::take(&mut self.coordinator.released) {
                self.release_value(shard, oid, value, &copy.call.context, PATIENCE).await?;
            }
        }
        Err(try_again("the shards keep reserving the ids of the copied rows"))
    }

    pub(super) fn has_released(&self, shard: u16) -> bool {
        self.coordinator.released.keys().any(|(it, _)| *it == shard)
    }

    async fn load_each(
        &mut self,
        copy: &ShardedCopy,
        targets: &Targets,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let loaded = async {
            // Writers are taken in ascending order, so two loads cannot deadlock.
            for shard in targets.keys() {
                let open = Open::Writer { savepoints: 0, repeatable: false };
                let begin = Operation::CopyIn { call: Arc::clone(&copy.call), open };
                let begun = self.shard(*shard).perform(begin, limit).await;
                begun.map_err(|error| merged_away(*shard, error))?;
            }
            self.send_rows(copy, targets, limit).await
        };
        let loaded = loaded.await;
        if loaded.is_err() {
            self.roll_back_copy(targets).await;
        }
        loaded
    }

    /// Every shard takes part in every round, so that none times out as idle.
    async fn send_rows(
        &mut self,
        copy: &ShardedCopy,
        targets: &Targets,
        limit: Option<Duration>,
    ) -> Result<(), SqlError> {
        let (header, trailer) = copy.split.header_and_trailer();
        let mut pieces: Vec<Vec<u8>> = vec![header; targets.len()];
        let (mut reader, mut is_last) = (copy.rows.reader(), false);
        while !is_last {
            let mut bytes = 0;
            while bytes < ROUND_BYTES && !is_last {
                let Some(row) = reader.next_row()? else {
                    pieces.iter_mut().for_each(|piece| piece.extend_from_slice(&trailer));
                    is_last = true;
                    break;
                };
                if let Some(target) = targets.values().position(|slots| slots.contains(row.slot)) {
                    pieces[target].extend_from_slice(row.record);
                }
                bytes += row.record.len();
            }
            let data = pieces.iter_mut().map(|piece| Bytes::from(std::mem::take(piece)));
            let sent = self.on_each(targets, data.map(Operation::CopyData), limit).await;
            first_error(copy, targets, sent)?;
            self.check_unique_values(copy, targets, limit).await?;
        }
        let ended = self.on_each(targets, std::iter::repeat(Operation::CopyDone), limit).await;
        first_error(copy, targets, ended)
    }

    /// Performs one operation on each shard concurrently. Results are in the order of `targets`.
    pub(super) async fn on_each(
        &mut self,
        targets: &Targets,
        operations: impl Iterator<Item = Operation>,
        limit: Option<Duration>,
    ) -> Vec<Result<Answer, SqlError>> {
        for shard in targets.keys() {
            self.shard(*shard);
        }
        let all = std::iter::once((&0, &mut self.first)).chain(&mut self.others);
        let mut performing = Vec::new();
        for ((_, backend), operation) in
            all.filter(|(shard, _)| targets.contains_key(shard)).zip(operations)
        {
            performing.push(backend.perform(operation, limit));
        }
        join_all(performing).await
    }
}

/// The first error of a round, with the line that the row has in the client's data.
fn first_error(
    copy: &ShardedCopy,
    targets: &Targets,
    results: Vec<Result<Answer, SqlError>>,
) -> Result<(), SqlError> {
    for (slots, result) in targets.values().zip(results) {
        let Err(mut error) = result else { continue };
        copy.split.renumber(&mut error, |number| {
            let (mut reader, mut seen) = (copy.rows.reader(), 0);
            loop {
                let row = reader.next_row().ok()??;
                seen += u64::from(slots.contains(row.slot));
                if seen == number {
                    return Some(row.line);
                }
            }
        });
        return Err(error);
    }
    Ok(())
}
