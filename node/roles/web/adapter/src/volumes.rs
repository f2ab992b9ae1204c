//! The actor that creates, fills, reports and deletes this node's generations of volumes.

mod directory;
mod findings;
mod snapshots;
mod space;
mod transfer;
mod uploader;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rung_api::soft::{InstanceState, VolumeStatus};
use rung_backup::{Backups, StoreKind, Target};
use rung_control_plane::State;
use rung_control_plane::state::{VolumePhase, VolumeRecord};
use rung_host::Host;
use rung_host::cluster::protocol::STREAM_VOLUME;
use rung_proto::{Failure, GroupId};
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, TaskSet, Timer};

use self::directory::Directory;
pub use self::findings::findings;
pub use self::snapshots::ranges;

/// How soon a directory that an operator has removed or put back is noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The volumes of this node.
pub struct Volumes {
    host: Arc<Host>,
    web: rung_web::WebRole,
    backups: Backups,
    /// By generation.
    directories: Mutex<BTreeMap<u64, Directory>>,
    /// Signals that a generation has become complete.
    completed: tokio::sync::watch::Sender<()>,
}

impl Volumes {
    pub fn start(
        host: &Arc<Host>,
        web: &rung_web::WebRole,
        backups: &Backups,
    ) -> Result<Arc<Self>, Failure> {
        let volumes = Arc::new(Self {
            host: Arc::clone(host),
            web: web.clone(),
            backups: backups.clone(),
            directories: Mutex::default(),
            completed: Default::default(),
        });
        backups.register(StoreKind::Volume, Arc::clone(&volumes) as _);
        let (here, transfers) = (Arc::clone(&volumes), TaskSet::new());
        host.serve_streams(STREAM_VOLUME, move |peer, header, stream| {
            transfers.spawn(transfer::serve(Arc::clone(&here), peer.node, header, stream));
        })?;
        Ok(volumes)
    }

    /// Whether the state includes this start of the node. The one that it cached before may name
    /// a generation that has since been replaced.
    fn is_fresh(&self, state: &State) -> bool {
        state.nodes.get(&self.host.id).is_some_and(|it| it.incarnation == self.host.incarnation)
    }

    /// The generation of an app's volume that processes may use on this node.
    pub fn usable(&self, state: &State, app: &str) -> Option<u64> {
        let current = state.volumes.get(app)?.usable()?;
        (current.node == self.host.id && self.is_fresh(state)).then_some(current.id)
    }

    /// Whether a process with the app's volume may start now.
    pub fn may_start(&self, state: &State, app: &str) -> bool {
        let mine = self.host.soft.mine();
        let is_present = |id| mine.volumes.iter().any(|it| it.generation == id && it.is_complete);
        self.usable(state, app).is_some_and(is_present) && !self.has_orphans(state, app)
    }

    /// Whether instances still run that the leader removed while this node was partitioned.
    fn has_orphans(&self, state: &State, app: &str) -> bool {
        self.web.status().borrow().iter().any(|it| {
            it.app == app
                && it.state != InstanceState::Stopped
                && !state.instances.contains_key(&it.id)
        })
    }

    fn directory(&self, app: &str, id: u64) -> Directory {
        let new = || Directory::new(rung_web::volume::path(&self.host.data.join("web"), app, id));
        self.directories.lock().entry(id).or_insert_with(new).clone()
    }

    fn report(&self, id: u64, edit: impl FnOnce(&mut VolumeStatus)) {
        self.host.soft.update(|mine| {
            if let Some(status) = mine.volumes.iter_mut().find(|it| it.generation == id) {
                edit(status);
            }
        });
    }
}

enum Message {
    Reconcile,
}

#[derive(Clone, PartialEq)]
enum Job {
    Fill(VolumePhase),
    Upload(Target),
}

struct Manager {
    volumes: Arc<Volumes>,
    /// By generation.
    jobs: BTreeMap<u64, (Job, Child)>,
    poll: Timer,
    /// Starts with the first volume.
    space: Option<Child>,
}

