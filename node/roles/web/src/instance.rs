//! One instance: drives its [`Lifecycle`] with real processes, checks and clocks.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use rung_bundle::{Manifest, Worker};
use rung_proto::soft::{InstanceState, InstanceStatus};
use rung_proto::{Digest, InstanceId};
use rustix::process::Signal;
use tokio::process::Child;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::cause::LastWords;
use crate::family::Family;
use crate::gate::{Door, Gate};
use crate::health;
use crate::launch::{LAST_WORDS, Launch, Running, capture};
use crate::lifecycle::{Action, Event, Lifecycle, Millis};
use crate::logs::{self, AppLog, LogLine, Source};
use crate::role::Shared;
use crate::view::Means;
use crate::{disk, procfs};

/// An instance that this node is to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceSpec {
    pub id: InstanceId,
    pub app: String,
    pub release: u32,
    pub digest: Digest,
    pub manifest: Manifest,
    /// Which of its workers this is; a web process has no name.
    pub process: Option<String>,
    /// The app's variables and secrets from outside its manifest; they win over
    /// those in the manifest.
    pub env: BTreeMap<String, String>,
    /// Whether it is to take nothing new, finish, and stop.
    pub drain: bool,
    /// With `drain`: a worker has [`Policy::retire_timeout`](crate::Policy::retire_timeout) to
    /// exit, for as long as this stays set.
    pub retiring: bool,
}

/// What the cluster wants of an instance, in the order of urgency. It never goes back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Goal {
    Run,
    Retire,
    Drain,
}

impl InstanceSpec {
    pub(crate) fn goal(&self) -> Goal {
        match (self.drain, self.retiring) {
            (false, _) => Goal::Run,
            (true, true) => Goal::Retire,
            (true, false) => Goal::Drain,
        }
    }

    /// What the manifest says of it, if it is a worker.
    pub(crate) fn worker(&self) -> Option<&Worker> {
        self.manifest.workers.get(self.process.as_deref()?)
    }

    /// The shell command that it runs.
    pub(crate) fn command(&self) -> &str {
        self.worker().map_or(&self.manifest.web.command, |worker| &worker.command)
    }
}

/// A worker listens nowhere. It counts as healthy when it has run for so long.
const WORKER_RUNS: Duration = Duration::from_secs(1);
/// Of so many checks of a healthy instance, one looks where it listens and what it writes.
const LOOK_EVERY: u32 = 10;

/// What an operation in progress ends with.
enum Outcome {
    Event(Event),
    /// A health check, and whether it found the instance listening where it must not.
    Checked(Result<(), String>, bool),
    /// It fills the disk.
    Greedy(String),
    Prepared(Result<PathBuf, String>),
    Launched(Result<Running, String>),
}

type Operation = BoxFuture<'static, Outcome>;

pub(crate) struct Instance {
    shared: Arc<Shared>,
    spec: Arc<InstanceSpec>,
    gate: Arc<Gate>,
    log: Arc<AppLog>,
    last: LastWords,
    lifecycle: Lifecycle,
    started: Instant,
    release_dir: PathBuf,
    running: Option<Running>,
    captures: Vec<JoinHandle<()>>,
    checks: u32,
    /// Whether it was last seen listening where it must not. Then every check looks again,
    /// so that it is ended like one that is ill.
    listens_wrong: bool,
    /// The operation of the present phase, the health check, and the wait for
    /// the end of the process. Dropping one cancels it.
    work: Option<Operation>,
    check: Option<Operation>,
    exit: Option<Operation>,
    reported: Option<(InstanceState, u64)>,
}

