//! The plan of a new generation of a database whose majority is lost.

use rung_api::Consent;
use rung_proto::{Code, Failure, NodeId};

use super::databases::{find_database, find_shard, shard_subject};
use super::{Planned, STEP_MS, find_node};
use crate::queries::databases::recovery::{Copies, missing_consent};
use crate::queries::lifecycle::starting_member;
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::{DatabaseRecord, ShardRecord, State};

/// How long the copy of a large database may take.
const FOUND_MS: u64 = 3_600_000;

/// The number of shards that a message names.
const MAX_LISTED: usize = 20;

pub(super) fn recover(
    database: &str,
    shard: u32,
    from: Option<&str>,
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let database = find_database(Some(database), state)?;
    let from = from.map(|name| find_node(name, state).map(|node| node.id)).transpose()?;
    recover_shard(database, shard, from, consent, state, view)
}

/// Recovers every shard that has lost its majority, and names those without a surviving replica.
pub(super) fn recover_all(
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let mut planned = recover_surviving(consent, state, view)?;
    let lost = without_majority(state, view).filter(|(_, _, copies)| copies.survivors.is_empty());
    let lost: Vec<String> =
        lost.map(|(store, number, _)| format!("{}/{number}", store.name)).collect();
    if !lost.is_empty() {
        let what = format!("no replica of {} is reachable", listed(&lost, ", "));
        let next = "start a node that has a replica, or restore a backup";
        match &mut planned {
            Some(new) => new.result = format!("{}, but {what}; {next}", new.result),
            None => return Err(Failure::new(Code::NoCandidate, what).next(next)),
        }
    }
    Ok(planned)
}

/// One operation for all shards that have lost their majority and have a surviving replica.
pub(super) fn recover_surviving(
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let (mut names, mut losses, mut parts) = (Vec::new(), Vec::new(), Vec::new());
    for (store, number, copies) in without_majority(state, view) {
        let name = format!("{}/{number}", store.name);
        if copies.survivors.is_empty() {
            check_opened(&name, &store.shards[&number], state, view)?;
            continue;
        }
        match recover_shard(store, number, None, consent, state, view) {
            Err(failure) if failure.code == Code::DataLoss => {
                losses.push(format!("{name}: {}", failure.why))
            }
            planned => parts.extend(planned?),
        }
        names.push(name);
    }
    let names = listed(&names, ", ");
    if !losses.is_empty() {
        return Err(Failure::new(Code::DataLoss, format!("recovering {names} may lose data"))
            .because(listed(&losses, ". "))
            .next(missing_consent(consent)));
    }
    let Some(mut new) = parts.into_iter().reduce(joined) else { return Ok(None) };
    // The shards recover concurrently. A database serves only when all its shards do.
    new.steps.sort_by_key(|step| match step.work {
        Work::ChooseSurvivor { .. } => 0,
        Work::Recovered { .. } => 1,
        _ => 2,
    });
    new.summary = format!("recover {names}, accepting a loss of data");
    new.result = format!("recovered {names}");
    Ok(Some(new))
}

fn check_opened(
    name: &str,
    shard: &ShardRecord,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let Some(node) = starting_member(shard, state, view) else { return Ok(()) };
    let what = format!("{} is still opening its replica of {name}", state.node_name(node));
    Err(Failure::new(Code::Unreachable, what)
        .because("a recovery without that replica could lose more data than necessary")
        .next("retry in a minute"))
}

/// Includes the shards whose recovery was interrupted.
fn without_majority<'a>(
    state: &'a State,
    view: &'a View,
) -> impl Iterator<Item = (&'a DatabaseRecord, u32, Copies)> {
    state.databases.values().flat_map(move |store| {
        store.shards.iter().filter_map(move |(number, shard)| {
            let copies = Copies::of(shard, state, view);
            let is_lost = shard.founded && (copies.majority_is_lost() || shard.recovery.is_some());
            is_lost.then_some((store, *number, copies))
        })
    })
}

fn listed(items: &[String], separator: &str) -> String {
    match items.split_at(items.len().min(MAX_LISTED)) {
        (all, []) => all.join(separator),
        (first, rest) => format!("{} and {} more", first.join(separator), rest.len()),
    }
}

pub(super) fn joined(mut first: NewOperation, then: NewOperation) -> NewOperation {
    first.subjects.extend(then.subjects);
    first.initial.extend(then.initial);
    first.steps.extend(then.steps);
    first
}

/// Recovers from the survivor that has the most, or from the one that was named.
pub(super) fn recover_shard(
    database: &DatabaseRecord,
    number: u32,
    from: Option<NodeId>,
    consent: Consent,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let shard = find_shard(database, number)?;
    let name = format!("{}/{number}", database.name);
    let copies = Copies::of(shard, state, view);
    if !copies.majority_is_lost() && shard.recovery.is_none() {
        let what = format!("a majority of the replicas of {name} is reachable");
        return Err(Failure::new(Code::MajorityReachable, what)
            .because(copies.seen(state))
            .next("recovery is unnecessary; `ctl doctor` shows why the database is unavailable"));
    }
    check_opened(&name, shard, state, view)?;
    let survivor = copies.choose(from, state)?;
    let taken = state.node_name(survivor.node);
    if !(consent.data_loss && consent.fenced) {
        let what = format!("recovering {name} from the replica on {taken} may lose data");
        return Err(Failure::new(Code::DataLoss, what)
            .because(format!("{}; {}", copies.loss(survivor), copies.seen(state)))
            .next(missing_consent(consent)));
    }
    Ok(Some(operation(&database.name, number, shard, &copies, from, state)))
}

fn operation(
    database: &str,
    number: u32,
    shard: &ShardRecord,
    copies: &Copies,
    from: Option<NodeId>,
    state: &State,
) -> NewOperation {
    let begun = shard.recovery.as_ref().map_or(0, |recovery| recovery.generation);
    let generation = shard.generation.max(begun) + 1;
    let survivors: Vec<NodeId> = copies.survivors.iter().map(|survivor| survivor.node).collect();
    let names = survivors.iter().map(|node| state.node_name(*node)).collect::<Vec<_>>().join(", ");
    let begin = DatabaseCommand::BeginRecovery {
        shard: number,
        generation,
        survivors: survivors.into_iter().collect(),
        from,
    };
    let database = || database.to_owned();
    let step = |name: String, work, budget| StepRecord::new(name, work, budget);
    NewOperation {
        kind: "db-recover".to_owned(),
        summary: format!(
            "recover {}/{number} as generation {generation} from {names}, accepting a loss of data",
            database()
        ),
        result: format!("{}/{number} was recovered as generation {generation}", database()),
        subjects: vec![shard_subject(&database(), number)],
        initial: vec![Command::Database { database: database(), change: begin }],
        steps: vec![
            step(
                format!(
                    "stop generation {} of {}/{number} on {names}, and find the most advanced \
                     replica",
                    shard.generation,
                    database()
                ),
                Work::ChooseSurvivor { database: database(), shard: number, generation },
                STEP_MS,
            ),
            step(
                format!(
                    "create generation {generation} of {}/{number} from that replica",
                    database()
                ),
                Work::Recovered { database: database(), shard: number, generation },
                FOUND_MS,
            ),
            step(
                format!("wait for the new primary of {}/{number}", database()),
                Work::DatabaseServes { database: database() },
                STEP_MS,
            ),
        ],
        compensation: Vec::new(),
    }
}
