//! Creates PostgreSQL groups, changes their members, and removes expired versions.

use std::collections::BTreeSet;

use rung_api::soft::CopyKind;
use rung_proto::{NodeId, Role};

use super::{Founders, MemberStep};
use crate::queries::databases::postgres::{able, can_run, versions};
use crate::queries::view::View;
use crate::state::command::{Command, DatabaseCommand};
use crate::state::database_upgrades::{UpgradeCommand, command};
use crate::state::rules::rules;
use crate::state::{DatabaseRecord, ShardRecord, State};

/// Who makes a database that is not there yet.
pub(super) fn founding(
    number: u32,
    shard: &ShardRecord,
    major: Option<u32>,
    active: Option<&ShardRecord>,
    founders: &mut Founders,
) -> Option<DatabaseCommand> {
    let Founders { state, view, .. } = *founders;
    if let Some(founder) = shard.founder {
        let copy = view.copy(founder, shard.group);
        if view.is_up(founder) && copy.is_some_and(|copy| copy.kind == CopyKind::Primary) {
            return Some(DatabaseCommand::Founded { shard: number, node: founder });
        }
        let is_gone = view.is_gone(founder, rules(Role::Db).grace_ms);
        if state.nodes.contains_key(&founder) && !is_gone {
            return None;
        }
    }
    let nodes = able(state, view).into_iter().map(|node| node.id);
    let nodes = nodes.filter(|node| major.is_none_or(|it| versions(*node, view).contains(&it)));
    let nodes = nodes.filter(|node| shard.citus_major.is_none() || can_run(*node, shard, view));
    let nodes: Vec<NodeId> = nodes.filter(|node| shard.placement.keeps(*node)).collect();
    // A major version upgrade leaves the primary on its node.
    let present = active.and_then(|it| view.primary(it.group)).map(|(node, _)| node);
    let present = present.filter(|node| nodes.contains(node));
    let node = present.or_else(|| founders.choose(Role::Db, nodes.into_iter()))?;
    Some(DatabaseCommand::Found { shard: number, node })
}

/// A group as its leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Group {
    pub primary: Option<NodeId>,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// Whether a change of the voters was begun and not finished.
    pub changing: bool,
    /// Those for a majority of which a commit waits, as the primary says.
    pub waited_for: BTreeSet<NodeId>,
    /// Nodes that are up and have opened the group.
    pub open: BTreeSet<NodeId>,
    /// Those that get the primary's log.
    pub following: BTreeSet<NodeId>,
}

/// The next change of a group towards the copies that are wanted.
pub fn next_step(wanted: &BTreeSet<NodeId>, group: &Group) -> Option<MemberStep> {
    let Group { voters, learners, .. } = group;
    let is_member = |node: &&NodeId| voters.contains(node) || learners.contains(node);
    if group.changing {
        // The old and the new voters differ by one, so together they are one of the two sets.
        // This finishes an addition, and takes back a removal, which is then begun again.
        return Some(MemberStep::ChangeVoters(voters.clone()));
    }
    if group.waited_for != *voters {
        return None;
    }
    if let Some(new) = wanted.iter().find(|node| !is_member(node) && group.open.contains(node)) {
        return Some(MemberStep::AddLearner(*new));
    }
    let ready = |node: &&NodeId| wanted.contains(node) && group.following.contains(node);
    if let Some(new) = learners.iter().find(ready) {
        return Some(MemberStep::ChangeVoters(voters.iter().chain([new]).copied().collect()));
    }
    // Those that are down leave first.
    let leaves = voters.iter().filter(|node| !wanted.contains(node));
    let leaves = leaves.min_by_key(|node| group.open.contains(node));
    // One leaves when there are enough without it.
    if let Some(leaves) = leaves.filter(|_| voters.len() > wanted.len()) {
        if group.primary == Some(*leaves) {
            return voters.iter().find(ready).copied().map(MemberStep::HandOver);
        }
        let left: BTreeSet<NodeId> = voters.iter().filter(|it| *it != leaves).copied().collect();
        let up = left.intersection(&group.open).count();
        return (up * 2 > left.len()).then_some(MemberStep::ChangeVoters(left));
    }
    let useless = learners.iter().find(|node| !wanted.contains(node));
    useless.copied().map(MemberStep::RemoveLearner)
}

/// Removes the retained stores whose time is up, unless a rollback is using them.
pub(crate) fn expirations(state: &State, view: &View) -> Vec<Command> {
    let expired = |store: &DatabaseRecord| {
        store.postgres.expires_ms.filter(|expires_ms| *expires_ms <= view.now_ms)?;
        let subject = format!("database/{}", store.name);
        let mut running = state.operations.values().filter(|it| !it.state.is_finished());
        let discard = UpgradeCommand::Discard { major: store.postgres.major? };
        (!running.any(|it| it.subjects.contains(&subject))).then(|| command(store.owner(), discard))
    };
    state.databases.values().filter(|it| it.is_inactive()).filter_map(expired).collect()
}
