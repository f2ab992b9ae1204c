//! What this node says of its copies to the others.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_api::soft::{CopyKind, CopyState, CopyStatus, LogPlace};
use rung_consensus::Consensus;
use rung_control_plane::queries::databases::{Blobs, copies, is_to_vote};
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::cluster::soft_state::Urgency;
use rung_proto::{GroupId, NodeId};
use rung_shard::{CopyState as ShardState, Stop};
use tokio::time::Instant;

use crate::local::replicas::shard_of;
use crate::local::replicas::{LocalReplica, Storage};

/// Positions are told to the others this often; what matters for routing at once.
const TELL: Duration = Duration::from_millis(250);
/// A primary that has not heard of a majority for so long does not serve writes.
const ALONE: Duration = Duration::from_secs(2);

/// What was last said to the others.
#[derive(Default)]
pub struct Told {
    copies: Vec<CopyStatus>,
    at: Option<Instant>,
    /// Since when each replica that was once complete lacks what its primary has reported.
    behind_since: BTreeMap<GroupId, Option<Instant>>,
    /// The position that each new replica must reach before it serves.
    initial_targets: BTreeMap<GroupId, u64>,
}

impl Told {
    /// Says how the copies are: what matters at once, positions now and then.
    pub fn tell(&mut self, storage: &Storage, state: &State, view: &View) {
        let mut copies = statuses(storage, state, view);
        copies.iter_mut().for_each(|copy| self.measure_lag(copy, view));
        self.initial_targets.retain(|group, _| storage.has_replica(*group));
        for replica in copies.iter_mut().filter(|it| storage.has_replica(it.group)) {
            self.await_initial_copy(replica, view);
        }
        let by_group: BTreeMap<_, _> = copies.iter().map(|it| (it.group, it)).collect();
        for kind in StoreKind::EMBEDDED {
            let serves = serves(storage.host.id, kind, state, &by_group, view);
            storage.host.soft.set_serving(kind.role(), serves);
        }
        let changed = copies.len() != self.copies.len()
            || copies.iter().zip(&self.copies).any(|(now, before)| matters(now, before));
        if changed || self.at.is_none_or(|at| at.elapsed() >= TELL) {
            let urgency = if changed { Urgency::Immediate } else { Urgency::Batched };
            storage.host.soft.report(urgency, |mine| mine.databases.clone_from(&copies));
            (self.copies, self.at) = (copies, Some(Instant::now()));
        }
    }

    /// A new replica of a small database replays the log from its start. Although it then lags by
    /// few entries, it lacks old rows and whole tables.
    fn await_initial_copy(&mut self, replica: &mut CopyStatus, view: &View) {
        if replica.sequence == 0
            && let Some((_, primary)) = view.primary(replica.group)
        {
            self.initial_targets.insert(replica.group, primary.sequence);
        }
        let target = self.initial_targets.get(&replica.group);
        if replica.state == CopyState::Serving && target.is_some_and(|it| replica.sequence < *it) {
            replica.state = CopyState::CatchingUp;
        }
    }

    /// For how long a replica has lacked commits that its primary has reported.
    fn measure_lag(&mut self, copy: &mut CopyStatus, view: &View) {
        if copy.kind == CopyKind::Primary {
            return;
        }
        let Some((_, primary)) = view.primary(copy.group) else { return };
        if copy.sequence >= primary.sequence {
            self.behind_since.insert(copy.group, None);
            copy.lag_ms = Some(0);
        } else if let Some(since) = self.behind_since.get_mut(&copy.group) {
            let lag = since.get_or_insert_with(Instant::now).elapsed().as_millis();
            copy.lag_ms = Some(u64::try_from(lag).unwrap_or(u64::MAX).max(1));
        }
    }
}

/// Whether more than a position differs.
pub fn matters(now: &CopyStatus, before: &CopyStatus) -> bool {
    let mut same = before.clone();
    (same.sequence, same.lag_ms, same.last) = (now.sequence, now.lag_ms, now.last);
    same.snapshot_bytes = now.snapshot_bytes;
    let archive_problem = |it: &CopyStatus| it.archive.as_ref()?.problem.clone();
    if archive_problem(now) == archive_problem(before) {
        same.archive.clone_from(&now.archive);
    }
    same.scrub.clone_from(&now.scrub);
    same != *now
}

fn statuses(storage: &Storage, state: &State, view: &View) -> Vec<CopyStatus> {
    let status = |copy: &LocalReplica| {
        let shard = shard_of(&copy.record, state);
        let is_witness = shard.is_some_and(|shard| shard.witness == Some(storage.host.id));
        let primary =
            view.primary(copy.record.group).filter(|(primary, _)| *primary != storage.host.id);
        let primary = primary.map(|(_, primary)| primary);
        let archive = storage.archives.borrow().get(&copy.record.group).cloned();
        let scrub = storage.scrubs.borrow().get(&copy.record.group).cloned();
        let mut status = copy_status(copy, &storage.host.consensus, is_witness, primary);
        // A voter that lacks blobs still serves: it reads them from its peers.
        let me = storage.host.id;
        if status.state == CopyState::Serving
            && status.learners.contains(&me)
            && shard.is_some_and(|shard| !Blobs::of(shard, state, view).is_complete(me))
        {
            status.state = CopyState::CatchingUp;
        }
        CopyStatus { archive, scrub, ..status }
    };
    let replicas = storage.replicas();
    replicas.iter().filter(|it| !it.is_unopened()).map(status).chain(storage.external()).collect()
}

