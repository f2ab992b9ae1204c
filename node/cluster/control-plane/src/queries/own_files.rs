//! The data that a lone instance has in its own folders, which ties its process to one node.

use rung_proto::{Code, Failure, InstanceId, NodeId};

use crate::queries::upgrade;
use crate::queries::view::View;
use crate::state::operation::app_subject;
use crate::state::rules::NODE_GRACE_MS;
use crate::state::{AppRecord, OwnFiles, Pin, State, role_of};

/// How long a process waits for a node that was shut down cleanly, as for a reboot.
const REBOOT_GRACE_MS: u64 = 600_000;

/// Whether a process has at most one instance, whose data files pass from each start to the next.
pub fn is_lone(app: &AppRecord, process: Option<&str>, state: &State) -> bool {
    let numbers = app.current.iter().chain(app.targets.values());
    let mut releases = numbers.filter_map(|number| app.releases.get(number));
    let count = process.map_or(Some(app.web), |name| app.workers.get(name).map(|it| it.want));
    state.format >= OwnFiles::FORMAT
        && app.scale(process).map(|scale| scale.max).or(count).is_some_and(|max| max <= 1)
        && releases.all(|it| it.manifest.persists_files())
}

/// The oldest instance whose files belong to the next start of a lone process on `node`.
pub fn oldest_owner(
    app: &AppRecord,
    process: Option<&str>,
    node: NodeId,
    state: &State,
) -> Option<InstanceId> {
    let recorded = app.own_files(process).filter(|it| it.node == node).map(|it| it.since);
    let here = state.processes_of(&app.name, process).filter(|it| it.node == node);
    here.map(|it| it.id).chain(recorded).min().filter(|_| is_lone(app, process, state))
}

/// Whether an operation may have stopped the app's lone web instance to start its successor.
pub fn is_being_replaced(app: &AppRecord, state: &State) -> bool {
    app.own_files(None).is_some_and(|files| {
        let (subject, mut all) = (app_subject(&app.name), state.operations.values());
        upgrade::withdrawn_node(state) == Some(files.node)
            || all.any(|it| !it.state.is_finished() && it.subjects.contains(&subject))
    })
}

/// Whether an operator has told a node to give up a process.
pub(crate) fn must_leave(node: NodeId, process: Option<&str>, state: &State) -> bool {
    state.nodes.get(&node).is_none_or(|it| it.draining)
        || state.pin(node, role_of(process)) == Some(Pin::Exclude)
}

/// The node on which a process must stay, because its files are there.
pub(crate) fn bound_node(
    app: &AppRecord,
    process: Option<&str>,
    state: &State,
    view: &View,
) -> Option<NodeId> {
    let &OwnFiles { node, may_be_left, .. } = app.own_files(process)?;
    let must_leave = must_leave(node, process, state);
    if view.is_up(node) {
        return (!(must_leave && may_be_left)).then_some(node);
    }
    let has_left = view.members.get(&node).is_some_and(|it| it.state == rung_api::NodeState::Left);
    let is_restarting = has_left || upgrade::withdrawn_node(state) == Some(node);
    let grace_ms = if is_restarting { REBOOT_GRACE_MS } else { NODE_GRACE_MS };
    let is_replaced = state.processes_of(&app.name, process).any(|it| it.node != node && !it.drain);
    (!must_leave && !is_replaced && !view.is_gone(node, grace_ms)).then_some(node)
}

/// Fails a drain during which an instance has written its first data.
pub(crate) fn check_drain(node: NodeId, state: &State, view: &View) -> Result<(), Failure> {
    let bound = state.apps.values().flat_map(|app| {
        let is_here = move |it: &Option<&str>| bound_node(app, *it, state, view) == Some(node);
        app.processes().filter(is_here).map(move |process| describe(app, process, node, state))
    });
    refuse(&Vec::from_iter(bound))
}

pub(crate) fn describe(
    app: &AppRecord,
    process: Option<&str>,
    node: NodeId,
    state: &State,
) -> String {
    let (process, node) = (process.unwrap_or("web"), state.node_name(node));
    format!("{}/{process} has a database or uploads in its own folder on {node}", app.name)
}

pub(crate) fn refuse(losses: &[String]) -> Result<(), Failure> {
    if losses.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Code::DataLoss, "an app would run without its data files")
        .because(losses.join("\n"))
        .next(
            "`ctl doctor` names the files: add their directory to `[volume] dirs` and deploy, or \
             proceed without them with --accept-data-loss",
        ))
}
