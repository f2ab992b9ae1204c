//! The order in which a database's servers restart: for new settings, on request, or after an
//! update of PostgreSQL.
//!
//! Each node evaluates [`may_restart`] on its own view, so a rollout survives failovers and needs
//! no coordinator. One server of each shard restarts at a time, replicas before the primary. A
//! replica must not have lower limits than its primary, so it reports [`Restart::AfterPrimary`] for
//! a limit that is lowered and gets its turn later.

use std::collections::BTreeSet;

use rung_api::soft::{LoadedSettings, Outdated, Restart};
use rung_proto::run::RunKind;
use rung_proto::{Code, Failure, GroupId, NodeId};

use crate::queries::progress::Progress;
use crate::queries::upgrade::successor;
use crate::queries::view::View;
use crate::state::formats::DB_RESTART_FORMAT;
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

    fn any_is(&self, outdated: Outdated, view: &View) -> bool {
        self.voters.iter().any(|node| self::outdated(*node, self.group, view) == Some(outdated))
    }

    /// Whether it is a node's turn to restart its server. A server that has not returned from its
    /// restart stops all others.
    fn has_turn(&self, me: NodeId, database: &DatabaseRecord, state: &State, view: &View) -> bool {
        let up = || self.voters.iter().copied().filter(|node| view.is_up(*node));
        let is_current =
            |it: &LoadedSettings| it.revision == database.postgres.revision && it.error.is_none();
        let is_due = |node: &NodeId| {
            let Some(loaded) = self.loaded(*node, view) else { return false };
            let is_safe = !self.voters.contains(node) || self.tolerates_restart(view);
            // The extension in the database fails with another version of its module.
            let has_citus = |wanted| super::citus::require(wanted, [*node], state, view).is_ok();
            match loaded.outdated {
                Some(Outdated::Installing | Outdated::Unusable) => false,
                _ if loaded.restart == Restart::Ready && is_safe => true,
                Some(_) if !database.postgres.citus.as_ref().is_none_or(has_citus) => false,
                Some(Outdated::Broken) => true,
                Some(_) => update_delay(database, self.group, state, view).is_none(),
                None => false,
            }
        };
        // Nodes notice the same update at different times, and the replicas must still go first.
        is_due(&me)
            && !self.any_is(Outdated::Installing, view)
            && up().all(|node| self.loaded(node, view).is_some_and(is_current))
            // No commit waits for a replica without a vote.
            && (!self.voters.contains(&me)
                || up().filter(is_due).min_by_key(|it| (*it == self.primary, *it)) == Some(me))
    }
}

/// The state of a node's server, if an update has replaced its files.
pub fn outdated(node: NodeId, group: GroupId, view: &View) -> Option<Outdated> {
    super::server(node, group, view).filter(|_| view.is_up(node))?.settings.as_ref()?.outdated
}

/// Whether the release command of a database's app is running.
pub fn is_migrating(database: &DatabaseRecord, state: &State) -> bool {
    state
        .active_runs()
        .any(|run| run.kind == RunKind::Release && run.start.is_some() && run.app == database.name)
}

/// What outdated servers that still work wait for before they restart.
pub fn update_delay(
    database: &DatabaseRecord,
    group: GroupId,
    state: &State,
    view: &View,
) -> Option<&'static str> {
    let members = members(group, view).filter(|it| !it.any_is(Outdated::Overdue, view))?;
    let subject = format!("database/{}", database.owner());
    let mut operations = state.operations.values().filter(|it| !it.state.is_finished());
    let is_missing = |node: &NodeId| !view.is_up(*node) || members.loaded(*node, view).is_none();
    let delays = [
        (members.voters.iter().any(is_missing), "a missing replica"),
        (is_migrating(database, state), "a migration"),
        (database.postgres.import.as_ref().is_some_and(|it| it.is_active()), "an import"),
        (operations.any(|it| it.subjects.contains(&subject)), "an operation"),
        (members.any_is(Outdated::Busy, view), "a backup or a long transaction"),
    ];
    delays.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// The replica that takes over when it is a broken primary's turn. The database then stays
/// available even if the primary's new program fails to start.
pub fn heir(store: &DatabaseRecord, group: GroupId, state: &State, view: &View) -> Option<NodeId> {
    let members = members(group, view).filter(|_| state.format >= DB_RESTART_FORMAT)?;
    let is_broken = |node| outdated(node, group, view) == Some(Outdated::Broken);
    let works = |node: &NodeId| {
        !is_broken(*node) && view.copy(*node, group).is_some_and(|it| it.problem.is_none())
    };
    (is_broken(members.primary) && members.has_turn(members.primary, store, state, view))
        .then(|| successor(group, members.primary, state, view).filter(works))?
}

/// Whether this node should restart its server now.
pub fn may_restart(
    me: NodeId,
    database: &DatabaseRecord,
    group: GroupId,
    state: &State,
    view: &View,
) -> bool {
    members(group, view).is_some_and(|members| {
        members.has_turn(me, database, state, view)
            && (me != members.primary || heir(database, group, state, view).is_none())
    })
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
