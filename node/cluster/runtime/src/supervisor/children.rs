//! The supervisor actor: its children and the state of each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ractor::{ActorId, ActorProcessingErr, ActorRef, ActorRuntime, SupervisionEvent};
use rung_proto::Role;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::spec::ChildSpec;
use crate::actor::{Mail, Runner, Shutdown, Whereabouts};
use crate::actors::{Actors, Registration};
use crate::restart::{Decision, Exit, RestartHistory};
use crate::task::{self, Task};

type ChildId = u64;
type OnExit = Box<dyn FnOnce(Exit) + Send>;

pub(super) enum Command {
    Add(Box<NewChild>),
    Stop(ChildId, Duration),
    StopAll(Duration),
    /// The backoff has passed.
    Restart(ChildId),
    /// The stop timeout has passed.
    Kill(ChildId),
    /// The runtime that was to start this life has shut down.
    NeverStarted(ActorId),
}

/// A supervisor's position in the tree.
pub(super) struct Place {
    pub(super) actors: Arc<Actors>,
    pub(super) parent: Option<Arc<str>>,
    pub(super) role: Option<Role>,
}

pub(super) struct NewChild {
    id: ChildId,
    spec: ChildSpec,
    exited: Option<OnExit>,
    /// Dropped last; the child's handle waits for that.
    _alive: watch::Sender<()>,
}

impl NewChild {
    pub(super) fn new(
        id: ChildId,
        spec: ChildSpec,
        exited: OnExit,
        alive: watch::Sender<()>,
    ) -> Self {
        spec.entrance.open(id);
        Self { id, spec, exited: Some(exited), _alive: alive }
    }

    fn close_inbox(&self) {
        self.spec.entrance.close(self.id);
    }
}

impl Drop for NewChild {
    fn drop(&mut self) {
        self.close_inbox();
    }
}

enum Phase {
    /// An earlier child has the same name.
    Queued,
    Running(ActorRef<Mail>),
    Backoff,
    Stopping(ActorRef<Mail>),
}

struct Supervised {
    phase: Phase,
    path: Arc<str>,
    history: RestartHistory,
    shutdown: watch::Sender<bool>,
    /// Sends the [`Command`] that ends the phase.
    timer: Option<Task<()>>,
    /// Reports a life that never started.
    startup: Option<Task<()>>,
    registration: Option<Registration>,
    child: NewChild,
}

impl Drop for Supervised {
    /// When a supervisor is killed, ractor spares those of its children that are stopping already.
    fn drop(&mut self) {
        if let Phase::Running(life) | Phase::Stopping(life) = &self.phase {
            life.kill();
        }
    }
}

pub(super) struct SupervisorActor;

pub(super) struct Children {
    place: Place,
    myself: ActorRef<Command>,
    created: Instant,
    children: BTreeMap<ChildId, Supervised>,
    /// Set once all children are being stopped.
    stop_deadline: Option<Instant>,
}

impl ractor::Actor for SupervisorActor {
    type Msg = Command;
    type State = Children;
    type Arguments = Place;

    async fn pre_start(
        &self,
        myself: ActorRef<Command>,
        place: Place,
    ) -> Result<Children, ActorProcessingErr> {
        let (created, children) = (Instant::now(), BTreeMap::new());
        Ok(Children { place, myself, created, children, stop_deadline: None })
    }

    async fn handle(
        &self,
        _: ActorRef<Command>,
        command: Command,
        state: &mut Children,
    ) -> Result<(), ActorProcessingErr> {
        match command {
            Command::Add(child) => state.add(*child),
            Command::Stop(id, timeout) => state.stop(id, timeout),
            Command::StopAll(timeout) => state.stop_all(timeout),
            Command::Restart(id) => state.restart(id),
            Command::Kill(id) => state.kill(id),
            Command::NeverStarted(life) => {
                state.exited(life, Exit::Failed("its runtime has shut down".to_owned()));
            }
        }
        state.continue_stopping();
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Command>,
        event: SupervisionEvent,
        state: &mut Children,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(life, error) => {
                state.exited(life.get_id(), Exit::Failed(error.to_string()));
            }
            SupervisionEvent::ActorTerminated(life, last_state, _) => {
                drop(last_state);
                state.exited(life.get_id(), Exit::Finished);
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {}
        }
        state.continue_stopping();
        Ok(())
    }
}

impl Children {
    fn add(&mut self, mut child: NewChild) {
        if self.stop_deadline.is_some() {
            return;
        }
        child.spec.role = child.spec.role.or(self.place.role);
        let path: Arc<str> = match &self.place.parent {
            Some(parent) => format!("{parent}/{}", child.spec.name).into(),
            None => child.spec.name.as_str().into(),
        };
        let supervised = Supervised {
            phase: Phase::Queued,
            path: Arc::clone(&path),
            history: RestartHistory::default(),
            shutdown: watch::Sender::new(false),
            timer: None,
            startup: None,
            registration: None,
            child,
        };
        self.children.insert(supervised.child.id, supervised);
        self.start_queued(&path);
    }

    /// Starts the oldest child of this path, unless it has started already.
    fn start_queued(&mut self, path: &str) {
        let oldest = self.children.values_mut().find(|it| *it.path == *path);
        let Some(it) = oldest.filter(|it| matches!(it.phase, Phase::Queued)) else { return };
        let spec = &it.child.spec;
        let (path, entrance) = (Arc::clone(&it.path), Arc::clone(&spec.entrance));
        it.registration =
            Some(self.place.actors.register(path, spec.name.clone(), spec.role, entrance));
        let id = it.child.id;
        self.start(id);
    }

