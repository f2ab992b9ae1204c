//! A new generation of a shard when a majority of its copies is lost for good.
//!
//! Every survivor accepts the generation before one of them is taken: from then on
//! it takes no part in its old group, whose majority can therefore only come from
//! copies that the operator has vouched for to be off. So nothing that was
//! acknowledged with a survivor's help can be missing from what is taken.

use std::collections::BTreeSet;

use rung_api::Consent;
use rung_api::soft::{CopyState, CopyStatus, LogPlace, SealedCopy};
use rung_proto::{Code, Failure, NodeId};

use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::{ShardRecord, State, StoreKind};

/// The copies of a shard as far as they can be seen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copies {
    /// Those that can be reached and are sound, with what they have.
    pub survivors: Vec<Survivor>,
    /// Who votes in the group, as the survivor that has the most says.
    pub voters: BTreeSet<NodeId>,
    /// The other voters, and the last batch that each was known to have, if one was.
    pub lost: Vec<(NodeId, Option<u64>)>,
    /// The number of surviving voters that take no part in elections.
    pub abstaining: usize,
    /// They are servers of PostgreSQL, which count bytes of their log and no batches.
    pub on_postgres: bool,
}

/// A copy that can be reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Survivor {
    pub node: NodeId,
    /// The last entry of its log, which counts.
    pub last: LogPlace,
    /// The last batch that it knows a quorum had.
    pub sequence: u64,
    /// When it has accepted a new generation already.
    pub sealed: Option<SealedCopy>,
}

impl Survivor {
    fn of(node: NodeId, copy: &CopyStatus) -> Option<Self> {
        let is_sound = copy.state != CopyState::Broken;
        let last = copy.sealed.map(|sealed| sealed.last).or(copy.last)?;
        let (sequence, sealed) = (copy.sequence, copy.sealed);
        is_sound.then_some(Self { node, last, sequence, sealed })
    }
}

impl Copies {
    /// The copies of a shard's group.
    pub fn of(shard: &ShardRecord, state: &State, view: &View) -> Self {
        let up = state.nodes.keys().copied().filter(|node| view.is_up(*node));
        let told = up.filter_map(|node| Some((node, view.copy(node, shard.group)?)));
        let mut survivors: Vec<(Survivor, &CopyStatus)> =
            told.filter_map(|(node, copy)| Some((Survivor::of(node, copy)?, copy))).collect();
        survivors
            .sort_by_key(|(survivor, _)| std::cmp::Reverse((survivor.last, survivor.sequence)));
        let first = survivors.iter().find(|(_, copy)| !copy.voters.is_empty());
        let voters: BTreeSet<NodeId> =
            first.into_iter().flat_map(|(_, copy)| copy.voters.iter().copied()).collect();
        let abstaining = survivors
            .iter()
            .filter(|(it, copy)| copy.abstains && voters.contains(&it.node))
            .count();
        let survivors: Vec<Survivor> =
            survivors.into_iter().map(|(survivor, _)| survivor).collect();
        let is_lost = |node: &&NodeId| survivors.iter().all(|survivor| survivor.node != **node);
        let had = |node: &NodeId| {
            let told = view.soft.get(node)?.databases.iter().find(|copy| copy.group == shard.group);
            told.map(|copy| copy.sequence)
        };
        let lost = voters.iter().filter(is_lost).map(|node| (*node, had(node))).collect();
        let on_postgres = state.kind_of(shard) == StoreKind::Postgres;
        Self { survivors, voters, lost, abstaining, on_postgres }
    }

    /// Whether those that can be reached cannot elect a primary.
    pub fn majority_is_lost(&self) -> bool {
        let there = self.voters.len() - self.lost.len() - self.abstaining;
        there * 2 <= self.voters.len()
    }

    /// The survivor to take: the one that has the most, or the one that was chosen.
    ///
    /// # Errors
    /// When there is none, or another one has more than the chosen one.
    pub fn choose(&self, from: Option<NodeId>, state: &State) -> Result<&Survivor, Failure> {
        let Some(best) = self.survivors.first() else {
            return Err(Failure::new(Code::NoCandidate, "no replica of the database is reachable")
                .next("start a node that has a replica, or restore a backup"));
        };
        let Some(from) = from else { return Ok(best) };
        let chosen = self.survivors.iter().find(|survivor| survivor.node == from);
        match chosen {
            None => Err(Failure::new(
                Code::NoCandidate,
                format!("{} has no replica to recover from", state.node_name(from)),
            )
            .because(self.seen(state))
            .next("omit --from to use the most advanced replica")),
            Some(chosen) if chosen.last < best.last => {
                let (from, best) = (state.node_name(from), state.node_name(best.node));
                Err(Failure::new(
                    Code::SurvivorBehind,
                    format!("the replica on {from} is behind the replica on {best}"),
                )
                .because(self.seen(state))
                .next(format!("recover from {best}, or omit --from")))
            }
            Some(chosen) => Ok(chosen),
        }
    }