pub fn spec(volumes: Arc<Volumes>) -> ChildSpec {
    let create = move |cx: &Context<Message>| {
        cx.watch(volumes.host.control.watch_state(), || Message::Reconcile);
        cx.watch(volumes.backups.target(), || Message::Reconcile);
        cx.watch(volumes.completed.subscribe(), || Message::Reconcile);
        cx.notify(Message::Reconcile);
        let poll = cx.timer(|| Message::Reconcile);
        Manager { volumes: Arc::clone(&volumes), jobs: BTreeMap::new(), poll, space: None }
    };
    ChildSpec::actor("volumes", create).never_give_up()
}

impl Actor for Manager {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, _: Message, cx: &Context<Message>) -> TaskResult {
        if let Err(failure) = self.reconcile(cx).await {
            tracing::warn!(%failure, "cannot update the volumes of this node");
            self.poll.set(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Manager {
    async fn reconcile(&mut self, cx: &Context<Message>) -> Result<(), Failure> {
        let volumes = Arc::clone(&self.volumes);
        let (host, root) = (&volumes.host, volumes.host.data.join("web").join("volumes"));
        let found = directory::list(root, host.soft.mine().volumes.clone()).await?;
        // Read after the listing, so that it has every generation that a job has begun to fill.
        let state = host.control.state();
        let mut assigned = BTreeMap::new();
        for volume in state.volumes.values().filter(|_| volumes.is_fresh(&state)) {
            let all = volume.current.into_iter().chain(volume.incoming.map(|(new, _)| new));
            assigned.extend(all.filter(|it| it.node == host.id).map(|it| (it.id, volume)));
        }
        let mut all =
            BTreeMap::from_iter(assigned.iter().map(|(id, it)| (*id, (it.app.clone(), false))));
        all.extend(found);
        host.soft.update(|mine| {
            let before = std::mem::take(&mut mine.volumes);
            for (generation, (app, is_complete)) in all.clone() {
                let known = before.iter().find(|it| it.generation == generation).cloned();
                mine.volumes.push(VolumeStatus {
                    app,
                    generation,
                    is_complete,
                    ..known.unwrap_or_default()
                });
            }
        });
        self.update_jobs(&assigned, cx);
        if !all.is_empty() {
            self.space.get_or_insert_with(|| cx.child(space::spec(Arc::clone(&volumes))));
        }
        for (id, (app, is_complete)) in &all {
            self.poll.set_at_most(POLL_INTERVAL);
            // Complete data is deleted only on an explicit order.
            let is_garbage =
                !is_complete || state.is_dropped(GroupId(*id), &StoreKind::Volume.name_for(app));
            if is_garbage && volumes.is_fresh(&state) && !assigned.contains_key(id) {
                volumes.directory(app, *id).remove(*is_complete).await?;
                self.poll.set(Duration::ZERO);
            }
        }
        volumes.directories.lock().retain(|id, _| all.contains_key(id) || *id >= state.next_id);
        Ok(())
    }

    fn update_jobs(&mut self, assigned: &BTreeMap<u64, &VolumeRecord>, cx: &Context<Message>) {
        let target = self.volumes.backups.target().borrow().clone();
        let wanted = |id: u64| {
            let volume = assigned.get(&id)?;
            match volume.incoming.filter(|(new, _)| new.id == id) {
                Some((_, VolumePhase::Stop | VolumePhase::Restore { .. })) => None,
                Some((_, phase)) => Some(Job::Fill(phase)),
                None => volume.usable().and(target.clone()).map(Job::Upload),
            }
        };
        self.jobs.retain(|id, (job, _)| wanted(*id).is_some_and(|it| it == *job));
        for (&id, &volume) in assigned {
            let Some(job) = wanted(id) else { continue };
            self.jobs.entry(id).or_insert_with(|| {
                let (volumes, volume) = (Arc::clone(&self.volumes), volume.clone());
                let spec = match job.clone() {
                    Job::Fill(phase) => transfer::spec(volumes, volume, id, phase),
                    Job::Upload(target) => uploader::spec(volumes, volume, id, target),
                };
                (job, cx.child(spec))
            });
        }
    }
}
