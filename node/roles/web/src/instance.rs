//! The actor of one instance: drives its [`Lifecycle`] with real processes, checks and clocks.
//!
//! Processes never outlive their actor. After a crash it kills them, and its next life starts
//! new ones.

mod actions;
mod listeners;
mod operation;
pub(crate) mod own_files;
mod probation;
mod probe;
mod resources;
mod sidekiq;
mod spec;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rustix::process::Signal;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tracing::{error, info, warn};

use crate::cause::LastWords;
use crate::gate::{Door, Gate};
use crate::health_check::HealthCheck;
use crate::launch::Running;
use crate::lifecycle::{Action, Event, Lifecycle, Policy};
use crate::logs::{self, AppLog, LogLine, Source};
use crate::role::Shared;
use crate::usage::Sample;
use operation::{Operation, OperationId};
use probation::Probation;
use probe::CheckError;
use resources::{LimitEvents, Resources};
pub(crate) use spec::Goal;
pub use spec::{BuildContext, InstanceSpec, RunSpec, ServiceSpec};

/// A worker does not listen. It counts as healthy when it has run for this long.
const WORKER_WARM_UP: Duration = Duration::from_secs(1);
/// See [`Policy::internal_error_timeout`].
const REPLACEMENT_ERROR_TIMEOUT: Duration = Duration::from_secs(30);

enum InstanceMessage {
    GoalChanged,
    /// The lifecycle's deadline has passed.
    Deadline,
    Completed(OperationId, Outcome),
}

/// The result of an [`Operation`].
enum Outcome {
    Event(Event),
    Prepared(Vec<PathBuf>),
    /// A stopping worker has not been sent SIGTERM yet.
    StillBusy,
    /// A worker on probation has a connection to the store of its jobs.
    Connected,
    Done,
    /// Whether a lone instance has data files.
    Searched(bool),
    /// Its predecessor has written its first data since this process started.
    MissedData,
    /// Its processes have exited, with the result of a last search for data files.
    Gone(Option<bool>),
    Launched(Box<Running>),
    Exited {
        how: String,
        is_clean: bool,
        events: LimitEvents,
    },
    Sampled(Option<Sample>, LimitEvents),
    Checked(Result<(), CheckError>, HealthCheck),
}

struct Instance {
    shared: Arc<Shared>,
    spec: Arc<InstanceSpec>,
    gate: Arc<Gate>,
    goal: watch::Receiver<Goal>,
    handled_goal: Goal,
    lifecycle: Lifecycle,
    /// The origin of the lifecycle's clock.
    created: Instant,
    deadline: Timer,
    /// Opened when the actor starts.
    log: Option<Arc<AppLog>>,
    last: LastWords,
    layer_dirs: Vec<PathBuf>,
    running: Option<Running>,
    captures: Vec<oneshot::Receiver<()>>,
    checks: u32,
    health: HealthCheck,
    listeners: Arc<listeners::Listeners>,
    /// While this is set every check inspects the listeners, so that the instance is restarted
    /// like an unhealthy one.
    has_forbidden_listener: bool,
    /// Never canceled: it may have created a control group or a process that is not recorded yet.
    launch: Option<Operation>,
    /// Fetches the release, or waits for the balancers or for open requests. It also watches a
    /// worker's connections, and completes a stop.
    work: Option<Operation>,
    check: Option<Operation>,
    /// Waits for the first process to exit, and then for the others.
    exit: Option<Operation>,
    /// Waits for the next sample of its resource usage.
    sample: Option<Operation>,
    /// Searches for data files until it has found some.
    search: Option<Operation>,
    has_own_files: Option<bool>,
    resources: Resources,
    probation: Option<Probation>,
    /// Restarts in earlier lives of this actor.
    earlier_restarts: u32,
    /// The last reported state, and since when it holds.
    reported: Option<(InstanceState, u64)>,
}

