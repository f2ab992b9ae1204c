//! Watches a deploy or a change of variables on live traffic.
//!
//! Traffic moves to the new instances as they become healthy, but the old ones stay on standby.
//! When a route newly fails, load balancers split its next requests randomly between both
//! releases (see [`rung_proto::trials`]). The leader reads the outcomes from the access logs, and
//! [`comparison`] tests whether the new release is clearly worse. A failing database affects both
//! alike. Client errors and slowness are compared with the minutes before the deploy, and only warn.
//!
//! An app that replaces its instances has no standby, so its failures only cause a warning too.
//! Neither has a change of variables: its errors may be intended, as after a key was revoked.

mod comparison;
pub mod page;
pub mod probation;

use std::collections::BTreeSet;

use rung_api::{LogMatch, StepState};
use rung_bundle::Manifest;
use rung_proto::outcome::{Outcome, route_name};
use rung_proto::trials::Arm;
use rung_proto::{Code, Failure, InstanceId, OperationId};

pub use self::comparison::Comparison;
use self::comparison::{Decision, Sample};
use crate::decisions::instances::is_exclusive;
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{OperationRecord, StepRecord, StepUpdate, Work};
use crate::state::projects;
use crate::state::rollout::Watch;
use crate::state::{AppRecord, InstanceRecord, State};
/// The longest watch, from the first healthy instance on.
const MAX_WATCH_MS: u64 = 30_000;
/// After this much longer, the deploy continues without a result.
const GRACE_MS: u64 = 15_000;
/// Until then, a new instance may fail before its first success.
const WARM_UP_MS: u64 = 3_000;
/// No release passes sooner, because a request that hangs takes this long to reach the access log.
const MIN_WATCH_MS: u64 = 5_500;
/// An app has traffic if it had this many requests within [`MAX_WATCH_MS`], and one recently.
const MIN_REQUESTS: usize = 10;
const IDLE_MS: u64 = 5_000;
/// A change of variables waits this long for requests, if the app has so many per [`IDLE_MS`].
const ENV_WATCH_MS: u64 = 3_000;
const ENV_REQUESTS: usize = 25;
/// The period before the deploy with which a release is compared.
const BASELINE_MS: u64 = 300_000;
const SHOWN_ROUTES: usize = 5;
pub(crate) const UNWATCHED: &str =
    "warning: the watch timed out without a result; check the release's errors in `ctl status`";

/// Adds the watch to the steps of a deploy, or of a change of variables if the release is current.
pub(crate) fn add_steps(
    steps: &mut Vec<StepRecord>,
    app: &AppRecord,
    (release, manifest): (u32, &Manifest),
    state: &State,
) {
    let serves_http = |it: &Manifest| it.has_web() && it.service().is_none_or(|it| !it.is_tcp);
    let Some((previous, old)) = app.current.zip(app.current_manifest()) else { return };
    let previous_env = (release == previous).then_some(app.env_version);
    if manifest.web.auto_rollback == Some(false)
        || !(serves_http(manifest) && serves_http(old))
        || (previous_env.is_none() && projects::runs_alike(old, manifest, None))
        || !projects::upgraded_services(old, manifest).is_empty()
        || manifest.is_private() != old.is_private()
    {
        return;
    }
    let start_ms = u64::try_from(manifest.web.start_timeout().as_millis()).unwrap_or(u64::MAX);
    let step = |dc: Option<String>| {
        let place = dc.as_ref().map(|dc| format!(" in {dc}")).unwrap_or_default();
        let watch = Watch { app: app.name.clone(), release, previous, dc, previous_env };
        let name = format!("watch {} on live traffic{place}", watch.names()[0]);
        let wait_ms = previous_env.map_or(start_ms.max(MAX_WATCH_MS), |_| ENV_WATCH_MS);
        StepRecord::new(name, Work::Watch(Box::new(watch)), wait_ms.saturating_add(GRACE_MS))
    };
    if previous_env.is_some()
        || !manifest.strategy(None).is_rolling()
        || is_exclusive(app, None, state.processes_of(&app.name, None))
    {
        return steps.push(step(None));
    }
    for planned in std::mem::take(steps) {
        if let Work::Converged { dc, .. } = &planned.work {
            steps.push(step(Some(dc.clone())));
        }
        steps.push(planned);
    }
}

