//! The actor that keeps one instance actor running for each desired instance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use rung_api::soft::InstanceState;
use rung_proto::{Digest, InstanceId};
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::gate::Gate;
use crate::instance::{self, Goal, InstanceSpec, off_thread};
use crate::role::Shared;
use crate::role::jobs::runs_jobs;
use crate::run;

/// How long an instance may take to kill its processes when the set stops or crashes.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The instances that the node must run. It is the set's input, so it survives a crash of the set.
#[derive(Default)]
pub(crate) struct Desired {
    instances: BTreeMap<InstanceId, (Arc<InstanceSpec>, Goal)>,
    /// See [`crate::WebRole::retain`]. `None` until the control state is known.
    retained: Option<BTreeMap<String, Vec<Digest>>>,
    /// The node is about to stop, and waits for the jobs of its workers.
    omits_workers: bool,
    /// The node is stopping.
    is_closed: bool,
}

impl Desired {
    /// Returns whether anything has changed. A listed instance keeps its first specification.
    pub fn replace(&mut self, specs: Vec<InstanceSpec>) -> bool {
        if self.is_closed {
            return false;
        }
        let mut before = std::mem::take(&mut self.instances);
        let mut changed = false;
        for spec in specs.into_iter().filter(|it| !(self.omits_workers && runs_jobs(it))) {
            let (id, goal, known) = (spec.id, spec.goal(), before.remove(&spec.id));
            changed |= known.as_ref().is_none_or(|(_, known)| goal > *known);
            let (spec, known) = known.unwrap_or_else(|| (Arc::new(spec), goal));
            self.instances.insert(id, (spec, goal.max(known)));
        }
        changed || !before.is_empty()
    }

    /// Returns whether anything has changed.
    pub fn retain(&mut self, apps: BTreeMap<String, Vec<Digest>>) -> bool {
        let before = self.retained.replace(apps);
        before != self.retained
    }

    /// Lists no workers from now on, and returns those that were listed.
    pub fn omit_workers(&mut self) -> Vec<Arc<InstanceSpec>> {
        self.omits_workers = true;
        let workers = self.instances.extract_if(.., |_, (spec, _)| runs_jobs(spec));
        workers.map(|(_, (spec, _))| spec).collect()
    }

    pub fn spec(&self, id: InstanceId) -> Option<&InstanceSpec> {
        self.instances.get(&id).map(|(spec, _)| &**spec)
    }

    /// Lists nothing from now on.
    pub fn close(&mut self) {
        self.instances.clear();
        self.is_closed = true;
    }

    pub fn contains(&self, id: InstanceId) -> bool {
        self.instances.contains_key(&id)
    }
}

enum InstanceSetMessage {
    DesiredChanged,
    NetworkChanged,
    NetworkMaintained,
    InstanceFinished(InstanceId),
    /// Nothing runs any more as the user of the app whose last instance this was.
    UserReleased(InstanceId),
}

struct InstanceSet {
    shared: Arc<Shared>,
    desired: watch::Receiver<Desired>,
    members: BTreeMap<InstanceId, Member>,
    /// The retained apps as of the last garbage collection.
    collected: Option<BTreeMap<String, Vec<Digest>>>,
}

struct Member {
    spec: Arc<InstanceSpec>,
    goal: watch::Sender<Goal>,
    /// `None` once it has finished. Its last status stays visible while it is listed.
    actor: Option<Child>,
    /// Its status also stays visible until [`InstanceSetMessage::UserReleased`].
    is_releasing_user: bool,
}

pub(crate) fn spec(shared: Arc<Shared>, desired: watch::Receiver<Desired>) -> ChildSpec {
    ChildSpec::actor("instances", move |cx| {
        cx.watch(desired.clone(), || InstanceSetMessage::DesiredChanged);
        cx.notify(InstanceSetMessage::DesiredChanged);
        cx.notify(InstanceSetMessage::NetworkChanged);
        let (shared, desired) = (Arc::clone(&shared), desired.clone());
        InstanceSet { shared, desired, members: BTreeMap::new(), collected: None }
    })
}

impl Actor for InstanceSet {
    type Message = InstanceSetMessage;

