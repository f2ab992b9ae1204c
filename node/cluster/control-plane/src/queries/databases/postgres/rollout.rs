//! The order in which a database's servers restart for new settings.
//!
//! Each node evaluates [`may_restart`] on its own view, so a rollout survives failovers and needs
//! no coordinator. One server of each shard restarts at a time, replicas before the primary. A
//! replica must not have lower limits than its primary, so it reports [`Restart::AfterPrimary`] for
//! a limit that is lowered and gets its turn later.

use std::collections::BTreeSet;

use rung_api::soft::{LoadedSettings, Restart};
use rung_proto::{Code, Failure, GroupId, NodeId};

use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::{DatabaseRecord, State};

/// The primary and the voters of a shard.
pub(crate) fn members(group: GroupId, view: &View) -> Option<Members> {
    let (primary, status) = view.primary(group)?;
    let voters = status.voters.iter().copied().chain([primary]).collect();
    Some(Members { group, primary, voters })
}

pub(crate) struct Members {
    group: GroupId,
    pub primary: NodeId,
    pub voters: BTreeSet<NodeId>,
}

impl Members {
    /// Whether commits continue while one server restarts. With all voters up a restart is
    /// always allowed, since a group of one or two has no better moment.
    pub fn tolerates_restart(&self, view: &View) -> bool {
        let up = self.voters.iter().filter(|node| view.is_up(**node)).count();
        up == self.voters.len() || up.saturating_sub(1) * 2 > self.voters.len()
    }

    /// What a node's server has loaded, while it is serving.
    fn loaded<'a>(&self, node: NodeId, view: &'a View) -> Option<&'a LoadedSettings> {
        super::server(node, self.group, view)?.settings.as_ref()
    }
}

/// Whether it is this node's turn to restart its server.
pub fn may_restart(me: NodeId, database: &DatabaseRecord, group: GroupId, view: &View) -> bool {
    let Some(members) = members(group, view) else { return false };
    let mut ready = Vec::new();
    for node in members.voters.iter().copied().filter(|node| view.is_up(*node)) {
        let loaded = members.loaded(node, view);
        match loaded.filter(|it| it.revision == database.postgres.revision && it.error.is_none()) {
            Some(loaded) if loaded.restart == Restart::Ready => ready.push(node),
            Some(_) => {}
            None => return false,
        }
    }
    let next = ready.into_iter().min_by_key(|node| (*node == members.primary, *node));
    // No commit waits for a replica without a vote.
    !members.voters.contains(&me) || next == Some(me) && members.tolerates_restart(view)
}

/// How far the servers are with the current settings. Without `restarts`, a server that is not
/// serving is skipped: it reads the settings when it starts.
pub(crate) fn progress(name: &str, restarts: bool, state: &State, view: &View) -> Progress {
    let Some(database) = state.databases.get(name) else {
        let what = format!("the database {name} was removed during the operation");
        return Progress::Failed(Failure::new(Code::NotFound, what));
    };
    let mut result = Progress::Reached;
    for shard in database.shards.values() {
        match shard_progress(database, shard.group, restarts, state, view) {
            Progress::Reached => {}
            failed @ Progress::Failed(_) => return failed,
            waiting => result = waiting,
        }
    }
    result
}

fn shard_progress(
    database: &DatabaseRecord,
    group: GroupId,
    restarts: bool,
    state: &State,
    view: &View,
) -> Progress {
    let Some(members) = members(group, view) else {
        return Progress::Waiting("waiting for the primary".to_owned());
    };
    let mut waiting = Vec::new();
    for node in members.voters.iter().copied().filter(|node| view.is_up(*node)) {
        let node_name = state.node_name(node);
        let reason = match members.loaded(node, view) {
            None if restarts => "is starting",
            None => continue,
            Some(loaded) if loaded.revision != database.postgres.revision => "has not reloaded",
            Some(LoadedSettings { error: Some(error), .. }) => {
                let what = format!("PostgreSQL on {node_name} does not start with the settings");
                let next = "choose other values; the previous ones are restored";
                return Progress::Failed(
                    Failure::new(Code::Precondition, what).because(error).next(next),
                );
            }
            Some(loaded) if loaded.restart != Restart::NotNeeded => "has not restarted",
            Some(_) => continue,
        };
        waiting.push(format!("{node_name} {reason}"));
    }
    match waiting.is_empty() {
        true => Progress::Reached,
        false => Progress::Waiting(waiting.join(", ")),
    }
}