/// Runs an instance until it has stopped.
pub(crate) async fn run(
    shared: Arc<Shared>,
    spec: Arc<InstanceSpec>,
    gate: Arc<Gate>,
    mut goal: watch::Receiver<Goal>,
) -> io::Result<()> {
    let log = shared.logs.open(&spec.app)?;
    let mut policy = shared.config.policy.clone();
    policy.start_deadline = spec.manifest.web.start_timeout();
    match spec.worker() {
        None => policy.drain_timeout = spec.manifest.web.drain_timeout(),
        Some(worker) => {
            (policy.first_check, policy.healthy_after) = (WORKER_RUNS, 2);
            policy.work_timeout = Some(Duration::from_millis(worker.drain_timeout_ms));
        }
    }
    let (mut lifecycle, mut actions) = Lifecycle::new(policy, spec.id.0 ^ shared.config.node.0);
    if *goal.borrow() != Goal::Run {
        // Nothing of it runs here after a restart of the node; nothing starts.
        actions = lifecycle.on(Event::Drain, 0);
    }
    let mut instance = Instance {
        shared,
        spec,
        gate,
        log,
        last: LastWords::default(),
        lifecycle,
        started: Instant::now(),
        release_dir: PathBuf::new(),
        running: None,
        captures: Vec::new(),
        checks: 0,
        listens_wrong: false,
        work: None,
        check: None,
        exit: None,
        reported: None,
    };
    instance.act(actions);
    instance.report();
    let mut handled = Goal::Run;
    while instance.lifecycle.state() != InstanceState::Stopped {
        let event = tokio::select! {
            outcome = next(&mut instance.exit) => instance.take(outcome),
            outcome = next(&mut instance.work) => instance.take(outcome),
            outcome = next(&mut instance.check) => instance.take(outcome),
            next = next_goal(&mut goal, handled), if handled != Goal::Drain => {
                handled = next;
                if next == Goal::Retire { Event::Retire } else { Event::Drain }
            }
            () = due(instance.lifecycle.deadline(), instance.started) => Event::Tick,
        };
        instance.on(event);
    }
    instance.clean_up();
    instance.shared.tidy(instance.spec.id).await;
    Ok(())
}

async fn next_goal(goal: &mut watch::Receiver<Goal>, handled: Goal) -> Goal {
    goal.wait_for(|goal| *goal > handled).await.map_or(Goal::Drain, |goal| *goal)
}

async fn next(operation: &mut Option<Operation>) -> Outcome {
    match operation {
        Some(running) => {
            let outcome = running.await;
            *operation = None;
            outcome
        }
        None => std::future::pending().await,
    }
}

async fn due(deadline: Option<Millis>, started: Instant) {
    match deadline {
        Some(at) => {
            let at = started + Duration::from_millis(at);
            tokio::time::sleep_until(at.into()).await;
        }
        None => std::future::pending().await,
    }
}

impl Instance {
    /// Turns an outcome into an event, keeping what belongs to it.
    fn take(&mut self, outcome: Outcome) -> Event {
        match outcome {
            Outcome::Event(Event::Exited(how)) => {
                let family = self.running.as_ref().map(|running| Arc::clone(&running.family));
                let captures = std::mem::take(&mut self.captures);
                let (shared, id) = (Arc::clone(&self.shared), self.spec.id);
                self.exit = Some(Box::pin(async move {
                    if let Some(family) = family {
                        family.gone().await;
                    }
                    // Its last words belong to the problem that is reported. A
                    // pipe that left the session may stay open for ever.
                    let _ = tokio::time::timeout(LAST_WORDS, join_all(captures)).await;
                    shared.tidy(id).await;
                    Outcome::Event(Event::Gone)
                }));
                Event::Exited(how)
            }
            Outcome::Event(event) => event,
            Outcome::Checked(result, listens_wrong) => {
                self.listens_wrong = listens_wrong;
                Event::Checked(result)
            }
            Outcome::Greedy(why) => {
                self.note(format!("ending it: {why}"));
                self.last.add(std::iter::once(why.as_str()));
                self.signal(Signal::KILL);
                Event::Checked(Err(why))
            }
            Outcome::Prepared(result) => Event::Prepared(result.map(|dir| self.release_dir = dir)),
            Outcome::Launched(Err(why)) => Event::Launched(Err(why)),
            Outcome::Launched(Ok(mut running)) => {
                if let Some(child) = running.child.take() {
                    self.watch_child(Arc::clone(&running.family), child);
                }
                self.running = Some(running);
                Event::Launched(Ok(()))
            }
        }
    }

    fn watch_child(&mut self, family: Arc<Family>, mut child: Child) {
        self.captures = capture(&mut child, self.spec.id, &self.log, &self.last);
        self.exit = Some(Box::pin(async move {
            let pid = family.pid;
            let how = match child.wait().await {
                Ok(status) if status.success() && off_thread(move || family.runs()).await => {
                    format!(
                        "process {pid} ended and left others in the background; the command must \
                         stay in the foreground (no `&`, no --daemon)"
                    )
                }
                Ok(status) => format!("process {pid} ended: {status}"),
                Err(error) => format!("process {pid} was lost: {error}"),
            };
            Outcome::Event(Event::Exited(how))
        }));
    }

