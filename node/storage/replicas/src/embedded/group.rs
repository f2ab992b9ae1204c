//! What the primary of a shard does about its group: one step at a time towards
//! the members that the control state wants.

use std::collections::BTreeSet;
use std::time::Duration;

use rung_api::soft::{CopyKind, CopyState};
use rung_consensus::Group;
use rung_control_plane::decisions::databases::{MemberStep, Seen, Wanted, member_step};
use rung_control_plane::queries::databases::{Blobs, acting_witness, best_voters, copies};
use rung_control_plane::queries::upgrade::preferred_primary;
use rung_control_plane::state::ShardRecord;
use rung_control_plane::{State, View};
use rung_proto::NodeId;
use rung_shard::Shard;

use crate::supervisor::replica::{log_step, take_step};

const CATCH_UP: Duration = Duration::from_secs(20);
/// How long another copy may take to take over.
const HAND_OVER: Duration = Duration::from_secs(5);
/// A learner that lacks no more entries than these becomes a voter.
const NEARLY: u64 = 1_000;

/// The next step for a shard that this node leads, if any.
pub fn next_step(
    me: NodeId,
    shard: &ShardRecord,
    group: &Group,
    state: &State,
    view: &View,
) -> Option<MemberStep> {
    let status = group.status();
    let status = status.borrow();
    let preferred = preferred_primary(shard, state, view);
    let voters = best_voters(shard, Some(me), &status.voters, state);
    let witness = acting_witness(shard, &status.voters, state, view);
    let wanted = Wanted { copies: copies(shard, state), witness, voters, preferred };
    let all: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
    let copy = |node: &NodeId| view.copy(*node, shard.group);
    let blobs = Blobs::of(shard, state, view);
    let last = status.last.unwrap_or(0);
    let of = |test: &dyn Fn(&NodeId) -> bool| all.iter().copied().filter(|n| test(n)).collect();
    let seen = Seen {
        voters: status.voters.clone(),
        learners: status.learners.clone(),
        changing: status.changing,
        up: of(&|node| *node == me || view.is_up(*node)),
        open: of(&|node| {
            *node == me
                || view.is_up(*node)
                    && copy(node).is_some_and(|copy| {
                        !matches!(copy.state, CopyState::Broken | CopyState::Stopped)
                    })
        }),
        broken: of(&|node| copy(node).is_some_and(|copy| copy.state == CopyState::Broken)),
        caught_up: of(&|node| {
            let matched = status.matched.get(node).copied().flatten();
            let has_log = matched.is_some_and(|matched| matched + NEARLY >= last);
            *node == me || has_log && blobs.is_complete(*node)
        }),
        able: of(&|node| {
            wanted.copies.contains(node)
                && view.is_current(*node, shard.group)
                && copy(node).is_some_and(|copy| copy.kind == CopyKind::Replica)
        }),
    };
    member_step(me, &wanted, &seen).filter(|step| match step {
        // A change that has begun must finish.
        MemberStep::ChangeVoters(voters) if !seen.changing => {
            blobs.allow_change(&(&seen.voters & &seen.open), voters)
        }
        _ => true,
    })
}

/// A new voter first catches up, and the primary saves its state before a handover.
pub async fn take(step: MemberStep, shard: Shard) {
    let group = shard.group();
    if let MemberStep::HandOver(node) = step {
        return log_step(&step, group, shard.hand_over(node, HAND_OVER).await);
    }
    let change = async {
        if let MemberStep::ChangeVoters(voters) = &step {
            let new = voters - &group.status().borrow().voters;
            for node in new {
                group.wait_until_caught_up(node, CATCH_UP).await?;
            }
        }
        take_step(&step, group).await
    };
    log_step(&step, group, change.await);
}