    /// Every copy, and what it is known to have.
    pub fn seen(&self, state: &State) -> String {
        let survivors = self.survivors.iter().map(|survivor| {
            let LogPlace { term, index } = survivor.last;
            let name = state.node_name(survivor.node);
            if self.on_postgres {
                return format!("{name} is reachable, with its log up to byte {index}");
            }
            let sequence = survivor.sequence;
            format!(
                "{name} is reachable, with batch {sequence} on a quorum and its log up to \
                 {term}.{index}"
            )
        });
        let unit = if self.on_postgres { "byte" } else { "batch" };
        let lost = self.lost.iter().map(|(node, had)| {
            let had = had.map_or("at an unknown position".to_owned(), |sequence| {
                format!("last known at {unit} {sequence}")
            });
            format!("{} is unreachable, {had}", state.node_name(*node))
        });
        survivors.chain(lost).collect::<Vec<_>>().join("; ")
    }

    /// How much may be lost if a survivor is taken.
    pub fn loss(&self, survivor: &Survivor) -> String {
        let most = self.lost.iter().filter_map(|(_, had)| *had).max().unwrap_or(0);
        let missing = most.saturating_sub(survivor.sequence);
        if self.on_postgres {
            let known = match missing {
                0 => "none".to_owned(),
                more => format!("{more} bytes of the log"),
            };
            return format!(
                "known loss: {known}; any writes that only the unreachable replicas acknowledged \
                 after byte {} of the log would be lost",
                survivor.last.index
            );
        }
        let least = match missing {
            0 => "none".to_owned(),
            1 => "1 batch of transactions".to_owned(),
            more => format!("{more} batches of transactions"),
        };
        format!(
            "the last position known to be on a quorum is batch {} of epoch {}; known loss: \
             {least}; any later writes that only the unreachable replicas acknowledged would be \
             lost",
            survivor.sequence, survivor.last.term
        )
    }
}

/// Whether nothing can be written to a shard before an operator starts nodes or gives
/// up what they have.
pub fn needs_operator(shard: &ShardRecord, state: &State, view: &View) -> bool {
    let serves = view.serving_primary(shard.group).is_some();
    let copies = Copies::of(shard, state, view);
    let is_lost = copies.majority_is_lost() || shard.recovery.is_some();
    shard.founded && !serves && is_lost && !copies.survivors.is_empty()
}

/// What an operator does then.
pub fn advice(database: &str, shard: u32) -> String {
    let flag = if shard == 0 { String::new() } else { format!(" --shard {shard}") };
    format!(
        "start the nodes of the other replicas; if they are permanently lost, `ctl db recover \
         {database}{flag}` shows the possible data loss"
    )
}

/// Whether the new generation is the shard's.
pub(crate) fn is_recovered(database: &str, shard: u32, generation: u64, state: &State) -> Progress {
    let record = state.databases.get(database).and_then(|record| record.shards.get(&shard));
    let Some(record) = record else {
        let what = format!("shard {shard} of {database} was removed during the operation");
        return Progress::Failed(Failure::new(Code::NotFound, what));
    };
    match &record.recovery {
        None if record.generation == generation => Progress::Reached,
        Some(recovery) if recovery.generation == generation => {
            let node = recovery.chosen.map(|(node, _)| state.node_name(node)).unwrap_or_default();
            Progress::Waiting(format!("{node} is creating the new generation from its replica"))
        }
        _ => {
            let what = format!(
                "the recovery of {database}/{shard} to generation {generation} was aborted"
            );
            Progress::Failed(Failure::new(Code::Precondition, what))
        }
    }
}

/// What a person who has not said it yet must say so that data may be lost.
pub(crate) fn missing_consent(consent: Consent) -> String {
    let flags = match (consent.data_loss, consent.fenced) {
        (false, false) => "--accept-data-loss --confirm-fenced",
        (false, true) => "--accept-data-loss",
        _ => "--confirm-fenced",
    };
    format!(
        "start the unreachable nodes if possible; if they are permanently lost and are shut down \
         or isolated, add {flags}"
    )
}

#[cfg(test)]
mod tests;