/// Whether this node serves all shards of a kind that are assigned to it.
fn serves(
    me: NodeId,
    kind: StoreKind,
    state: &State,
    mine: &BTreeMap<GroupId, &CopyStatus>,
    view: &View,
) -> bool {
    if !state.owns(me, kind.role()) {
        return false;
    }
    let active = state.active_stores(kind);
    let shards = active.flat_map(|store| store.shards.values());
    shards.filter(|shard| copies(shard, state).contains(&me)).all(|shard| {
        let copy = mine.get(&shard.group);
        // Where it is to vote, a primary that dies before it does is not replaced.
        let in_group = |primary: &CopyStatus| {
            primary.voters.contains(&me)
                || primary.learners.contains(&me) && !is_to_vote(me, shard, primary, state, view)
        };
        copy.is_some_and(|copy| {
            copy.state == CopyState::Serving
                && (copy.kind == CopyKind::Primary
                    || view.primary(shard.group).is_none_or(|(_, primary)| in_group(primary)))
        })
    })
}

/// What is said of a copy: `is_witness` as the control state says, `primary` as its
/// primary says of itself.
fn copy_status(
    copy: &LocalReplica,
    consensus: &Consensus,
    is_witness: bool,
    primary: Option<&CopyStatus>,
) -> CopyStatus {
    let record = &copy.record;
    let follower = if is_witness { CopyKind::Witness } else { CopyKind::Replica };
    let mut told = CopyStatus {
        kind: follower,
        last: consensus
            .last_entry(record.group)
            .map(|last| LogPlace { term: last.term, index: last.index }),
        sealed: copy.sealed,
        ..CopyStatus::stopped(&record.database, record.shard, record.group, record.generation)
    };
    if let Some(sealed) = &copy.sealed {
        (told.epoch, told.sequence) = (sealed.committed.epoch, sealed.committed.sequence);
    }
    let mut is_alone = false;
    if let Some(group) = consensus.group(record.group) {
        told.snapshot_bytes = group.snapshot_bytes();
        told.abstains = group.abstains();
        let status = group.status();
        let status = status.borrow();
        told.epoch = status.term;
        told.is_changing = status.changing;
        told.voters = status.voters.iter().copied().collect();
        told.learners = status.learners.iter().copied().collect();
        is_alone = status.voters.len() > 1
            && status.quorum_acknowledged.is_none_or(|at| at.elapsed() > ALONE);
    }
    if let Some((state, why)) = &copy.problem {
        (told.state, told.problem) = (*state, Some(why.clone()));
    }
    let Some(shard) = &copy.shard else { return told };
    let status = shard.status();
    told.generation = status.position.generation.0;
    told.sequence = status.position.sequence;
    match status.state {
        ShardState::Primary { epoch } => {
            (told.kind, told.state, told.epoch) = (CopyKind::Primary, CopyState::Serving, epoch);
            told.lag_ms = Some(0);
            if shard.keeps_room() {
                told.problem = Some("its disk is almost full".to_owned());
            }
            if is_alone {
                told.state = CopyState::CatchingUp;
                told.problem = Some("its primary cannot reach a majority".to_owned());
            }
        }
        ShardState::Taking { epoch } => {
            (told.kind, told.state, told.epoch) = (CopyKind::Primary, CopyState::CatchingUp, epoch);
        }
        ShardState::Follower { .. } => {
            told.state = if is_complete(&told, primary) && !told.abstains {
                CopyState::Serving
            } else {
                CopyState::CatchingUp
            };
        }
        ShardState::Stopped(why) => {
            (told.state, told.problem) = (stopped_as(&why), Some(why.to_string()));
        }
    }
    told
}

pub fn stopped_as(why: &Stop) -> CopyState {
    match why {
        Stop::Damaged(_) => CopyState::Broken,
        Stop::Closed | Stop::DiskFull(_) | Stop::Failed(_) => CopyState::Stopped,
    }
}

/// Batches that a replica may lack and still be called complete: it has them a
/// moment later.
const NEARLY: u64 = 1_000;

/// Whether a follower has what the primary had when it last told. Without a primary
/// a voter counts as complete: it is what the group will choose from.
fn is_complete(mine: &CopyStatus, primary: Option<&CopyStatus>) -> bool {
    match primary {
        Some(primary) => {
            mine.sequence > 0 && mine.sequence.saturating_add(NEARLY) >= primary.sequence
        }
        None => mine.sequence > 0,
    }
}
