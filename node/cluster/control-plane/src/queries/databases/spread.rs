//! Whether the rows of a database are on the shards that they belong to.

use rung_api::soft::ShardStatus;
use rung_proto::{Code, Failure};

use super::missing_votes::{self, MissingVotes};
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::{SLOTS, SlotRanges, State, StoreKind};

/// What the primaries of a database's shards say of their rows.
pub fn shards_told<'v>(database: &'v str, view: &'v View) -> impl Iterator<Item = &'v ShardStatus> {
    let up = view.soft.values().filter(|told| view.is_up(told.node));
    up.flat_map(|told| &told.shards).filter(move |shard| shard.database == database)
}

/// Slots as a primary tells them: `0-4095 8192`.
fn told_slots(shard: &ShardStatus) -> impl Iterator<Item = (u16, u16)> {
    shard.slots.split_whitespace().filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some((first.parse().ok()?, last.parse().ok()?))
    })
}

/// How many slots are on the shards that they belong to.
pub(crate) fn slots_in_place(database: &str, state: &State, view: &View) -> u64 {
    let Some(record) = state.databases.get(database) else { return 0 };
    let wanted = record.slots_by_shard();
    let in_place = |(number, ranges): (&u32, &SlotRanges)| {
        let told = shards_told(database, view).find(|told| told.shard == *number);
        let told: Vec<_> = told.into_iter().flat_map(told_slots).collect();
        let common = |(first, last): &(u16, u16)| {
            let both = told.iter().map(|told| (*first.max(&told.0), *last.min(&told.1)));
            both.filter(|(first, last)| first <= last)
                .map(|(first, last)| u64::from(last - first) + 1)
                .sum::<u64>()
        };
        ranges.iter().map(common).sum::<u64>()
    };
    wanted.iter().map(in_place).sum()
}

/// Why these changes have to wait: with a shard its rows are gone.
pub(crate) fn rows_that_would_go(
    changes: &[Command],
    state: &State,
    view: &View,
) -> Option<String> {
    changes.iter().find_map(|change| {
        let Command::Database { database, change: DatabaseCommand::DropShard { shard } } = change
        else {
            return None;
        };
        // On PostgreSQL, the step before has removed the shard from Citus, which needs it empty.
        let record = state.databases.get(database).filter(|it| it.kind != StoreKind::Postgres)?;
        record.shards.get(shard)?;
        match shards_told(database, view).find(|told| told.shard == *shard) {
            // A shard also reports no slots if it cannot read its file, or if rows are in transit.
            Some(told) if told.slots.is_empty() => {
                let missing =
                    u64::from(SLOTS).saturating_sub(slots_in_place(database, state, view));
                (missing > 0).then(|| format!("{missing} slots have not reached the other shards"))
            }
            Some(_) => Some(format!("shard {shard} still has rows")),
            None => Some(format!("shard {shard} has no primary to confirm that it is empty")),
        }
    })
}

/// The wait of a split that has not assigned any slots yet: for the schema, and then for votes.
///
/// A new shard starts with one voter, whose loss would take the moved rows with it. A rollback does
/// not need the new shard, which may never get a primary again.
pub(crate) fn new_shards_ready(
    database: &str,
    undoing: bool,
    state: &State,
    view: &View,
) -> Result<Progress, MissingVotes> {
    let progress = slots_placed(database, state, view);
    let Some(record) = state.databases.get(database) else { return Ok(progress) };
    let wanted = record.slots_by_shard();
    let mut new = record.shards.iter().filter(|it| wanted.get(it.0).is_none_or(Vec::is_empty));
    match progress {
        _ if undoing && new.any(|(_, shard)| view.serving_primary(shard.group).is_none()) => {
            Ok(Progress::Reached)
        }
        Progress::Reached if !undoing => new
            .filter_map(|(_, shard)| missing_votes::of_shard(record, shard, state, view))
            .min_by_key(|missing| !missing.is_pending)
            .map_or(Ok(Progress::Reached), Err),
        progress => Ok(progress),
    }
}

pub(crate) fn slots_placed(database: &str, state: &State, view: &View) -> Progress {
    let Some(record) = state.databases.get(database) else {
        return Progress::Failed(Failure::new(Code::NotFound, format!("{database} was removed")));
    };
    let (mut left, wanted) = (0, record.slots_by_shard());
    for number in record.shards.keys() {
        let Some(told) = shards_told(database, view).find(|told| told.shard == *number) else {
            return Progress::Waiting(format!("shard {number} has no primary yet"));
        };
        if let Some(why) = &told.problem {
            return match told.is_refused {
                true => Progress::Failed(
                    Failure::new(Code::Precondition, format!("{database} cannot be sharded"))
                        .because(why)
                        .next("`ctl shard ls` shows how its tables are distributed"),
                ),
                false => Progress::Waiting(format!("shard {number}: {why}")),
            };
        }
        if told.is_compacting {
            return Progress::Waiting(format!("shard {number} is being compacted"));
        }
        let ranges = wanted.get(number).into_iter().flatten();
        let ranges = ranges.map(|(first, last)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        });
        if told.slots != ranges.collect::<Vec<_>>().join(" ") {
            left += told.misplaced.max(1);
        }
    }
    match left {
        0 => Progress::Reached,
        left => Progress::Waiting(format!("{left} of 16384 slots left to move")),
    }
}

#[cfg(test)]
mod tests;
