//! Plans for runs, and for canceling operations.

use rung_proto::run::RunKind;
use rung_proto::{Code, Failure, OperationId, Role};

use super::{Planned, find_app, no_candidate};
use crate::decisions::runs;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, StepRecord, Work};

/// The kinds of operations that have a rollback, or need none.
const CANCELABLE: &[&str] = &[
    "deploy",
    "rollback",
    "env",
    "restart",
    "grow",
    "rotate",
    "run",
    "cron-run",
    "restore",
    "upgrade",
    "db-upgrade",
    "db-replace",
    "drain",
    "dc-drain",
    "node-remove",
];
const MAX_PROGRAM_CHARS: usize = 80;

/// A step that creates a run and waits for it. The run's own timeout bounds it.
pub(super) fn step(name: impl Into<String>, app: &str, release: u32, kind: RunKind) -> StepRecord {
    StepRecord::new(name, Work::Run { app: app.to_owned(), release, kind }, u64::MAX)
}

pub(super) fn refuse_without_nodes(state: &State, view: &View) -> Result<(), Failure> {
    match runs::candidates(state, view).is_empty() {
        true => Err(no_candidate(Role::Web, state, view)),
        false => Ok(()),
    }
}

fn current_release(app: &str, state: &State, view: &View) -> Result<u32, Failure> {
    let release = find_app(app, state)?.current.ok_or_else(|| {
        Failure::new(Code::Precondition, format!("{app} has no finished release yet"))
            .next("deploy it with `ctl deploy`")
    })?;
    refuse_without_nodes(state, view).map(|()| release)
}

fn operation(kind: &str, summary: String, result: String, step: StepRecord) -> NewOperation {
    NewOperation {
        kind: kind.to_owned(),
        summary,
        result,
        subjects: Vec::new(),
        initial: Vec::new(),
        steps: vec![step],
        compensation: Vec::new(),
    }
}

pub(super) fn console(
    app: &str,
    program: &str,
    service: Option<&str>,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let release = current_release(app, state, view)?;
    let program: String =
        program.chars().filter(|it| !it.is_control()).take(MAX_PROGRAM_CHARS).collect();
    let kind = super::projects::console(find_app(app, state)?, service)?;
    let step = step(format!("run it in release {release}"), app, release, kind);
    let result = format!("{program} succeeded in {app}");
    Ok(Some(operation("run", format!("run {program} in {app}"), result, step)))
}

pub(super) fn cron(app: &str, name: &str, state: &State, view: &View) -> Result<Planned, Failure> {
    let release = current_release(app, state, view)?;
    let jobs = &find_app(app, state)?.cron;
    if !jobs.contains_key(name) {
        return Err(Failure::new(Code::NotFound, format!("{app} has no cron job {name}"))
            .next(format!("`ctl cron ls {app}` lists its jobs")));
    }
    let kind = RunKind::Cron { name: name.to_owned() };
    if let Some(active) = state.active_cron_run(app, name) {
        return Err(Failure::new(Code::OperationRunning, format!("{kind} is running"))
            .because(format!("run {} has not ended", active.id))
            .next(format!("`ctl logs {app} -f` shows its output")));
    }
    let summary = format!("run {kind} of {app}");
    Ok(Some(operation(
        "cron-run",
        summary,
        format!("{kind} of {app} succeeded"),
        step(format!("run it in release {release}"), app, release, kind),
    )))
}

pub(super) fn cancel(id: OperationId, state: &State) -> Result<Planned, Failure> {
    let record = state.operations.get(&id).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no operation {id}"))
            .next("`ctl op ls` lists the recent ones")
    })?;
    if record.state.is_finished() {
        return Ok(None);
    }
    if !CANCELABLE.contains(&record.kind.as_str()) {
        return Err(Failure::new(Code::Precondition, format!("operation {id} cannot be canceled"))
            .because(
                "only deploys, rollbacks, restarts, changes of variables or passwords, runs, \
                 restores, upgrades, drains, node removals and `ctl grow` can",
            )
            .next(format!("wait for it with `ctl op watch {id}`")));
    }
    // Every step of the rollback has its own time limit.
    let wait =
        StepRecord::new(format!("wait for operation {id} to end"), Work::Ended { id }, u64::MAX);
    let summary = format!("cancel operation {id}: {}", record.summary);
    // The operation may have finished before the cancellation was applied.
    let result = format!("operation {id} is no longer running");
    let mut initial = vec![Command::CancelOperation { id }];
    initial.extend(super::nodes::undo_drain(record));
    Ok(Some(NewOperation { initial, ..operation("cancel", summary, result, wait) }))
}
