//! Plans for databases whose rows are spread over shards.

use std::collections::BTreeMap;

use rung_api::ShardChange;
use rung_proto::{Code, Failure};

use super::databases::{database_subject, find_database, find_shard};
use super::{Planned, STEP_MS};
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::{DatabaseRecord, MAX_SHARDS, SLOTS, State, StoreKind, ranges};

pub(super) fn change(
    name: &str,
    change: &ShardChange,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let database = find_database(Some(name), state)?;
    if !database.kind.is_sql() || database.is_inactive() {
        return Err(Failure::new(Code::Precondition, format!("{name} is not a database in use"))
            .next("`ctl db ls` lists the databases"));
    }
    if *change == (ShardChange::Merge { shard: 0 }) {
        let what = "shard 0 holds the unsharded tables and cannot be removed";
        return Err(Failure::new(Code::Precondition, what).next("specify another shard"));
    }
    if database.kind == StoreKind::Postgres {
        return super::citus::change(database, change, state, view);
    }
    let owners = database.slot_owners();
    match change {
        ShardChange::Split { shard } => {
            let new = next(database)?;
            let wanted = match shard {
                Some(shard) => {
                    find_shard(database, *shard)?;
                    halved(owners, *shard, new)
                }
                None => evened(owners, &numbers(database, Some(new), None)),
            };
            let from = shard.map_or_else(|| "all shards".to_owned(), |it| format!("shard {it}"));
            let summary = format!("split {name}: move rows from {from} to shard {new}");
            Ok(Some(with_new(database, &[new], &wanted, summary)))
        }
        ShardChange::Isolate { slot } => {
            let new = next(database)?;
            let mut wanted = owners;
            let place = wanted.get_mut(usize::from(*slot)).ok_or_else(|| {
                Failure::new(Code::Usage, format!("slots are numbered from 0 to {}", SLOTS - 1))
            })?;
            *place = new;
            let summary = format!("move slot {slot} of {name} to the dedicated shard {new}");
            Ok(Some(with_new(database, &[new], &wanted, summary)))
        }
        ShardChange::Merge { shard } => merge(database, *shard, owners),
        ShardChange::Enable
        | ShardChange::Distribute(_)
        | ShardChange::Schemas
        | ShardChange::Undo
        | ShardChange::IsolateKey(_) => {
            Err(Failure::new(Code::Precondition, "this change needs a PostgreSQL database")
                .because(format!("{name} uses the embedded engine"))
                .next("set shard keys with `ctl shard key`, then run `ctl shard split`"))
        }
    }
}

/// Adds shards until there are `count`. On PostgreSQL it adds one.
pub(crate) fn split_into(
    name: &str,
    count: u32,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let database = find_database(Some(name), state)?;
    let missing = (count as usize).saturating_sub(database.shards.len());
    if missing == 0 {
        return Ok(None);
    }
    if database.kind != StoreKind::Database || database.is_inactive() {
        return change(name, &ShardChange::Split { shard: None }, state, view);
    }
    let new = Vec::from_iter((next(database)?..MAX_SHARDS).take(missing));
    let before = database.slot_owners();
    let slots = |owners: &[u32], shard: u32| owners.iter().filter(|it| **it == shard).count();
    // An isolated key keeps its shard to itself.
    let shards = database.shards.keys().chain(&new).copied();
    let shards = Vec::from_iter(shards.filter(|shard| slots(&before, *shard) != 1));
    let mut wanted = before.clone();
    let shared = Vec::from_iter(wanted.iter_mut().filter(|owner| shards.contains(owner)));
    let even = evened(shared.iter().map(|owner| **owner).collect(), &shards);
    shared.into_iter().zip(even).for_each(|(owner, shard)| *owner = shard);
    Ok(Some(with_new(database, &new, &wanted, format!("split {name} into {count} shards"))))
}

fn merge(database: &DatabaseRecord, shard: u32, owners: Vec<u32>) -> Result<Planned, Failure> {
    let name = &database.name;
    find_shard(database, shard)?;
    let left = numbers(database, None, Some(shard));
    let mut wanted = owners;
    let count = wanted.iter().filter(|owner| **owner == shard).count();
    let theirs = wanted.iter_mut().filter(|owner| **owner == shard);
    // In pieces that belong together, so that there are few ranges.
    theirs.enumerate().for_each(|(turn, owner)| *owner = left[turn * left.len() / count]);
    let change = DatabaseCommand::DropShard { shard };
    let drop = Command::Database { database: name.clone(), change };
    let steps = vec![
        moved(name),
        StepRecord::new(format!("remove shard {shard}"), Work::Apply(vec![drop]), STEP_MS),
    ];
    Ok(Some(NewOperation {
        kind: "shard-merge".to_owned(),
        summary: format!("merge shard {shard} of {name} into the others"),
        result: format!("shard {shard} of {name} was merged into the remaining shards"),
        subjects: vec![database_subject(name)],
        initial: vec![set_slots(name, &wanted)],
        steps,
        compensation: Vec::new(),
    }))
}