/// The watches with standby instances in the app's running deploy.
fn standby_watches<'a>(
    app: &'a str,
    state: &'a State,
) -> impl Iterator<Item = (&'a OperationRecord, &'a StepRecord, &'a Watch)> {
    let running = state.operations.values().filter(|it| !it.state.is_finished());
    let steps =
        running.flat_map(|operation| operation.steps.iter().map(move |step| (operation, step)));
    steps.filter_map(move |(operation, step)| match &step.work {
        Work::Watch(watch) if watch.app == app && watch.dc.is_some() => {
            Some((operation, step, &**watch))
        }
        _ => None,
    })
}

/// The rollout for which load balancers put the replaced instances on standby.
pub fn standby<'a>(app: &'a AppRecord, state: &'a State) -> Option<(OperationId, &'a Watch)> {
    let (operation, _, watch) = standby_watches(&app.name, state).find(|it| !it.0.undoing)?;
    (watch.previous_env.is_some() || !app.targets.is_empty()).then_some((operation.id, watch))
}

/// The release whose pages visitors get: one that is being watched, or else the current one.
pub fn serving_release(app: &AppRecord, state: &State) -> Option<u32> {
    let mut watches = standby_watches(&app.name, state);
    let serving = watches.find(|(operation, step, _)| !operation.undoing && step.reached > 0);
    serving.map(|(.., watch)| watch.release).or(app.current)
}

/// Whether an old instance must keep running, for the comparison or for an instant rollback.
pub(crate) fn retains(instance: &InstanceRecord, dc: &str, state: &State) -> bool {
    standby_watches(&instance.app, state).any(|(_, step, watch)| {
        watch.is_old(instance) && watch.dc.as_deref() == Some(dc) && step.state != StepState::Done
    })
}

/// The progress of the step without the access logs. `converged` reports instances that crash.
pub(crate) fn progress(
    watch: &Watch,
    step: &StepRecord,
    converged: impl FnOnce() -> Progress,
    view: &View,
) -> Progress {
    let deadline_ms = match step.reached {
        0 => step.started_ms.saturating_add(step.budget_ms),
        _ => step.reached_ms + MAX_WATCH_MS + GRACE_MS,
    };
    match watch.dc.as_ref().map(|_| converged()) {
        Some(Progress::Failed(failure)) => Progress::Failed(failure),
        _ if view.now_ms >= deadline_ms => Progress::Reached,
        _ => Progress::Waiting(String::new()),
    }
}

/// A running [`Work::Watch`]. Its step's `reached` is 1 once the new release has served traffic.
pub struct Watching<'a> {
    pub operation: &'a OperationRecord,
    pub watch: &'a Watch,
    index: usize,
    step: &'a StepRecord,
}

/// What the requests so far show.
#[derive(Clone, PartialEq, Debug)]
pub enum Verdict {
    Undecided,
    Update(StepUpdate),
    /// The caller gathers the details for [`Watching::reject`].
    Worse(Comparison),
}

/// The watches that wait for a verdict.
pub fn watching(state: &State) -> impl Iterator<Item = Watching<'_>> {
    state.operations.values().filter(|it| !it.state.is_finished()).filter_map(|operation| {
        let (index, step) = operation.current_step()?;
        let Work::Watch(watch) = &step.work else { return None };
        (step.state == StepState::Running).then_some(Watching { operation, watch, index, step })
    })
}

