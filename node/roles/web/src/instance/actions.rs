//! The side effects of an instance: starting, checking and signaling its processes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join_all};
use rung_api::soft::InstanceState;
use rung_runtime::Context;
use rustix::process::Signal;
use tokio::sync::RwLock;

use super::operation::Operation;
use super::probe::{self, Check};
use super::{Instance, InstanceMessage, Outcome, off_thread, own_files};
use crate::launch::{self, LAST_WORDS, Launch, Running, capture};
use crate::lifecycle::{Action, Event};
use crate::view::Means;

/// One in this many checks of a healthy instance also inspects its listeners and disk usage.
const INSPECT_EVERY: u32 = 10;
const KILL_POLL: Duration = Duration::from_millis(10);
const MAX_EXIT_POLL: Duration = Duration::from_millis(100);

impl Instance {
    pub(super) async fn act(&mut self, action: Action, cx: &Context<InstanceMessage>) {
        match action {
            Action::Prepare => self.work = Some(self.prepare(cx)),
            Action::Launch => self.launch = self.launch(cx),
            Action::Check => self.check = self.check(cx),
            Action::AskBalancers => {
                self.check = None;
                let drained = (self.shared.drained)(&self.spec);
                let drained = drained.map(|()| Outcome::Event(Event::LetGo));
                self.work = Some(Operation::start(cx, drained));
            }
            Action::AwaitRequests => {
                let container = self.running.as_ref().and_then(|it| it.family.container.clone());
                let idle = probe::idle(Arc::clone(&self.gate), self.address(), container);
                let idle = idle.map(|()| Outcome::Event(Event::Finished));
                self.work = Some(Operation::start(cx, idle));
            }
            Action::Terminate => self.terminate(true, cx).await,
            Action::Kill => self.signal(Signal::KILL).await,
        }
    }