/// The actor `instance:APP.ID`. It finishes when the instance has stopped.
pub(crate) fn actor(
    shared: Arc<Shared>,
    spec: Arc<InstanceSpec>,
    gate: Arc<Gate>,
    goal: watch::Receiver<Goal>,
) -> ChildSpec {
    let name = format!("instance:{}.{}", spec.app, spec.id);
    let create = move |cx: &Context<InstanceMessage>| {
        cx.watch(goal.clone(), || InstanceMessage::GoalChanged);
        let seed = spec.id.0 ^ shared.config.node.0;
        let status = shared.status.borrow();
        Instance {
            shared: Arc::clone(&shared),
            spec: Arc::clone(&spec),
            gate: Arc::clone(&gate),
            goal: goal.clone(),
            handled_goal: Goal::Run,
            lifecycle: Lifecycle::new(policy(&shared.config.policy, &spec), seed).0,
            created: Instant::now(),
            deadline: cx.timer(|| InstanceMessage::Deadline),
            log: None,
            last: LastWords::default(),
            layer_dirs: Vec::new(),
            running: None,
            captures: Vec::new(),
            checks: 0,
            health: HealthCheck::new(spec.health_rules()),
            listeners: Arc::default(),
            has_forbidden_listener: false,
            launch: None,
            work: None,
            check: None,
            exit: None,
            sample: None,
            search: None,
            has_own_files: None,
            resources: Resources::default(),
            probation: spec
                .worker()
                .filter(|_| spec.service.is_none())
                .map(|_| Probation::default()),
            earlier_restarts: status.iter().find(|it| it.id == spec.id).map_or(0, |it| it.restarts),
            reported: None,
        }
    };
    ChildSpec::actor(name, create).transient().never_give_up()
}

/// The node's policy with the timeouts of the instance's manifest.
fn policy(node: &Policy, spec: &InstanceSpec) -> Policy {
    let mut policy = node.clone();
    policy.start_deadline = spec.manifest.web.start_timeout();
    policy.fail_fast = spec.manifest.build.is_some() || spec.manifest.release.is_some();
    let is_urgent = spec.is_replacement && spec.manifest.web.start_timeout_ms.is_none();
    policy.internal_error_timeout = is_urgent.then_some(REPLACEMENT_ERROR_TIMEOUT);
    match spec.worker() {
        None => policy.drain_timeout = spec.manifest.web.drain_timeout(),
        Some(worker) => {
            (policy.first_check, policy.healthy_after) = (WORKER_WARM_UP, 2);
            policy.work_timeout = Some(Duration::from_millis(worker.drain_timeout_ms));
        }
    }
    if let Some(service) = &spec.service {
        policy.term_grace = service.stop_timeout;
    }
    policy
}

impl Actor for Instance {
    type Message = InstanceMessage;

    async fn started(&mut self, cx: &Context<InstanceMessage>) -> TaskResult {
        // The cleanup of the previous life may have timed out.
        self.kill_processes().await;
        let (shared, spec) = (Arc::clone(&self.shared), Arc::clone(&self.spec));
        match tokio::task::spawn_blocking(move || shared.logs.open(&spec.app)).await? {
            Ok(log) => self.log = Some(log),
            Err(error) => {
                error!(app = %self.spec.app, %error, "the app's log cannot be opened");
                let problem = Some(format!("its log cannot be opened: {error}"));
                let failed = InstanceStatus { problem, ..self.spec.status(InstanceState::Failed) };
                self.shared.publish(failed);
                cx.finish();
                return Ok(());
            }
        }
        // An instance that is draining already starts no process.
        self.follow_goal(cx).await;
        if self.handled_goal == Goal::Run {
            self.report();
            self.search_for_data(cx);
            self.act(Action::Prepare, cx).await;
        }
        Ok(())
    }

