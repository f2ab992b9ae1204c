//! The progress of a step, and whether a node has been drained.

use rung_proto::{Failure, NodeId, Role};

use crate::queries::roles::has_role;
use crate::queries::view::View;
use crate::state::{RunRecord, State, words};

/// What is seen of a step's work.
#[derive(Debug, PartialEq)]
pub(crate) enum Progress {
    Reached,
    Waiting(String),
    Failed(Failure),
}

pub(crate) fn runs_ended<'a>(mut active: impl Iterator<Item = &'a RunRecord>) -> Progress {
    match active.next() {
        Some(run) => Progress::Waiting(format!("{} of {} is still running", run.kind, run.app)),
        None => Progress::Reached,
    }
}

pub(crate) fn node_empty(node: NodeId, state: &State, view: &View) -> Progress {
    if let Err(failure) = crate::queries::own_files::check_drain(node, state, view) {
        return Progress::Failed(failure);
    }
    if let Some(progress) = crate::queries::volumes::drain_progress(node, state, view) {
        return progress;
    }
    let roles: Vec<&str> = Role::ALL
        .into_iter()
        .filter(|role| has_role(node, *role, state, view))
        .map(Role::name)
        .collect();
    let serves_cache = view.soft.get(&node).is_some_and(|it| it.serving.contains(&Role::Cache));
    if roles.is_empty() && serves_cache && view.is_up(node) {
        return Progress::Waiting("it is handing over its cache keys".to_owned());
    }
    let is_lb_open = view.soft.get(&node).is_some_and(|it| it.lb_closes_late);
    if roles.is_empty() && is_lb_open && view.is_up(node) {
        return Progress::Waiting("its load balancer is in its shutdown delay".to_owned());
    }
    let instances = state.instances.values().filter(|instance| instance.node == node).count();
    // What a node that is gone had is taken from it like from any other.
    if roles.is_empty() && instances == 0 && !has_copies(node, view) {
        return runs_ended(state.active_runs().filter(|run| run.node == Some(node)));
    }
    Progress::Waiting(format!(
        "{} left, roles: {}",
        words::count(instances as u64, "instance"),
        roles.join(" ")
    ))
}

/// Whether a node that is up holds copies of stores.
fn has_copies(node: NodeId, view: &View) -> bool {
    view.is_up(node) && view.soft.get(&node).is_some_and(|soft| !soft.databases.is_empty())
}

/// Whether a node has no role and no instance, which ends a drain.
pub fn is_empty(node: NodeId, state: &State, view: &View) -> bool {
    node_empty(node, state, view) == Progress::Reached
}