impl Watching<'_> {
    /// The start of the requests that [`Self::judge`] needs.
    pub fn since_ms(&self) -> u64 {
        self.step.started_ms.saturating_sub(MAX_WATCH_MS)
    }

    /// The start and end of the baseline.
    pub fn baseline_ms(&self) -> (u64, u64) {
        let until_ms = self.operation.created_ms;
        (until_ms.saturating_sub(BASELINE_MS), until_ms)
    }

    /// The instance, if it runs the new release or variables.
    pub fn new_instance<'s>(
        &self,
        id: Option<InstanceId>,
        state: &'s State,
    ) -> Option<&'s InstanceRecord> {
        state.instances.get(&id?).filter(|instance| self.watch.is_new(instance))
    }

    /// Judges by the app's newest `requests`, and by those of the `baseline`.
    pub fn judge(
        &self,
        requests: &[LogMatch],
        baseline: &[LogMatch],
        state: &State,
        view: &View,
    ) -> Verdict {
        let done = |note: String| Verdict::Update(self.update(StepState::Done, note));
        let mut earlier = self.operation.steps[..self.index].iter();
        if earlier.any(|step| matches!(step.work, Work::Watch(_)) && step.reached > 0) {
            return done("it was watched in another data center".to_owned());
        }
        let placed = state.processes_of(&self.watch.app, None);
        let new = Vec::from_iter(placed.filter(|it| self.watch.is_new(it) && !it.drain));
        let has_traffic = self.has_traffic(requests, state, view.now_ms);
        if self.step.reached == 0 {
            return match new.iter().any(|it| view.is_healthy(it.node, it.id)) {
                _ if !has_traffic => done("too little traffic to judge".to_owned()),
                true => Verdict::Update(StepUpdate {
                    reached: 1,
                    ..self.update(StepState::Running, String::new())
                }),
                false => Verdict::Undecided,
            };
        }
        let before = baseline.iter().filter_map(|line| self.sample(line, true, state, view));
        let ended = BTreeSet::from_iter(requests.iter().filter_map(|it| request_id(it, false)));
        let latest =
            requests.iter().filter(|it| request_id(it, true).is_none_or(|id| !ended.contains(id)));
        let during = latest.filter_map(|line| self.sample(line, false, state, view));
        let nodes = BTreeSet::from_iter(new.iter().map(|instance| instance.node));
        let comparison = Comparison::of(Vec::from_iter(before.chain(during)).iter(), nodes.len());
        let watched_ms = view.now_ms.saturating_sub(self.step.reached_ms);
        if self.watch.previous_env.is_some() {
            return match comparison.regressions[..] {
                _ if watched_ms < ENV_WATCH_MS => Verdict::Undecided,
                [] => done(comparison.total.to_string()),
                _ => Verdict::Update(self.warn(&comparison)),
            };
        }
        let may_pass = watched_ms >= MIN_WATCH_MS;
        // Without standby there is nothing to wait for, and the operator should know at once.
        let is_failing = self.watch.dc.is_none() && may_pass && !comparison.regressions.is_empty();
        match comparison
            .decision(may_pass, watched_ms >= MAX_WATCH_MS || !has_traffic || is_failing)
        {
            Some(Decision::RollBack) => Verdict::Worse(comparison),
            Some(Decision::Warn) => Verdict::Update(self.warn(&comparison)),
            Some(Decision::Pass) => done(comparison.total.to_string()),
            None => Verdict::Undecided,
        }
    }

    /// Ends the step for a release that stays, although some of its routes are worse.
    fn warn(&self, comparison: &Comparison) -> StepUpdate {
        let (Watch { app, previous_env, .. }, [release, previous]) =
            (self.watch, self.watch.names());
        let routes = match &comparison.regressions[..] {
            [] => comparison.new.to_string(),
            routes => shorten(routes, "; "),
        };
        let message = format!("{app} {release} does worse than {previous}: {routes}");
        let next = match &comparison.broken_by_rollback[..] {
            _ if previous_env.is_some() => page::undo_variables(app),
            [] => format!("`ctl rollback {app}` returns to {previous}"),
            routes => format!(
                "it was not rolled back, because {previous} now fails {}; deploy a fix",
                shorten(routes, ", ")
            ),
        };
        let note = format!("warning: {message}; {next}");
        let (kind, app) = ("release-failing".to_owned(), Some(app.clone()));
        let commands = vec![Command::Note { kind, message, node: None, app }];
        StepUpdate { commands, ..self.update(StepState::Done, note) }
    }

    /// Ends the step for a release that is worse. `details` are its failing routes and log lines.
    pub fn reject(
        &self,
        comparison: &Comparison,
        routes: &str,
        log: &str,
        state: &State,
    ) -> StepUpdate {
        let (app, [release, previous]) = (&self.watch.app, self.watch.names());
        let what = format!("{app} {release} fails more requests than {previous}");
        let Comparison { new, old, .. } = comparison;
        let mut why = format!(
            "on {release}, {new}; on {previous} at the same time, {old}\n\
             failing routes: {routes}"
        );
        let record = state.apps.get(app).and_then(|app| app.releases.get(&self.watch.release));
        if record.is_some_and(|it| it.manifest.release_command().is_some()) {
            why.push_str(
                "\nthe release command has run, and the rollback does not undo its migrations",
            );
        }
        if !comparison.untried.is_empty() {
            let routes = shorten(&comparison.untried, ", ");
            why.push_str(&format!(
                "\ncheck these routes, which {previous} has hardly served since: {routes}"
            ));
        }
        if !log.is_empty() {
            why.push_str(&format!("\nlast log lines:\n{log}"));
        }
        let failure = Failure::new(Code::AppFailed, &what).because(why).next(format!(
            "see `ctl logs {app}`; to proceed anyway, set auto_rollback = false under [web]"
        ));
        StepUpdate { failure: Some(failure), ..self.update(StepState::Failed, what) }
    }

    fn update(&self, to: StepState, note: String) -> StepUpdate {
        let (step, from, commands) = (self.index, StepState::Running, Vec::new());
        StepUpdate { undoing: false, step, from, to, note, reached: 0, commands, failure: None }
    }

    /// Only requests for the instances in the watched data center count.
    fn has_traffic(&self, requests: &[LogMatch], state: &State, now_ms: u64) -> bool {
        let is_here = |id: InstanceId| {
            let node = state.instances.get(&id).and_then(|it| state.nodes.get(&it.node));
            self.watch.dc.as_ref().is_none_or(|dc| node.is_some_and(|node| node.dc == *dc))
        };
        let is_for_app = |line: &&LogMatch| match (line.instance, &line.request) {
            (Some(id), _) => is_here(id),
            // While the instances are replaced, requests find none.
            (None, request) => {
                self.watch.dc.is_none() && request.as_ref().is_some_and(|it| it.status == 503)
            }
        };
        let ages = Vec::from_iter(
            requests.iter().filter(is_for_app).map(|it| now_ms.saturating_sub(it.at_ms)),
        );
        let count = |max_ms: u64| ages.iter().filter(|age| **age <= max_ms).count();
        match self.step.reached {
            0 if self.watch.previous_env.is_some() => count(IDLE_MS) >= ENV_REQUESTS,
            0 => count(IDLE_MS) > 0 && count(MAX_WATCH_MS) >= MIN_REQUESTS,
            _ => count(IDLE_MS + MIN_WATCH_MS) > 0,
        }
    }

    /// Requests that reached no instance, such as rejections under overload, are no samples.
    fn sample(
        &self,
        line: &LogMatch,
        is_baseline: bool,
        state: &State,
        view: &View,
    ) -> Option<Sample> {
        let (id, request) = (line.instance?, line.request.as_ref()?);
        let outcome = request.outcome();
        if request.status == 0 && !outcome.is_failure() {
            return None;
        }
        let new = self.new_instance(Some(id), state);
        let arm = match (is_baseline, new, request.compared) {
            (true, ..) => None,
            (false, Some(_), false) => Some(Arm::New),
            (false, Some(_), true) => Some(Arm::ComparedNew),
            (false, None, true) => Some(Arm::ComparedOld),
            (false, None, false) => return None,
        };
        let status = new.and_then(|it| view.instance(it.node, id)).filter(|it| it.restarts == 0);
        Some(Sample {
            route: route_name(&request.method, &request.path),
            outcome,
            arm,
            instance: id.0,
            node: state.instances.get(&id).map_or(0, |instance| instance.node.0),
            is_warming_up: status.is_some_and(|status| line.at_ms < status.since_ms + WARM_UP_MS),
            age_ms: view.now_ms.saturating_sub(line.at_ms) + request.took_us / 1_000,
            service_us: request.took_us.saturating_sub(request.queued_us),
        })
    }
}

/// The ID of a request, if its line is of the given kind. An overdue one has a second line later.
fn request_id(line: &LogMatch, is_overdue: bool) -> Option<&str> {
    let request = line.request.as_ref()?;
    ((request.outcome() == Outcome::Overdue) == is_overdue).then_some(&request.id)
}

fn shorten(routes: &[String], separator: &str) -> String {
    let shown = routes[..routes.len().min(SHOWN_ROUTES)].join(separator);
    match routes.len().saturating_sub(SHOWN_ROUTES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests;