    async fn handle(
        &mut self,
        message: InstanceSetMessage,
        cx: &Context<InstanceSetMessage>,
    ) -> TaskResult {
        match message {
            InstanceSetMessage::DesiredChanged => {
                self.reconcile(cx);
                if self.desired.borrow().retained != self.collected {
                    self.collect_releases(cx);
                }
            }
            InstanceSetMessage::NetworkChanged => {
                let network = self.shared.isolator.network();
                let pass = off_thread(move || network.maintain());
                cx.pipe(pass.map(|()| InstanceSetMessage::NetworkMaintained));
            }
            InstanceSetMessage::NetworkMaintained => {
                let network = self.shared.isolator.network();
                let changed = async move { network.changed().await };
                cx.pipe(changed.map(|()| InstanceSetMessage::NetworkChanged));
            }
            InstanceSetMessage::InstanceFinished(id) => {
                self.finish(id, cx).await;
                self.reconcile(cx);
                self.collect_releases(cx);
            }
            InstanceSetMessage::UserReleased(id) => {
                self.members.entry(id).and_modify(|member| member.is_releasing_user = false);
                self.reconcile(cx);
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<InstanceSetMessage>) {
        let actors = self.members.values_mut().filter_map(|member| member.actor.take());
        let stops: Vec<_> = actors.map(|actor| actor.stop(STOP_TIMEOUT)).collect();
        join_all(stops).await;
        // For instances that were killed before they could clean up.
        let shared = Arc::clone(&self.shared);
        off_thread(move || shared.sessions.kill(None)).await;
        self.shared.gates.send_replace(BTreeMap::new());
        self.shared.status.send_replace(Vec::new());
        let apps: BTreeSet<_> = self.members.values().map(|member| &member.spec.app).collect();
        for app in apps {
            let _ = self.release_user(app.clone()).1.await;
        }
    }
}

impl InstanceSet {
    fn reconcile(&mut self, cx: &Context<InstanceSetMessage>) {
        let desired = self.desired.borrow().instances.clone();
        self.members.retain(|id, member| {
            let goal = desired.get(id).map_or(Goal::Drain, |(_, goal)| *goal);
            member.goal.send_if_modified(|current| {
                let before = *current;
                *current = goal.max(before);
                *current != before
            });
            let is_kept =
                member.actor.is_some() || member.is_releasing_user || desired.contains_key(id);
            if !is_kept {
                self.shared.gates.send_modify(|gates| drop(gates.remove(id)));
                self.shared.forget(*id);
                self.shared.runs.delist(*id);
            }
            is_kept
        });
        for (id, (spec, goal)) in desired {
            self.members.entry(id).or_insert_with(|| start(&self.shared, spec, goal, cx));
        }
    }

    async fn finish(&mut self, id: InstanceId, cx: &Context<InstanceSetMessage>) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.actor = None;
        let app = member.spec.app.clone();
        if self.members.values().any(|other| other.spec.app == app && other.actor.is_some()) {
            return;
        }
        self.members.entry(id).and_modify(|member| member.is_releasing_user = true);
        let (suspended, released) = self.release_user(app);
        cx.pipe(released.map(move |_| InstanceSetMessage::UserReleased(id)));
        // An instance that started before this would be killed with the leftovers.
        let _ = suspended.await;
    }

    /// Kills whatever still runs as the user of an app that has no instance left. The first
    /// result is ready when new instances of the app wait for that, the second when it is done.
    fn release_user(&self, app: String) -> (oneshot::Receiver<()>, JoinHandle<()>) {
        let (shared, (signal, suspended)) = (Arc::clone(&self.shared), oneshot::channel());
        let released = tokio::task::spawn_blocking(move || {
            let uid = shared.users.suspend(&app);
            let _ = signal.send(());
            if let Some(uid) = uid {
                shared.users.end(&app, uid);
            }
        });
        (suspended, released)
    }

    fn collect_releases(&mut self, cx: &Context<InstanceSetMessage>) {
        let desired = self.desired.borrow();
        let in_use =
            self.members.iter().filter(|(id, it)| it.actor.is_some() || desired.contains(**id));
        let in_use = in_use.flat_map(|(_, member)| &member.spec.layers);
        let retained = desired.retained.iter().flat_map(BTreeMap::values).flatten();
        let keep: BTreeSet<_> = in_use.chain(retained).copied().collect();
        let computed = Instant::now();
        self.collected = desired.retained.clone();
        let (shared, apps) = (Arc::clone(&self.shared), self.desired.clone());
        cx.spawn(off_thread(move || {
            shared.collect_releases(&keep, computed);
            // As of now: an app may have been created while the releases were removed.
            let exists =
                |app: &str| apps.borrow().retained.as_ref().is_none_or(|all| all.contains_key(app));
            shared.builder.remove_caches_except(exists);
        }));
    }
}

fn start(
    shared: &Arc<Shared>,
    spec: Arc<InstanceSpec>,
    goal: Goal,
    cx: &Context<InstanceSetMessage>,
) -> Member {
    let id = spec.id;
    let state = if goal == Goal::Run { InstanceState::Starting } else { InstanceState::Draining };
    let (goal, goals) = watch::channel(goal);
    let actor = if spec.run.is_some() {
        run::actor(Arc::clone(shared), Arc::clone(&spec), goals)
    } else {
        let gate = Arc::new(Gate::new());
        shared.gates.send_modify(|gates| drop(gates.insert(id, Arc::clone(&gate))));
        // The leader counts a drained instance without a status as gone.
        shared.publish(spec.status(state));
        instance::actor(Arc::clone(shared), Arc::clone(&spec), gate, goals)
    };
    let actor = cx.monitored_child(actor, move |_| InstanceSetMessage::InstanceFinished(id));
    Member { spec, goal, actor: Some(actor), is_releasing_user: false }
}