    fn on(&mut self, event: Event) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let before = self.lifecycle.state();
        if let Event::Exited(how) = &event {
            self.note(how.clone());
        }
        if matches!(event, Event::Checked(Err(_))) {
            self.shared.counters.failed_checks.fetch_add(1, Ordering::Relaxed);
        }
        let gone = event == Event::Gone;
        if gone || matches!(event, Event::Launched(Err(_))) {
            self.last.end();
        }
        let actions = self.lifecycle.on(event, now);
        if gone {
            self.clean_up();
        }
        if self.lifecycle.state() == InstanceState::Healthy {
            self.last.forget_failure();
        }
        if self.lifecycle.state() == InstanceState::Starting
            && actions.contains(&Action::Terminate)
            && let Some(problem) = self.lifecycle.problem()
        {
            self.note(format!("ending it: {problem}"));
        }
        if self.spec.process.is_some()
            && self.lifecycle.state() == InstanceState::Draining
            && actions.contains(&Action::Terminate)
        {
            self.note("stopping the worker with SIGTERM".to_owned());
        }
        self.set_door();
        self.act(actions);
        if before != self.lifecycle.state() {
            let (app, id) = (&self.spec.app, self.spec.id);
            info!(%app, %id, from = ?before, to = ?self.lifecycle.state(), "instance");
            let problem = self.lifecycle.problem();
            if let Some(problem) = problem {
                warn!(%app, %id, problem, "instance");
            }
        }
        self.report();
    }

    fn set_door(&self) {
        let door = match (self.lifecycle.state(), &self.running) {
            (InstanceState::Healthy, Some(Running { port: Some(port), .. })) => {
                Door::Open(self.address(*port))
            }
            (InstanceState::Draining, _) => Door::Draining,
            _ => Door::Closed,
        };
        self.gate.set(door);
    }

    fn address(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.shared.config.host, port)
    }

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Prepare => self.work = Some(self.prepare()),
                Action::Launch => self.work = Some(self.launch()),
                Action::Check => self.check = Some(self.check()),
                Action::AskBalancers => {
                    self.check = None;
                    let drained = (self.shared.drained)(&self.spec);
                    self.work = Some(Box::pin(async move {
                        drained.await;
                        Outcome::Event(Event::LetGo)
                    }));
                }
                Action::AwaitRequests => self.work = Some(self.await_requests()),
                Action::Terminate => self.signal(Signal::TERM),
                Action::Kill => self.signal(Signal::KILL),
            }
        }
    }

    fn signal(&mut self, signal: Signal) {
        self.check = None;
        self.work = None;
        let Some(running) = &self.running else {
            return;
        };
        if signal == Signal::TERM && self.spec.process.is_some() {
            // Some hand their jobs to processes of their own and end these when they are done.
            // Told themselves, those would end at once.
            running.family.signal_command(signal);
        } else {
            running.family.signal(signal);
        }
    }

    fn prepare(&self) -> Operation {
        let (shared, spec) = (Arc::clone(&self.shared), Arc::clone(&self.spec));
        Box::pin(async move {
            Outcome::Prepared(match shared.user_of(&spec.app).await {
                Ok(owner) => shared.releases.ready(spec.digest, owner).await,
                Err(why) => Err(why),
            })
        })
    }

    fn launch(&self) -> Operation {
        self.shared.counters.starts.fetch_add(1, Ordering::Relaxed);
        let launch = Launch {
            shared: Arc::clone(&self.shared),
            spec: Arc::clone(&self.spec),
            dir: self.release_dir.clone(),
            log: Arc::clone(&self.log),
            last: self.last.clone(),
        };
        Box::pin(async move { Outcome::Launched(launch.run().await) })
    }

    fn check(&mut self) -> Operation {
        let Some(running) = &self.running else {
            return Box::pin(async { Outcome::Event(Event::Checked(Err("not running".into()))) });
        };
        let address = running.port.map(|port| self.address(port));
        let family = Arc::clone(&running.family);
        let spec = Arc::clone(&self.spec);
        let serving = self.lifecycle.state() == InstanceState::Healthy;
        let look = !serving || self.listens_wrong || self.checks.is_multiple_of(LOOK_EVERY);
        self.checks = self.checks.wrapping_add(1);
        let folders = self.shared.private_dir(spec.id);
        let copied = (self.shared.means != Means::Overlay).then(|| self.release_dir.clone());
        Box::pin(async move {
            if look && let Err(why) = check_disk(folders, copied).await {
                return Outcome::Greedy(why);
            }
            let Some(address) = address else {
                return Outcome::Checked(Ok(()), false);
            };
            let web = &spec.manifest.web;
            let mut listens_wrong = false;
            let mut result =
                health::check(address, &spec.manifest.domain, web.health.as_deref()).await;
            if result.is_ok() && look {
                result = check_listeners(family, address, web.allow_public_listen).await;
                listens_wrong = result.is_err();
            } else if result.is_err() && !serving {
                let elsewhere = off_thread(move || {
                    let own = procfs::socket_inodes(&family.processes());
                    procfs::listens_elsewhere(&procfs::sockets(), &own, address)
                });
                result = elsewhere.await.map_or(result, Err);
            }
            Outcome::Checked(result, listens_wrong)
        })
    }

    /// No stream over the mesh, and no connection straight to the port, which is
    /// how balancers of this node come.
    fn await_requests(&self) -> Operation {
        let gate = Arc::clone(&self.gate);
        let port = self.running.as_ref().and_then(|running| running.port);
        let address = port.map(|port| self.address(port));
        Box::pin(async move {
            let mut pause = Duration::from_millis(10);
            loop {
                gate.empty().await;
                let open = match address {
                    Some(address) => has_connections(address).await,
                    None => false,
                };
                if !open {
                    return Outcome::Event(Event::Finished);
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(Duration::from_millis(200));
            }
        })
    }

    /// Forgets the process that is gone.
    fn clean_up(&mut self) {
        let Some(running) = self.running.take() else {
            return;
        };
        self.exit = None;
        self.check = None;
        if let Some(port) = running.port {
            self.shared.release_port(port);
        }
        if self.lifecycle.state() == InstanceState::Starting
            || self.lifecycle.state() == InstanceState::Failed
        {
            self.shared.counters.crashes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Writes a line of Rung's own into the app's log.
    fn note(&self, text: String) {
        let line =
            LogLine { at_ms: logs::now_ms(), instance: self.spec.id, source: Source::Rung, text };
        let log = Arc::clone(&self.log);
        tokio::task::spawn_blocking(move || log.append(vec![line]));
    }

    fn report(&mut self) {
        let state = self.lifecycle.state();
        let since_ms = match self.reported {
            Some((before, since)) if before == state => since,
            _ => logs::now_ms(),
        };
        self.reported = Some((state, since_ms));
        let problem = self.lifecycle.problem().map(|why| format!("{why}{}", self.last.text()));
        let spec = &self.spec;
        self.shared.publish(InstanceStatus {
            pid: self.running.as_ref().map(|running| running.family.pid),
            port: self.running.as_ref().and_then(|running| running.port),
            restarts: self.lifecycle.restarts(),
            since_ms,
            problem,
            process: spec.process.clone(),
            ..InstanceStatus::new(spec.id, &spec.app, spec.release, state)
        });
    }
}

/// Reading `/proc` blocks, if only for a moment. What is asked is no when the runtime ends.
async fn off_thread<T: Default + Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_default()
}

async fn check_disk(folders: PathBuf, copied: Option<PathBuf>) -> Result<(), String> {
    let found = off_thread(move || Some(disk::check(&folders, copied.as_deref())));
    found.await.unwrap_or(Ok(()))
}

async fn check_listeners(
    family: Arc<Family>,
    address: SocketAddr,
    public: bool,
) -> Result<(), String> {
    let found = off_thread(move || {
        let own = procfs::socket_inodes(&family.processes());
        Some(procfs::check_listeners(&procfs::sockets(), &own, address, public))
    });
    found.await.unwrap_or_else(|| Err("the check was interrupted".into()))
}

async fn has_connections(address: SocketAddr) -> bool {
    let open = move |socket: &procfs::Socket| {
        socket.local == address && socket.state == procfs::ESTABLISHED
    };
    off_thread(move || procfs::sockets().iter().any(open)).await
}
