//! Chooses the replica from which a shard is recovered, and completes the recovery.

use std::collections::BTreeSet;
use std::fmt::Write;

use rung_api::soft::{CopyPosition, CopyState, SealedCopy};
use rung_proto::{Code, Failure, NodeId};

use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::{ShardRecord, State, StoreKind};

/// Takes a survivor once all have accepted the generation; until then what is waited
/// for.
pub(crate) fn choose(
    database: &str,
    shard: u32,
    generation: u64,
    state: &State,
    view: &View,
) -> Result<(String, Command), Progress> {
    let record = state.databases.get(database).and_then(|record| record.shards.get(&shard));
    let begun = record.and_then(|record| Some((record, record.recovery.as_ref()?)));
    let Some((record, recovery)) = begun.filter(|(_, recovery)| recovery.generation == generation)
    else {
        let what =
            format!("the recovery of {database}/{shard} to generation {generation} was aborted");
        return Err(Progress::Failed(Failure::new(Code::Precondition, what)));
    };
    let sealed = |node: &NodeId| {
        let sealed = view.copy(*node, record.group)?.sealed?;
        (sealed.generation == generation && view.is_up(*node)).then_some((*node, sealed))
    };
    let all: Vec<(NodeId, SealedCopy)> = recovery.survivors.iter().filter_map(sealed).collect();
    if all.len() < recovery.survivors.len() {
        let told: BTreeSet<NodeId> = all.iter().map(|(node, _)| *node).collect();
        let missing = recovery.survivors.difference(&told).map(|node| state.node_name(*node));
        let missing = missing.collect::<Vec<_>>().join(", ");
        return Err(Progress::Waiting(format!("not yet stopped: {missing}")));
    }
    let (node, fork) = take(&all, recovery.from, state).map_err(Progress::Failed)?;
    let command = Command::Database {
        database: database.to_owned(),
        change: DatabaseCommand::ChooseSurvivor { shard, generation, node, fork },
    };
    let CopyPosition { epoch, sequence, .. } = fork.committed;
    let mut note = format!("{} is the most advanced: {}", state.node_name(node), fork.end);
    if state.kind_of(record) != StoreKind::Postgres {
        let _ = write!(note, "; known to be on a quorum: batch {sequence} of epoch {epoch}");
    }
    Ok((note, command))
}

fn take(
    all: &[(NodeId, SealedCopy)],
    from: Option<NodeId>,
    state: &State,
) -> Result<(NodeId, SealedCopy), Failure> {
    let key = |(_, sealed): &&(NodeId, SealedCopy)| {
        (sealed.end.generation, sealed.last, sealed.end.sequence)
    };
    let best = all.iter().filter(|(_, sealed)| sealed.end.sequence > 0).max_by_key(key);
    let Some(best) = best else {
        return Err(Failure::new(Code::NoCandidate, "no surviving replica has any data"));
    };
    let seen = || {
        let each = all
            .iter()
            .map(|(node, sealed)| format!("{} is at {}", state.node_name(*node), sealed.end));
        each.collect::<Vec<_>>().join("; ")
    };
    let chosen = match from {
        None => best,
        Some(from) => all.iter().find(|(node, _)| *node == from).unwrap_or(best),
    };
    if key(&chosen) < key(&best) {
        let what =
            format!("the replica on {} is behind another replica", state.node_name(chosen.0));
        return Err(Failure::new(Code::SurvivorBehind, what)
            .because(seen())
            .next("recover again, without --from"));
    }
    let differs = |other: &&(NodeId, SealedCopy)| {
        key(other) == key(&chosen) && other.1.end.hash != chosen.1.end.hash
    };
    if from.is_none() && all.iter().any(|other| differs(&other)) {
        return Err(Failure::new(
            Code::Precondition,
            "two replicas are equally advanced but have diverged",
        )
        .because(seen())
        .next("recover again, and select a replica with --from"));
    }
    Ok(*chosen)
}

/// The new group exists once the node that was chosen leads it.
pub(super) fn recovered(number: u32, shard: &ShardRecord, view: &View) -> Option<DatabaseCommand> {
    let recovery = shard.recovery.as_ref()?;
    let (node, _) = recovery.chosen?;
    let copy = view.copy(node, recovery.group).filter(|_| view.is_up(node))?;
    let leads = copy.kind == rung_api::soft::CopyKind::Primary && copy.state == CopyState::Serving;
    let generation = recovery.generation;
    leads.then_some(DatabaseCommand::Recovered { shard: number, generation })
}
