//! Tries one new worker of each type before the old ones stop. A singleton has stopped already,
//! and a rollback starts it again.
//!
//! Its node times the probation and reports the crashes (see [`rung_api::probation`]), so all
//! probations run concurrently, and also during the watch of the web processes. The change is
//! rolled back only if the worker crashes twice and nothing else explains that. Other crashes warn.
//!
//! The step's `reached` has a bit for each worker that it has warned about. The rest of the
//! operation tolerates their crashes.

use rung_api::StepState;
use rung_api::soft::{InstanceState, InstanceStatus, QueueStatus};
use rung_bundle::{Manifest, Worker};
use rung_proto::{Code, Failure};

use crate::decisions::instances::{BAD_RELEASE_RESTARTS, is_on_target};
use crate::decisions::scheduler::processes::{Group, Layout};
use crate::queries::backlogs::Source;
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::operation::{OperationRecord, StepRecord, Work};
use crate::state::rollout::Probation;
use crate::state::{AppRecord, InstanceRecord, State};

/// One crash may be bad luck, such as a failover of the database.
const MAX_CRASHES: u32 = 2;
/// An old worker counts as failing if it has crashed since this long before the operation.
const RECENT_CRASH_MS: u64 = 60_000;

/// Adds a probation before each wait for a data center. Variables change everywhere at once, and
/// need only one.
pub(crate) fn add_steps(
    steps: &mut Vec<StepRecord>,
    (release, manifest): (u32, &Manifest),
    state: &State,
    view: &View,
) {
    let app = state.apps.get(&manifest.name);
    let is_tried = |(name, worker): &(&String, &Worker)| {
        worker.auto_rollback.or(manifest.web.auto_rollback) != Some(false)
            && !is_stopped(app, name, worker)
    };
    let workers = Vec::from_iter(manifest.workers.iter().filter(is_tried).map(|it| it.0.clone()));
    if manifest.project.is_some() || workers.is_empty() {
        return;
    }
    let is_deploy = app.is_none_or(|app| app.current != Some(release));
    let has_failed = |name: &&String| {
        let mut old = state.processes_of(&manifest.name, Some(name.as_str()));
        state.format >= 22 && old.any(|it| is_failing(it, view.now_ms, view))
    };
    let failing = workers.iter().filter(has_failed).cloned().collect();
    let probation = Probation { app: manifest.name.clone(), release, workers, failing };
    for planned in std::mem::take(steps) {
        if let Work::Converged { dc, .. } = &planned.work
            && (is_deploy || steps.is_empty())
        {
            let place = if is_deploy { format!(" in {dc}") } else { String::new() };
            let work = Work::Probation(Box::new(probation.clone()));
            let name = format!("try the new workers{place}");
            steps.push(StepRecord::new(name, work, planned.budget_ms));
        }
        steps.push(planned);
    }
}

/// Whether the operator has stopped a worker, or stops it with this release.
fn is_stopped(app: Option<&AppRecord>, name: &str, new: &Worker) -> bool {
    let old = app.and_then(|app| app.current_manifest()?.workers.get(name));
    let record = app.and_then(|app| app.workers.get(name));
    record.is_some_and(|it| it.want == 0 && it.scale.is_none())
        || new.instances.max == 0 && old.is_none_or(|old| old.instances != new.instances)
}

/// Whether an old worker crashes regardless of the change that began at `start_ms`.
fn is_failing(worker: &InstanceRecord, start_ms: u64, view: &View) -> bool {
    let fails = |it: &InstanceStatus| {
        it.state == InstanceState::Failed
            || it.is_crash_looping
            || it.restarts > 0 && it.since_ms >= start_ms.saturating_sub(RECENT_CRASH_MS)
    };
    !worker.drain && view.instance(worker.node, worker.id).is_some_and(fails)
}

fn find<'a>(operation: &'a OperationRecord, app: &str) -> Option<&'a Probation> {
    operation.steps.iter().find_map(|step| match &step.work {
        Work::Probation(it) if it.app == app => Some(&**it),
        _ => None,
    })
}

/// The release of a failed change. It is still the target where the rollback has not arrived, but
/// its workers must replace no more old ones.
pub(crate) fn rejected_release(app: &str, state: &State) -> Option<u32> {
    let undoing = state.operations.values().filter(|it| it.undoing && !it.state.is_finished());
    let has_restored_variables = |it: &OperationRecord| {
        it.kind == "env" && it.current_step().is_some_and(|(index, _)| index > 0)
    };
    undoing.filter(|it| !has_restored_variables(it)).find_map(|it| Some(find(it, app)?.release))
}

