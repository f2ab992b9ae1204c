//! Commands about runs and cron jobs.

use rung_api::FinishedRun;
use rung_bundle::Manifest;
use rung_proto::run::{RunKind, RunResult};
use rung_proto::{Code, Failure, InstanceId, OperationId};

use super::{Attempt, refuse, retention};
use crate::state::command::RunCommand;
use crate::state::{
    AppRecord, BuildRecord, MAX_ACTIVE_RUNS, MAX_FINISHED_RUNS, RunRecord, RunStart, Update,
};

/// How much of a cron run's failure the app's record retains. The log has the rest.
const MAX_CRON_DETAIL_CHARS: usize = 400;

impl Attempt<'_> {
    pub(super) fn run_command(&mut self, command: &RunCommand) -> Result<(), Failure> {
        match command {
            RunCommand::Assign { id, node } => {
                let run = self.unstarted_run(*id)?;
                self.put_run(RunRecord { node: Some(*node), ..run });
            }
            RunCommand::Start { id, node, incarnation } => {
                let run = self.unstarted_run(*id)?;
                if run.node != Some(*node) || run.is_canceled {
                    return refuse(Code::IndexChanged, format!("run {id} has changed"));
                }
                let start = RunStart { incarnation: *incarnation, at_ms: self.proposal.at_ms };
                self.put_run(RunRecord { start: Some(start), ..run });
            }
            RunCommand::Finish { id, result } => self.finish_run(*id, result)?,
            RunCommand::Fire { app, name, due_ms } => self.fire(app, name, *due_ms)?,
        }
        Ok(())
    }

    fn active_run(&self, id: InstanceId) -> Result<RunRecord, Failure> {
        match self.machine.state.runs.get(&id) {
            Some(run) if run.result.is_none() => Ok(run.clone()),
            _ => refuse(Code::IndexChanged, format!("run {id} has ended")),
        }
    }

    fn unstarted_run(&self, id: InstanceId) -> Result<RunRecord, Failure> {
        match self.active_run(id)? {
            run if run.start.is_none() => Ok(run),
            _ => refuse(Code::IndexChanged, format!("run {id} has started")),
        }
    }

    fn put_run(&mut self, run: RunRecord) {
        self.put(Update::Run(run.id, Some(Box::new(run))));
    }

    pub(super) fn create_run(
        &mut self,
        app: &str,
        release: u32,
        kind: &RunKind,
        operation: Option<OperationId>,
    ) -> Result<InstanceId, Failure> {
        let record = self.app(app)?;
        let state = &self.machine.state;
        if record.removing || !record.releases.contains_key(&release) {
            return refuse(Code::NotFound, format!("release {release} of {app} was removed"));
        }
        if record.restoring {
            return refuse(Code::Precondition, format!("{app} is stopped for a restore"));
        }
        if let RunKind::Cron { name } = kind
            && let Some(active) = state.active_cron_run(app, name)
        {
            return refuse(
                Code::OperationRunning,
                format!("{kind} is running as run {}", active.id),
            );
        }
        if operation.is_some() && state.active_runs_of(app).count() >= MAX_ACTIVE_RUNS {
            return refuse(Code::Overloaded, format!("{app} has {MAX_ACTIVE_RUNS} active runs"));
        }
        let id = InstanceId(self.next_id());
        self.put_run(RunRecord {
            id,
            app: app.to_owned(),
            release,
            kind: kind.clone(),
            operation,
            created_ms: self.proposal.at_ms,
            node: None,
            start: None,
            is_canceled: false,
            result: None,
        });
        Ok(id)
    }

    /// The due time is committed together with its run, so no later leader fires it again.
    fn fire(&mut self, app: &str, name: &str, due_ms: u64) -> Result<(), Failure> {
        let mut record = self.app(app)?;
        let is_held = !record.fires_cron_jobs();
        let job = record.cron.get_mut(name).filter(|job| job.handled_ms < due_ms && !is_held);
        let (Some(job), Some(release)) = (job, record.current) else {
            return refuse(
                Code::IndexChanged,
                format!("this run of {app}/{name} has already been handled"),
            );
        };
        // One run catches up with all due times that an outage has missed.
        job.handled_ms = due_ms.max(self.proposal.at_ms);
        if self.machine.state.active_cron_run(app, name).is_some() {
            job.skipped = job.skipped.saturating_add(1);
        } else {
            job.skipped = 0;
            self.create_run(app, release, &RunKind::Cron { name: name.to_owned() }, None)?;
        }
        self.put_app(record);
        Ok(())
    }

    fn finish_run(&mut self, id: InstanceId, result: &RunResult) -> Result<(), Failure> {
        let run = self.active_run(id)?;
        let mut app = self.app(&run.app)?;
        let node = run.node.map(|node| self.machine.state.node_name(node));
        match (&run.kind, run.node) {
            (RunKind::Build { platform }, Some(node)) if result.outcome.is_success() => {
                if let Some(release) = app.releases.get_mut(&run.release) {
                    let build = BuildRecord { node, layers: result.layers.clone() };
                    release.builds.insert(platform.clone(), build);
                }
                self.put_app(app);
            }
            (RunKind::Cron { name }, _) => {
                // Without a recognized cause, the first line only introduces the output.
                let first = result.detail.lines().next().filter(|line| !line.ends_with(':'));
                let cause = first.or(result.detail.lines().last()).unwrap_or_default().trim();
                let cause: String = cause.chars().take(MAX_CRON_DETAIL_CHARS).collect();
                let last = FinishedRun {
                    id,
                    node: node.clone().unwrap_or_default(),
                    started_ms: run.start.map_or(run.created_ms, |start| start.at_ms),
                    ended_ms: self.proposal.at_ms,
                    result: RunResult::new(result.outcome.clone(), cause),
                };
                if let Some(job) = app.cron.get_mut(name) {
                    if self.machine.state.format >= 22 {
                        job.count_run(&last);
                    }
                    job.last = Some(last);
                }
                self.put_app(app);
                if !result.outcome.is_success() {
                    let message = format!("{} of {} {}", run.kind, run.app, result.outcome);
                    self.event("cron-failed", message, node, Some(run.app.clone()));
                }
            }
            _ => {}
        }
        self.trim_runs();
        self.put_run(RunRecord { result: Some(result.clone()), ..run });
        Ok(())
    }

    fn trim_runs(&mut self) {
        let state = &self.machine.state;
        let is_awaited = |run: &RunRecord| {
            let operation = run.operation.and_then(|id| state.operations.get(&id));
            operation.is_some_and(|operation| !operation.state.is_finished())
        };
        let finished = state.runs.values().filter(|run| run.result.is_some() && !is_awaited(run));
        let finished = finished.rev().map(|run| (run.id, Some(run.app.as_str())));
        let old = retention::expired(finished, MAX_FINISHED_RUNS - 1, state);
        old.into_iter().for_each(|id| self.put(Update::Run(id, None)));
    }

    pub(super) fn cancel_runs(&mut self, matches: impl Fn(&RunRecord) -> bool) {
        let runs = self.machine.state.active_runs().filter(|run| !run.is_canceled && matches(run));
        for run in runs.cloned().collect::<Vec<_>>() {
            self.put_run(RunRecord { is_canceled: true, ..run });
        }
    }

    pub(super) fn remove_runs_of(&mut self, app: &str) {
        let runs = self.machine.state.runs.values().filter(|run| run.app == app);
        for id in runs.map(|run| run.id).collect::<Vec<_>>() {
            self.put(Update::Run(id, None));
        }
    }
}

/// Adopts the cron jobs of the release that becomes current. A new schedule starts now, so that it
/// does not catch up with the past.
pub(super) fn follow_cron_jobs(app: &mut AppRecord, manifest: &Manifest, now_ms: u64) {
    let before = app.current_manifest().map(|before| before.cron.clone()).unwrap_or_default();
    app.cron.retain(|name, _| manifest.cron.contains_key(name));
    for (name, job) in &manifest.cron {
        let record = app.cron.entry(name.clone()).or_default();
        let old = before.get(name);
        if old.is_none_or(|old| (&old.schedule, &old.timezone) != (&job.schedule, &job.timezone)) {
            record.handled_ms = record.handled_ms.max(now_ms);
        }
        if old.is_some_and(|old| old.task.command != job.task.command) {
            record.quick_runs = None;
        }
    }
}