pub(super) fn next(database: &DatabaseRecord) -> Result<u32, Failure> {
    // A restore can add shards without advancing the counter.
    let unused = database.shards.last_key_value().map_or(1, |(last, _)| last + 1);
    let new = database.next_shard.max(unused);
    match new < MAX_SHARDS {
        true => Ok(new),
        false => {
            let what = format!("{} has used all {MAX_SHARDS} shard numbers", database.name);
            Err(Failure::new(Code::Precondition, what)
                .next("no more shards can be added to this database"))
        }
    }
}

fn numbers(database: &DatabaseRecord, new: Option<u32>, gone: Option<u32>) -> Vec<u32> {
    let numbers = database.shards.keys().copied().filter(|shard| Some(*shard) != gone);
    numbers.chain(new).collect()
}

/// Gives the new shard every other slot of one.
fn halved(mut owners: Vec<u32>, shard: u32, new: u32) -> Vec<u32> {
    let count = owners.iter().filter(|owner| **owner == shard).count();
    let theirs = owners.iter_mut().filter(|owner| **owner == shard);
    theirs.skip(count - count / 2).for_each(|owner| *owner = new);
    owners
}

/// Gives each shard as many slots as the others, and moves no more of them than that needs.
fn evened(mut owners: Vec<u32>, shards: &[u32]) -> Vec<u32> {
    let each = owners.len() / shards.len();
    let mut more = owners.len() % shards.len();
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    owners.iter().for_each(|owner| *counts.entry(*owner).or_default() += 1);
    let mut room = Vec::new();
    for shard in shards {
        let has = counts.get(shard).copied().unwrap_or(0);
        let extra = usize::from(more > 0 && has > each);
        more -= extra;
        room.push((*shard, each + extra));
    }
    // What is left over goes to those who have least.
    for place in room.iter_mut().rev().take(more) {
        place.1 += 1;
    }
    let mut kept: BTreeMap<u32, usize> = room.iter().copied().collect();
    let mut free = Vec::new();
    for (slot, owner) in owners.iter().enumerate() {
        match kept.get_mut(owner).filter(|left| **left > 0) {
            Some(left) => *left -= 1,
            None => free.push(slot),
        }
    }
    let takers = kept.into_iter().flat_map(|(shard, left)| std::iter::repeat_n(shard, left));
    free.into_iter().zip(takers).for_each(|(slot, shard)| owners[slot] = shard);
    owners
}

fn set_slots(name: &str, owners: &[u32]) -> Command {
    let change = DatabaseCommand::SetSlots { slots: ranges(owners) };
    Command::Database { database: name.to_owned(), change }
}

fn moved(name: &str) -> StepRecord {
    let work = Work::SlotsPlaced { database: name.to_owned() };
    StepRecord::new("wait until all rows are on their assigned shards", work, STEP_MS)
}

/// Adds shards, and moves the rows to the new owners of their slots.
fn with_new(
    database: &DatabaseRecord,
    new: &[u32],
    owners: &[u32],
    summary: String,
) -> NewOperation {
    let name = &database.name;
    let command = |change| Command::Database { database: name.clone(), change };
    let serves = Work::DatabaseServes { database: name.clone() };
    let apply = |what: &str, command| StepRecord::new(what, Work::Apply(vec![command]), STEP_MS);
    let added = match new {
        [shard] => format!("shard {shard}"),
        _ => "each new shard".to_owned(),
    };
    let steps = vec![
        StepRecord::new(format!("wait for {added}"), serves, STEP_MS),
        StepRecord {
            name: format!("wait until {added} has the schema and reference tables"),
            ..moved(name)
        },
        apply(&format!("assign slots to {added}"), set_slots(name, owners)),
        moved(name),
    ];
    let restore = set_slots(name, &database.slot_owners());
    let mut compensation =
        vec![apply("restore the previous slot assignment", restore), moved(name)];
    let drops = new.iter().map(|&shard| command(DatabaseCommand::DropShard { shard }));
    compensation.extend(drops.map(|drop| apply("remove the new shard", drop)));
    NewOperation {
        kind: "shard-split".to_owned(),
        summary,
        result: format!("{added} was added to {name}"),
        subjects: vec![database_subject(name)],
        initial: new.iter().map(|&shard| command(DatabaseCommand::AddShard { shard })).collect(),
        steps,
        compensation,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(owners: &[u32]) -> Vec<usize> {
        let most = owners.iter().max().copied().unwrap_or(0);
        (0..=most).map(|shard| owners.iter().filter(|owner| **owner == shard).count()).collect()
    }

    #[test]
    fn a_new_shard_gets_its_part_of_all_and_nothing_else_moves() {
        let mut owners = vec![0; usize::from(SLOTS)];
        for new in 1..9u32 {
            let shards: Vec<u32> = (0..=new).collect();
            let next = evened(owners.clone(), &shards);
            let moved = owners.iter().zip(&next).filter(|(old, new)| old != new);
            assert!(moved.clone().all(|(_, to)| *to == new), "{new}");
            let counts = counts(&next);
            assert_eq!(moved.count(), counts[new as usize]);
            let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most - least <= 1, "{counts:?}");
            owners = next;
        }
    }

    #[test]
    fn half_of_one_shard_is_half_of_its_slots() {
        let owners: Vec<u32> = (0..101).map(|slot| slot % 2).collect();
        assert_eq!(counts(&halved(owners, 1, 2)), [51, 25, 25]);
        assert_eq!(counts(&halved(vec![0], 0, 1)), [1]);
    }
}