    /// The address of the running web process.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        let running = self.running.as_ref()?;
        let assigned = running.port.as_ref()?.port;
        Some(match &running.family.container {
            Some(container) => {
                container.link.address(self.spec.manifest.web.port.unwrap_or(assigned))
            }
            None => SocketAddr::new(self.shared.config.host, assigned),
        })
    }

    fn prepare(&self, cx: &Context<InstanceMessage>) -> Operation {
        let (shared, spec) = (Arc::clone(&self.shared), Arc::clone(&self.spec));
        let release = async move {
            let dirs = launch::prepare(&shared, &spec).await?;
            own_files::await_predecessor(&shared, &spec).await;
            Ok(dirs)
        };
        let outcome = release.map(|release| match release {
            Ok(dirs) => Outcome::Prepared(dirs),
            Err(problem) => Outcome::Event(Event::Prepared(Err(problem))),
        });
        Operation::start(cx, outcome)
    }

    pub(super) fn search_for_data(&mut self, cx: &Context<InstanceMessage>) {
        let (shared, spec) = (Arc::clone(&self.shared), Arc::clone(&self.spec));
        let known = self.has_own_files;
        let search =
            async move { Outcome::Searched(own_files::watch(&shared, &spec, known).await) };
        self.search = (known != Some(true)).then(|| Operation::start(cx, search));
    }

    fn launch(&self, cx: &Context<InstanceMessage>) -> Option<Operation> {
        self.shared.counters.starts.fetch_add(1, Ordering::Relaxed);
        let launch = Launch {
            shared: Arc::clone(&self.shared),
            spec: Arc::clone(&self.spec),
            layer_dirs: self.layer_dirs.clone(),
            log: self.log.clone()?,
            last: self.last.clone(),
        };
        let outcome = launch.run().map(|launched| match launched {
            Ok(running) => Outcome::Launched(Box::new(running)),
            Err(problem) => Outcome::Event(Event::Launched(Err(problem))),
        });
        Some(Operation::start(cx, outcome))
    }

    fn check(&mut self, cx: &Context<InstanceMessage>) -> Option<Operation> {
        let is_serving = self.lifecycle.state() == InstanceState::Healthy;
        let is_due = self.checks.is_multiple_of(INSPECT_EVERY);
        self.checks = self.checks.wrapping_add(1);
        let find =
            self.shared.start_context.get().filter(|_| !is_serving && self.spec.takes_requests());
        let mut context = find
            .and_then(|find| find(self.spec.id, self.lifecycle.was_healthy()))
            .unwrap_or_default();
        // The request may have caused the crash, and a mere warning must not fail a deploy.
        context.predecessors.take_if(|it| !it.may_reject && self.lifecycle.restarts() > 0);
        let check = Check {
            spec: Arc::clone(&self.spec),
            family: Arc::clone(&self.running.as_ref()?.family),
            address: self.address(),
            is_serving,
            gate: Arc::clone(&self.gate),
            home_page: (self.spec.checks_home_page && self.lifecycle.fails_fast())
                .then(|| self.layer_dirs.clone()),
            context,
            listeners: Arc::clone(&self.listeners),
            inspect: !is_serving || self.has_forbidden_listener || is_due,
            private_dir: self.shared.private_dir(self.spec.id),
            copied_layers: (self.shared.means != Means::Overlay).then(|| self.layer_dirs.clone()),
        };
        let mut health = self.health;
        let (shared, spec) = (Arc::clone(&self.shared), Arc::clone(&self.spec));
        let barrier = self.spec.volume.map(|_| self.shared.volumes.of(&self.spec.app));
        Some(Operation::start(cx, async move {
            // A process that a backup has frozen would fail the check.
            let _thawed = OptionFuture::from(barrier.map(RwLock::read_owned)).await;
            let result = check.run(&mut health).await;
            if result.is_ok() && !is_serving && own_files::has_missed_data(&shared, &spec).await {
                return Outcome::MissedData;
            }
            Outcome::Checked(result, health)
        }))
    }

    /// Captures the output of a new process, and waits for its exit.
    pub(super) fn watch_process(&mut self, mut running: Running, cx: &Context<InstanceMessage>) {
        if let (Some(mut child), Some(log)) = (running.child.take(), &self.log) {
            self.captures = capture(&self.shared, &mut child, &self.spec, log, &self.last);
            let exit = probe::exit(child, Arc::clone(&running.family));
            self.exit = Some(Operation::start(cx, exit));
        }
        self.start_sampling(&running, cx);
        self.running = Some(running);
    }

    /// Reports [`Event::Gone`] when the children of the first process have exited too.
    pub(super) fn await_remaining_processes(&mut self, cx: &Context<InstanceMessage>) {
        let family = self.running.as_ref().map(|running| Arc::clone(&running.family));
        let captures = std::mem::take(&mut self.captures);
        let (shared, spec) = (Arc::clone(&self.shared), Arc::clone(&self.spec));
        let gone = async move {
            if let Some(family) = family {
                family.gone().await;
            }
            // The last lines are part of the reported problem. A process that escaped may keep
            // a pipe open forever.
            let _ = tokio::time::timeout(LAST_WORDS, join_all(captures)).await;
            shared.tidy(spec.id).await;
            Outcome::Gone(own_files::has_data(&shared, &spec).await)
        };
        self.exit = Some(Operation::start(cx, gone));
    }

    pub(super) async fn signal(&mut self, signal: Signal) {
        (self.check, self.work) = (None, None);
        let Some(running) = &self.running else { return };
        let family = Arc::clone(&running.family);
        off_thread(move || family.signal(signal)).await;
    }

    /// Stops the command's programs, and then what is left.
    pub(super) async fn send_sigterm(&mut self, cx: &Context<InstanceMessage>) {
        (self.check, self.work) = (None, None);
        let Some(running) = &self.running else { return };
        let family = Arc::clone(&running.family);
        // A worker's children may still be running jobs. Those in a container exit with it.
        let stops_children = self.spec.process.is_none() && family.container.is_none();
        let signaled = Arc::clone(&family);
        let (mut command, children) = off_thread(move || {
            let children = if stops_children { signaled.processes() } else { Vec::new() };
            (signaled.terminate(), children)
        })
        .await;
        self.work = Some(Operation::start(cx, async move {
            let mut pause = KILL_POLL;
            loop {
                let family = Arc::clone(&family);
                let (runs, polled) = off_thread(move || (command.poll(&family), command)).await;
                command = polled;
                if !runs {
                    break;
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(MAX_EXIT_POLL);
            }
            off_thread(move || command.finish(children)).await;
            Outcome::Done
        }));
    }

    /// Kills every recorded process of the instance, and removes its control group.
    pub(super) async fn kill_processes(&mut self) {
        loop {
            // A launch records each process that it starts, and ends when its test is killed.
            let is_launching = self.launch.as_ref().is_some_and(|launch| !launch.is_finished());
            let (shared, id) = (Arc::clone(&self.shared), self.spec.id);
            let kill = move || shared.sessions.get(id).is_some_and(|family| family.end());
            if !off_thread(kill).await && !is_launching {
                return;
            }
            tokio::time::sleep(KILL_POLL).await;
        }
    }
}
