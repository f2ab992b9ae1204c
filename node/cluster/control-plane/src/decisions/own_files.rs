//! Records which node has the data files of each lone process, from the reports of its instances.

use std::collections::BTreeSet;

use crate::queries::own_files::{bound_node, is_lone, must_leave};
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::StepRecord;
use crate::state::{AppRecord, InstanceRecord, OwnFiles, State};

/// These commands must precede those of the instances: the report of a stopped instance is lost
/// with its record.
pub(crate) fn changes(state: &State, view: &View) -> Vec<Command> {
    let has_data = |it: &&InstanceRecord| report(it, view) == Some(true);
    let reporting = state.instances.values().filter(has_data);
    let reporting = reporting.map(|it| (it.app.as_str(), it.process.as_deref()));
    let recorded = state.apps.values().flat_map(|app| {
        app.own_files.keys().map(|key| (app.name.as_str(), OwnFiles::process_of(key)))
    });
    let all = BTreeSet::from_iter(reporting.chain(recorded));
    Vec::from_iter(all.into_iter().filter_map(|(app, process)| {
        let app = state.apps.get(app)?;
        let record = next(app, process, state, view);
        (record.as_ref() != app.own_files(process)).then(|| app.set_own_files(process, record))
    }))
}

fn report(instance: &InstanceRecord, view: &View) -> Option<bool> {
    view.instance(instance.node, instance.id).filter(|_| view.is_up(instance.node))?.has_own_files
}

fn next(app: &AppRecord, process: Option<&str>, state: &State, view: &View) -> Option<OwnFiles> {
    if !is_lone(app, process, state) {
        return None;
    }
    let instances = Vec::from_iter(state.processes_of(&app.name, process));
    let owner = instances.iter().filter(|it| report(it, view) == Some(true));
    let reported = owner.min_by_key(|it| (it.drain, it.id)).map(|it| OwnFiles::of(it));
    let Some(&record) = app.own_files(process) else { return reported };
    let is_here = |it: &&InstanceRecord| it.node == record.node;
    if bound_node(app, process, state, view).is_none() {
        // After a failure, the process returns to its files unless it has written new ones.
        return match must_leave(record.node, process, state) {
            true => instances.iter().any(is_here).then_some(record),
            false => reported.or(Some(record)),
        };
    }
    if record.may_be_left {
        // The consent has expired, unless `ctl move` has yet to exclude the node.
        let running = state.operations.values().filter(|it| !it.state.is_finished());
        let mut commands = running.flat_map(|it| it.steps.iter()).flat_map(StepRecord::commands);
        let may_be_left =
            commands.any(|it| matches!(it, Command::SetPin { node, .. } if *node == record.node));
        return Some(OwnFiles { may_be_left, ..record });
    }
    let [only] = &instances[..] else { return Some(record) };
    let is_empty =
        is_here(only) && report(only, view) == Some(false) && view.is_healthy(only.node, only.id);
    (!is_empty).then_some(record)
}

#[cfg(test)]
mod tests;