    fn start(&mut self, id: ChildId) {
        let Some(it) = self.children.get_mut(&id) else { return };
        let spec = &it.child.spec;
        let at = Whereabouts {
            actors: Arc::clone(&self.place.actors),
            path: Arc::clone(&it.path),
            role: spec.role,
            entrance: Arc::clone(&spec.entrance),
            shutdown: Shutdown::new(it.shutdown.subscribe()),
        };
        let runner = Runner { start: Arc::clone(&spec.start) };
        let runtime = spec.runtime.as_ref().map(Handle::enter);
        let spawned = ActorRuntime::spawn_linked_instant(None, runner, at, self.myself.get_cell());
        drop(runtime);
        let (life, starting) = spawned.expect("only a duplicate name fails");
        spec.entrance.attach(life.clone());
        let (myself, life_id) = (self.myself.clone(), life.get_id());
        it.startup = Some(task::spawn(async move {
            if !matches!(starting.await, Ok(Ok(_))) {
                let _ = myself.send_message(Command::NeverStarted(life_id));
            }
        }));
        it.phase = Phase::Running(life);
    }

    fn exited(&mut self, life: ActorId, exit: Exit) {
        let found = self.children.values_mut().find(|it| match &it.phase {
            Phase::Running(actor) | Phase::Stopping(actor) => actor.get_id() == life,
            Phase::Queued | Phase::Backoff => false,
        });
        let Some(it) = found else { return };
        let (id, actor, policy) = (it.child.id, Arc::clone(&it.path), it.child.spec.policy);
        let reason = match &exit {
            Exit::Finished => "it finished",
            Exit::Failed(reason) => reason,
        };
        if matches!(it.phase, Phase::Stopping(_))
            || self.stop_deadline.is_some()
            || self.place.actors.is_winding_down()
        {
            tracing::debug!(%actor, reason, "stopped");
            self.remove(id);
            return;
        }
        match it.history.decide(&policy, self.created.elapsed(), &exit, rand::random()) {
            Decision::Restart { after } => {
                let restarts = self.place.actors.restarting(&actor);
                tracing::warn!(%actor, reason, ?after, restarts, "restarting");
                it.child.spec.entrance.detach(life);
                it.phase = Phase::Backoff;
                it.timer = Some(send_after(&self.myself, after, Command::Restart(id)));
                return;
            }
            Decision::GiveUp => tracing::error!(
                %actor, reason, intensity = policy.intensity, window = ?policy.window,
                "the actor crashed too often and will not be restarted"
            ),
            Decision::Finish => tracing::debug!(%actor, reason, "finished"),
        }
        let exited = it.child.exited.take();
        self.remove(id);
        if let Some(exited) = exited {
            exited(exit);
        }
    }

    fn restart(&mut self, id: ChildId) {
        if !self.children.get(&id).is_some_and(|it| matches!(it.phase, Phase::Backoff)) {
            return;
        }
        match self.stop_deadline.is_some() || self.place.actors.is_winding_down() {
            true => self.remove(id),
            false => self.start(id),
        }
    }

    fn stop(&mut self, id: ChildId, timeout: Duration) {
        let Some(it) = self.children.get_mut(&id) else { return };
        match &it.phase {
            Phase::Queued | Phase::Backoff => self.remove(id),
            Phase::Stopping(_) => {}
            Phase::Running(life) => {
                it.child.close_inbox();
                it.shutdown.send_replace(true);
                // A life that has just ended is reported by its supervision event.
                let _ = life.send_message(Mail::Stop);
                it.phase = Phase::Stopping(life.clone());
                it.timer = Some(send_after(&self.myself, timeout, Command::Kill(id)));
            }
        }
    }

    fn stop_all(&mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        if self.stop_deadline.is_some() {
            return;
        }
        self.stop_deadline = Some(deadline);
        // Children that were stopping already may have later deadlines.
        for (id, it) in &mut self.children {
            if matches!(it.phase, Phase::Stopping(_)) {
                it.timer = Some(send_after(&self.myself, timeout, Command::Kill(*id)));
            }
        }
    }

    fn kill(&mut self, id: ChildId) {
        if let Some(Supervised { phase: Phase::Stopping(life), path, .. }) = self.children.get(&id)
        {
            tracing::warn!(actor = %path, "the actor did not stop in time; killing it");
            life.kill();
        }
    }

    fn remove(&mut self, id: ChildId) {
        let Some(path) = self.children.remove(&id).map(|it| Arc::clone(&it.path)) else { return };
        if self.stop_deadline.is_none() {
            self.start_queued(&path);
        }
    }

    /// Stops the youngest child, or the supervisor itself when none is left.
    fn continue_stopping(&mut self) {
        let Some(deadline) = self.stop_deadline else { return };
        let timeout = deadline.saturating_duration_since(Instant::now());
        while let Some((&youngest, _)) = self.children.last_key_value() {
            self.stop(youngest, timeout);
            if self.children.contains_key(&youngest) {
                return;
            }
        }
        self.myself.stop(None);
    }
}

fn send_after(supervisor: &ActorRef<Command>, delay: Duration, command: Command) -> Task<()> {
    let supervisor = supervisor.clone();
    task::spawn(async move {
        tokio::time::sleep(delay).await;
        let _ = supervisor.send_message(command);
    })
}