/// The probation of one worker type in a running operation.
pub(crate) struct Trial<'a> {
    operation: &'a OperationRecord,
    release: u32,
    worker: &'a str,
    bit: u64,
    /// An earlier step has warned about its crashes.
    pub is_excused: bool,
    /// A verdict precedes the next wait for a data center.
    pub is_open: bool,
}

enum Verdict {
    Pending,
    Pass,
    Warn(String),
    Fail(Failure),
}

impl<'a> Trial<'a> {
    pub fn of(app: &str, process: Option<&'a str>, state: &'a State) -> Option<Self> {
        let worker = process?;
        let running = state.operations.values().filter(|it| !it.state.is_finished());
        running.filter(|it| !it.undoing).find_map(|operation| {
            let steps = || operation.steps.iter();
            let probation = find(operation, app)?;
            let index = probation.workers.iter().position(|it| it == worker)?;
            let bit = 1_u64.checked_shl(u32::try_from(index).ok()?)?;
            let is_probation = |step: &StepRecord| matches!(step.work, Work::Probation(_));
            let is_excused = steps().any(|it| is_probation(it) && it.reached & bit != 0);
            let next = steps()
                .filter(|it| it.state != StepState::Done)
                .find(|it| is_probation(it) || matches!(it.work, Work::Converged { .. }));
            let is_open = !is_excused && next.is_some_and(is_probation);
            Some(Self { operation, release: probation.release, worker, bit, is_excused, is_open })
        })
    }

    /// Whether a worker that is scaled to zero needs an instance. The scheduler may choose any data
    /// center, so all must have the new release.
    pub fn needs_instance(&self, app: &AppRecord, dcs: &[String]) -> bool {
        self.is_open
            && app.scale(Some(self.worker)).is_some()
            && !app.is_held(Some(self.worker))
            && dcs.iter().all(|dc| app.target(dc) == Some(self.release))
    }

    /// Whether the old workers must keep running.
    pub fn retains_old(&self, group: &Group, state: &State, view: &View) -> bool {
        self.is_open
            && !group.stops_first()
            && self.can_fall_back(group, state)
            && group.instances.iter().any(|it| !it.drain && !is_on_target(it, group.app, state))
            && !matches!(self.verdict(group, state, view), Some(Verdict::Pass))
    }