    async fn handle(
        &mut self,
        message: InstanceMessage,
        cx: &Context<InstanceMessage>,
    ) -> TaskResult {
        match message {
            InstanceMessage::GoalChanged => self.follow_goal(cx).await,
            InstanceMessage::Deadline => self.advance(Event::Tick, cx).await,
            InstanceMessage::Completed(id, outcome) => {
                let held = [
                    &mut self.launch,
                    &mut self.work,
                    &mut self.check,
                    &mut self.exit,
                    &mut self.sample,
                    &mut self.search,
                ];
                if held.into_iter().any(|slot| slot.take_if(|it| it.id == id).is_some())
                    && let Some(event) = self.accept(outcome, cx).await
                {
                    self.advance(event, cx).await;
                }
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<InstanceMessage>) {
        self.gate.set(Door::Closed);
        if self.log.is_some() && self.lifecycle.state() != InstanceState::Stopped {
            let goal = *self.goal.borrow();
            let state = match goal {
                Goal::Prepare | Goal::Run => InstanceState::Starting,
                Goal::Retire | Goal::Drain => InstanceState::Draining,
            };
            let restarts = self.restarts().saturating_add(1);
            self.shared.publish(InstanceStatus { restarts, ..self.spec.status(state) });
        }
        self.kill_processes().await;
        self.shared.tidy(self.spec.id).await;
    }
}

impl Instance {
    async fn follow_goal(&mut self, cx: &Context<InstanceMessage>) {
        let goal = *self.goal.borrow();
        if goal > self.handled_goal {
            self.handled_goal = goal;
            self.advance(if goal == Goal::Retire { Event::Retire } else { Event::Drain }, cx).await;
        }
    }

    /// Stores what an operation has produced, and returns its event for the lifecycle.
    async fn accept(&mut self, outcome: Outcome, cx: &Context<InstanceMessage>) -> Option<Event> {
        Some(match outcome {
            Outcome::Event(event) => event,
            Outcome::Prepared(dirs) => {
                self.layer_dirs = dirs;
                Event::Prepared(Ok(()))
            }
            Outcome::StillBusy => {
                self.terminate(false, cx).await;
                return None;
            }
            Outcome::Connected => {
                self.probation.as_mut()?.report.was_connected = true;
                return None;
            }
            Outcome::Done => return None,
            Outcome::Searched(found) => {
                self.has_own_files = self.has_own_files.max(Some(found));
                self.search_for_data(cx);
                self.report();
                return None;
            }
            Outcome::MissedData => {
                self.note("restarting the instance with its predecessor's data files".to_owned());
                self.signal(Signal::KILL).await;
                return None;
            }
            Outcome::Gone(found) => {
                self.has_own_files = self.has_own_files.max(found);
                Event::Gone
            }
            Outcome::Launched(running) => {
                self.health.reset();
                self.watch_process(*running, cx);
                Event::Launched(Ok(()))
            }
            Outcome::Sampled(sample, events) => {
                self.on_sample(sample, events, cx);
                return None;
            }
            Outcome::Exited { how, is_clean, events } => {
                let how = self.stop_sampling(how, events);
                self.note(how.clone());
                self.await_remaining_processes(cx);
                if is_clean { Event::ExitedCleanly(how) } else { Event::Exited(how) }
            }
            Outcome::Checked(result, health) => {
                self.health = health;
                self.has_forbidden_listener = matches!(result, Err(CheckError::Listener(_)));
                if let Err(CheckError::DiskUsage(problem)) = &result {
                    self.note(format!("stopping the instance: {problem}"));
                    self.last.add(std::iter::once(problem.as_str()));
                    self.signal(Signal::KILL).await;
                }
                if let Err(warning @ CheckError::Relayed) = &result {
                    self.note(warning.to_string());
                }
                let failed = u64::from(result.is_err());
                self.shared.counters.failed_checks.fetch_add(failed, Ordering::Relaxed);
                let hook_error =
                    self.running.as_ref().and_then(|it| it.family.groups().hook_error());
                result
                    .map_or_else(|error| error.into_event(hook_error), |()| Event::Checked(Ok(())))
            }
        })
    }

    /// Feeds an event to the lifecycle, publishes the new state, and performs the actions.
    async fn advance(&mut self, event: Event, cx: &Context<InstanceMessage>) {
        let now = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX);
        let (before, is_gone) = (self.lifecycle.state(), event == Event::Gone);
        if is_gone || matches!(event, Event::Launched(Err(_))) {
            self.last.end();
        }
        let is_recycling = self.lifecycle.is_recycling();
        let actions = self.lifecycle.on(event.clone(), now);
        self.follow_probation(&event, cx);
        let state = self.lifecycle.state();
        if is_gone {
            (self.running, self.check) = (None, None);
            let crashed =
                !is_recycling && matches!(state, InstanceState::Starting | InstanceState::Failed);
            self.shared.counters.crashes.fetch_add(u64::from(crashed), Ordering::Relaxed);
        }
        if state == InstanceState::Healthy && !self.lifecycle.is_crash_looping() {
            self.last.forget_failure();
        }
        if actions.contains(&Action::Terminate) {
            self.note_termination();
        }
        if before != state {
            let (app, id) = (&self.spec.app, self.spec.id);
            info!(%app, %id, from = ?before, to = ?state, "instance");
            if let Some(problem) = self.lifecycle.problem() {
                warn!(%app, %id, problem, "instance");
            }
            // Before `report` opens the gate.
            if state == InstanceState::Healthy {
                let since_ms = crate::unsaved::begin_watching().await;
                let (private, path) = (self.shared.private_dir(id), self.shared.private_dir(id));
                off_thread(move || crate::retained::mark(&path, since_ms)).await;
                own_files::with_lineage(&self.shared, &self.spec, move |it| it.settle(&private))
                    .await;
                // A volume may have adopted all of the predecessor's data.
                self.has_own_files = None;
                self.search_for_data(cx);
            }
        }
        self.report();
        for action in actions {
            self.act(action, cx).await;
        }
        match self.lifecycle.deadline() {
            Some(at) => self.deadline.set_at(self.created + Duration::from_millis(at)),
            None => self.deadline.cancel(),
        }
        if state == InstanceState::Stopped {
            cx.finish();
        }
    }

    fn note_termination(&self) {
        match (self.lifecycle.state(), self.lifecycle.problem()) {
            (InstanceState::Starting, Some(problem)) => {
                self.note(format!("stopping the instance: {problem}"))
            }
            (InstanceState::Draining, _) if self.spec.process.is_some() => {
                self.note("stopping the worker with SIGTERM".to_owned());
            }
            _ => {}
        }
    }

    /// Writes a line from Rung into the app's log.
    fn note(&self, text: String) {
        let Some(log) = self.log.clone() else { return };
        let text = self.spec.log_prefix() + &text;
        let line =
            LogLine { at_ms: logs::now_ms(), instance: self.spec.id, source: Source::Rung, text };
        tokio::task::spawn_blocking(move || log.append(vec![line]));
    }

    fn restarts(&self) -> u32 {
        self.earlier_restarts.saturating_add(self.lifecycle.restarts())
    }

    /// Updates the gate and then the status, so that a healthy instance always has an address.
    fn report(&mut self) {
        let (state, address) = (self.lifecycle.state(), self.address());
        let container = self.running.as_ref().and_then(|it| it.family.container.as_ref());
        self.gate.container_ip.send_replace(container.map(|it| it.link.ip().into()));
        self.gate.set(match (state, address) {
            (InstanceState::Healthy, Some(address)) => Door::Open(address),
            (InstanceState::Draining, _) => Door::Draining,
            _ => Door::Closed,
        });
        let since_ms = match self.reported {
            Some((before, since_ms)) if before == state => since_ms,
            _ => logs::now_ms(),
        };
        self.reported = Some((state, since_ms));
        let problem = self.lifecycle.problem().map(|why| format!("{why}{}", self.last.text()));
        self.shared.publish(InstanceStatus {
            pid: self.running.as_ref().map(|running| running.family.pid),
            port: address.map(|address| address.port()),
            restarts: self.restarts(),
            is_crash_looping: self.lifecycle.is_crash_looping(),
            since_ms,
            problem: self.resources.with_warnings(problem),
            page: self.health.page(),
            has_own_files: self.has_own_files,
            probation: self.probation.as_ref().map(|it| it.report.clone()),
            usage: self.resources.usage(),
            average_usage: self.resources.average_usage(),
            ..self.spec.status(state)
        });
    }
}

/// Runs blocking work on the blocking pool. It completes even if the caller is canceled. Returns
/// the default if the runtime is shutting down.
pub(crate) async fn off_thread<T: Default + Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_default()
}
