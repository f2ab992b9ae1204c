//! The actor that starts an actor for each replica of an engine, and wakes them.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_host::Host;
use rung_proto::Role;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult};
use tokio::sync::watch;
use tokio::time::timeout;

use super::Observed;
use super::replica::{self, Reconcile, Replica};

/// How long a starting node waits for a current control state.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);
const PUBLISH_WHILE_STOPPING: Duration = Duration::from_millis(100);

/// The replicas of one engine on this node.
pub trait Engine: Send + Sized + 'static {
    /// Identifies the actor of a replica.
    type Key: Ord + Clone + Send + 'static;
    type Replica: Replica;

    /// Finds the replicas on disk.
    fn load(&mut self, cx: &Context<Event<Self::Key>>) -> impl Future<Output = TaskResult> + Send;

    /// Publishes the status of the replicas, unless the event needs no pass yet.
    fn observe(&mut self, event: &Event<Self::Key>, before: &Observed) -> Option<Pass<Self::Key>>;

    /// Starts the actors of the replicas that exist or should, and have none.
    fn start_missing(
        &self,
        actors: &mut Actors<Self>,
        now: &Observed,
        cx: &Context<Event<Self::Key>>,
    );
}

/// Why a manager runs.
pub enum Event<K> {
    /// The control state or the membership has changed, or a timer has expired.
    Reconcile,
    /// Also wakes the replicas whose observed inputs have not changed.
    ReconcileAll,
    SoftStateChanged,
    /// The role, the members or the health of a local group has changed.
    Activity,
    /// Only positions have changed.
    Progress,
    /// The actor has finished, because its replica was deleted or is no longer wanted.
    Exited(K),
}

pub struct Pass<K> {
    /// It includes the status that was just published.
    pub now: Observed,
    /// The replicas to wake. `None` means all, and also starts the missing ones.
    pub affected: Option<BTreeSet<K>>,
}

/// The manager of the engine that `create` returns. `create` subscribes to the engine's own events.
pub fn spec<E: Engine>(
    name: &str,
    host: &Arc<Host>,
    create: impl Fn(&Context<Event<E::Key>>) -> E + Send + Sync + 'static,
) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor(name, move |cx| {
        cx.watch(host.control.watch_state(), || Event::Reconcile);
        cx.watch(host.membership.watch(), || Event::Reconcile);
        cx.watch(host.soft.watch_others(), || Event::SoftStateChanged);
        let observed = watch::Sender::new(Arc::new(Observed::now(&host)));
        Manager { engine: create(cx), actors: Actors { observed, children: BTreeMap::new() } }
    })
}

/// A replica of an earlier generation must not be elected by others that return with it, so an
/// engine waits briefly for a current control state before it opens any.
pub async fn await_current_state(host: &Host) {
    let mut state = host.control.watch_state();
    let _ = timeout(STATE_TIMEOUT, state.wait_for(|state| host.is_current(state))).await;
}

/// The actors of an engine's replicas.
pub struct Actors<E: Engine> {
    observed: watch::Sender<Arc<Observed>>,
    children: BTreeMap<E::Key, Supervised>,
}

struct Supervised {
    name: String,
    actor: Child,
    wake: watch::Sender<()>,
}

impl<E: Engine> Actors<E> {
    pub fn contains(&self, key: &E::Key) -> bool {
        self.children.contains_key(key)
    }

    pub fn named(&self, name: &str) -> impl Iterator<Item = &E::Key> {
        self.children.iter().filter(move |(_, it)| it.name == name).map(|(key, _)| key)
    }

    /// `create` runs for each start of the actor, and receives a sender that wakes it.
    pub fn start(
        &mut self,
        (key, name, role): (E::Key, String, Role),
        create: impl Fn(&watch::Sender<()>, &Context<Reconcile>) -> E::Replica + Send + Sync + 'static,
        cx: &Context<Event<E::Key>>,
    ) {
        let (wake, exited) = (watch::Sender::default(), Event::Exited(key.clone()));
        let spec = replica::spec(&name, self.observed.subscribe(), wake.clone(), create);
        let actor = cx.monitored_child(spec.role(role), |_| exited);
        self.children.insert(key, Supervised { name, actor, wake });
    }
}

struct Manager<E: Engine> {
    engine: E,
    actors: Actors<E>,
}

impl<E: Engine> Actor for Manager<E> {
    type Message = Event<E::Key>;

    const CLEANUP_TIMEOUT: Duration = E::Replica::STOP_TIMEOUT;

    async fn started(&mut self, cx: &Context<Self::Message>) -> TaskResult {
        self.engine.load(cx).await?;
        self.handle(Event::ReconcileAll, cx).await
    }

    async fn handle(&mut self, event: Self::Message, cx: &Context<Self::Message>) -> TaskResult {
        let Actors { observed, children } = &mut self.actors;
        if let Event::Exited(key) = &event {
            children.remove(key);
        }
        let before = Arc::clone(&observed.borrow());
        let Some(Pass { now, affected }) = self.engine.observe(&event, &before) else {
            return Ok(());
        };
        let (now, wake) = (Arc::new(now), |child: &Supervised| child.wake.send_replace(()));
        observed.send_replace(Arc::clone(&now));
        match affected {
            Some(keys) => keys.iter().filter_map(|key| children.get(key)).for_each(wake),
            None => {
                children.values().for_each(wake);
                self.engine.start_missing(&mut self.actors, &now, cx);
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<Self::Message>) {
        let children = std::mem::take(&mut self.actors.children).into_values();
        let mut stopped = pin!(join_all(children.map(|it| it.actor.stop(Self::CLEANUP_TIMEOUT))));
        let (before, mut is_done) = (Arc::clone(&self.actors.observed.borrow()), false);
        // One slow replica must not freeze the routes of the others.
        while !is_done {
            is_done = timeout(PUBLISH_WHILE_STOPPING, &mut stopped).await.is_ok();
            self.engine.observe(&Event::ReconcileAll, &before);
        }
    }
}