    /// The first new instance.
    pub fn candidate<'g>(&self, group: &Group<'g>, state: &State) -> Option<&'g InstanceRecord> {
        group.instances.iter().copied().find(|it| !it.drain && self.is_new(it, group.app, state))
    }

    fn is_new(&self, instance: &InstanceRecord, app: &AppRecord, state: &State) -> bool {
        instance.release == self.release && is_on_target(instance, app, state)
    }

    fn can_fall_back(&self, group: &Group, state: &State) -> bool {
        let is_old = |it: &&InstanceRecord| !it.drain && !self.is_new(it, group.app, state);
        let current = group.app.current_manifest();
        let has_data = group.app.own_files(group.process).is_some()
            && current.is_some_and(|it| it.strategy(group.process).is_rolling());
        let can_restart_old = (group.is_singleton || has_data)
            && current.is_some_and(|it| it.workers.contains_key(self.worker));
        (!group.is_exclusive || has_data)
            && !self.operation.compensation.is_empty()
            && group.app.want(group.process) > 0
            && (can_restart_old || group.instances.iter().any(is_old))
    }

    /// `None` without a new instance.
    fn verdict(&self, group: &Group, state: &State, view: &View) -> Option<Verdict> {
        let record = self.candidate(group, state)?;
        let Some(status) = view.instance(record.node, record.id) else {
            return Some(Verdict::Pending);
        };
        let Some(report) = &status.probation else {
            let has_started = status.state != InstanceState::Starting || status.restarts > 0;
            return Some(if has_started { Verdict::Pass } else { Verdict::Pending });
        };
        let (app, can_fall_back) = (group.app, self.can_fall_back(group, state));
        let queues = self.queues(app, record, view);
        let has_jobs = queues.is_empty() || queues.iter().any(|it| it.ready + it.unacked > 0);
        if report.crashes == 0 {
            // It has loaded, and a mere warning is not worth the rest of the wait.
            let consumes = queues.iter().any(|it| it.consumed_by.contains(&record.id));
            let may_pass = consumes && report.was_healthy && !has_jobs && !can_fall_back;
            return Some(if may_pass { Verdict::Pass } else { Verdict::Pending });
        }
        let name = format!("{}/{}", app.name, self.worker);
        let warn = |context: &str| {
            let cause = report.cause.lines().next().unwrap_or_default();
            Verdict::Warn(format!("the new worker {name} crashed{context} ({cause})"))
        };
        let max_crashes = if report.was_healthy { MAX_CRASHES } else { BAD_RELEASE_RESTARTS };
        Some(if report.is_over {
            warn(", and then recovered")
        } else if self.old_workers_fail(group, state, view) {
            warn(", and the old workers fail too")
        } else if app.want(group.process) == 0 || report.was_healthy && !can_fall_back {
            warn("")
        } else if report.crashes < max_crashes && status.state != InstanceState::Failed {
            Verdict::Pending
        } else if report.was_healthy && report.was_connected && has_jobs {
            warn(", possibly during a job")
        } else {
            let (node, release) = (state.node_name(record.node), self.release);
            let mut next = format!("see `ctl logs {}` for details", app.name);
            if report.was_healthy {
                next += &format!(
                    "; under [worker.{}], set strategy = \"replace\" if it cannot run beside the \
                     old worker, or auto_rollback = false to proceed anyway",
                    self.worker
                );
            }
            let what = format!("the worker {name} of release {release} keeps crashing on {node}");
            Verdict::Fail(Failure::new(Code::AppFailed, what).because(&report.cause).next(next))
        })
    }

    fn old_workers_fail(&self, group: &Group, state: &State, view: &View) -> bool {
        let probation = find(self.operation, &group.app.name);
        let mut old = group.instances.iter().filter(|it| !self.is_new(it, group.app, state));
        probation.is_some_and(|it| it.failing.iter().any(|name| name == self.worker))
            || old.any(|it| is_failing(it, self.operation.created_ms, view))
    }

    /// Empty if its jobs cannot be counted.
    fn queues<'v>(
        &self,
        app: &AppRecord,
        candidate: &InstanceRecord,
        view: &'v View,
    ) -> Vec<&'v QueueStatus> {
        if let Source::Measured(_, sample) = Source::of(app, self.worker, view) {
            return Vec::from_iter(sample.queues.iter().filter(|_| sample.counts_running));
        }
        let watched = app.watched_queues(self.worker);
        let all = view.soft.values().flat_map(|soft| &soft.queues).filter(|it| it.app == app.name);
        all.filter(|it| watched.contains(&&*it.name) || it.consumed_by.contains(&candidate.id))
            .collect()
    }
}

/// The note and the `reached` of a finished step.
pub(crate) fn outcome(
    operation: &OperationRecord,
    Probation { app, release, .. }: &Probation,
    state: &State,
    view: &View,
) -> Result<(String, u64), Progress> {
    let layout = Layout::new(state, view);
    let (mut pending, mut warnings, mut excused) = (Vec::new(), Vec::new(), 0);
    for group in layout.groups_of(app) {
        let Some(trial) = Trial::of(app, group.process, state).filter(|it| it.is_open) else {
            continue;
        };
        let mut nodes = layout.counts(group).into_keys().filter_map(|it| state.nodes.get(&it));
        let is_planned = nodes.any(|node| group.app.target(&node.dc) == Some(*release));
        match trial.verdict(group, state, view).or(is_planned.then_some(Verdict::Pending)) {
            None | Some(Verdict::Pass) => {}
            Some(Verdict::Pending) => pending.push(trial.worker),
            Some(Verdict::Fail(failure)) => return Err(Progress::Failed(failure)),
            Some(Verdict::Warn(warning)) => {
                warnings.push(warning);
                excused |= trial.bit;
            }
        }
    }
    if !pending.is_empty() {
        return Err(Progress::Waiting(format!("waiting for {}", pending.join(", "))));
    }
    let undo = match state.apps.get(app).and_then(|it| it.current) {
        _ if warnings.is_empty() => return Ok((String::new(), 0)),
        _ if operation.kind == "env" => format!("; {}", super::page::undo_variables(app)),
        Some(previous) => format!("; `ctl rollback {app}` returns to release {previous}"),
        None => String::new(),
    };
    Ok((format!("warning: {}; see `ctl logs {app}`{undo}", warnings.join("; ")), excused))
}
