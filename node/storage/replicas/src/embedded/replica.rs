//! The steps of one embedded replica: it opens, closes, recovers and deletes the replica, changes the
//! members of the group while it is the primary, and supervises its archiver, uploader,
//! scrubber and compactor.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{FutureExt, OptionFuture};
use rung_api::ArchiveSetting;
use rung_control_plane::State;
use rung_control_plane::queries::databases::copies;
use rung_control_plane::queries::lifecycle;
use rung_control_plane::queries::storage::needs_replica;
use rung_control_plane::state::{ShardRecord, StoreKind};
use rung_proto::run::RunKind;
use rung_proto::{Failure, NodeId};
use rung_runtime::{Child, Context, Task};
use rung_shard::{CopyState, Shard};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tracing::Instrument;

use crate::backup::archive;
use crate::backup::offsite::ReplicaBackup;
use crate::embedded::reconcile::{placement, switched};
use crate::embedded::{activity, group, recover};
use crate::local::lifecycle::{RETRY_DELAY, STOP_TIMEOUT};
use crate::local::replicas::{LocalReplica, ReplicaRecord, Storage, shard_of};
use crate::sqlite::{compactor, move_fence, scrub};
use crate::supervisor::Observed;
use crate::supervisor::placement::Placement;
use crate::supervisor::replica::{Next, Reconcile, Replica, StepError};
use crate::supervisor::work::Uninterrupted;

/// How long a removed replica stays open at least, so that all nodes stop routing reads to it.
const MIN_READ_DRAIN: Duration = Duration::from_millis(300);
/// How long it waits for its queries and read-only transactions at most.
const MAX_READ_DRAIN: Duration = Duration::from_secs(60);

pub struct EmbeddedReplica {
    storage: Storage,
    record: ReplicaRecord,
    wake: watch::Sender<()>,
    work: Uninterrupted,
    /// Whether this pass has changed the replica.
    has_changed: bool,
    open: Option<OpenShard>,
    /// Since when its deletion has been waiting for reads.
    draining_since: Option<Instant>,
}

/// The background work of an open replica.
struct OpenShard {
    shard: Shard,
    /// The membership change in progress.
    step: Option<AbortHandle>,
    archiver: Option<(ArchiveSetting, Child)>,
    analyzer: Option<Child>,
    fence_check: Option<Task<()>>,
    backup: ReplicaBackup,
    _compactor: Child,
    _role_changes: Task<()>,
    _activity: Task<()>,
}

impl Replica for EmbeddedReplica {
    const STOP_TIMEOUT: Duration = STOP_TIMEOUT;
    const RETRY_DELAY: Duration = RETRY_DELAY;

    async fn recover(&mut self, now: &Observed, _: &Context<Reconcile>) -> Result<bool, StepError> {
        let (storage, group) = (self.storage.clone(), self.record.group);
        let Some(replica) = storage.replica(group) else { return Ok(false) };
        let has_stopped = |it: &Shard| matches!(*it.state().borrow(), CopyState::Stopped(_));
        if let Some(renamed) = switched(&replica.record, &now.state) {
            self.run(async move { storage.rename(renamed).await }).await?;
        } else if let Some(task) = recover::due(&storage, &replica, now) {
            self.run(async move { storage.carry_out(replica, task).await }).await?;
        } else if replica.shard.as_ref().is_some_and(has_stopped) {
            self.run(async move { storage.close_replica(group).map(Ok).await }).await?;
        } else if replica.open_at.is_some_and(|at| at <= Instant::now()) {
            self.run(async move { storage.reopen(replica.record).await }).await?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn placement(&mut self, now: &Observed) -> Option<Placement> {
        let change = placement(&self.storage, &self.record, now);
        if self.drains_reads(change, now) { None } else { change }
    }

    async fn open(
        &mut self,
        founds: bool,
        _: &Observed,
        _: &Context<Reconcile>,
    ) -> Result<(), StepError> {
        let (storage, record) = (self.storage.clone(), self.record.clone());
        match founds {
            true => self.run(async move { storage.found(record).await }).await,
            false => self.run(async move { storage.join(record).map(Ok).await }).await,
        }
    }

    async fn delete(&mut self, _: &Observed) -> Result<(), StepError> {
        let (storage, group) = (self.storage.clone(), self.record.group);
        self.run(async move { storage.leave(group).await }).await?;
        tracing::info!(role = "db", database = self.record.database, "deleted a replica");
        Ok(())
    }

    fn follow(&mut self, now: &Observed, cx: &Context<Reconcile>) -> Next {
        let replica = self.storage.replica(self.record.group);
        let (exists, has_changed) = (replica.is_some(), std::mem::take(&mut self.has_changed));
        if let Some(replica) = &replica {
            if let Some(open) = &mut self.open
                && self.record.database != replica.record.database
            {
                // These tasks work under the former name.
                (open.backup, open.fence_check) = (ReplicaBackup::default(), None);
            }
            self.record.database.clone_from(&replica.record.database);
            self.handle_damage(replica, now);
        }
        let shard = replica.and_then(|replica| replica.shard);
        if self.open.as_ref().map(|open| &open.shard) != shard.as_ref() {
            if let Some(open) = &mut self.open {
                cx.spawn(open.stop_archiver());
            }
            self.open = shard.map(|shard| OpenShard::new(&self.storage, shard, &self.wake, cx));
        }
        if let Some(open) = &mut self.open {
            open.step.take_if(|step| step.is_finished());
            let wanted = shard_of(&self.record, &now.state);
            let rate = wanted.and_then(|it| lifecycle::copy_rate(it, &now.state, &now.view));
            open.shard.group().limit_copy_rate(rate);
            let late = wanted.map(|it| late_followers(it, self.storage.host.id, &now.state));
            open.shard.group().allow_late_followers(late.unwrap_or_default());
            open.maintain_sql(&self.storage, &self.record, now, cx);
            open.change_members(&self.storage, &self.record, now, cx);
            open.follow_archive_setting(&self.storage, &self.record, now, cx);
        }
        let is_busy = has_changed || self.draining_since.is_some();
        match &self.open {
            _ if !exists => Next::Never,
            Some(open) if open.step.is_none() && !is_busy => Next::OnChange,
            _ => Next::Soon,
        }
    }

    async fn close(&mut self) {
        let archiver = self.open.take().map(|mut open| open.stop_archiver());
        let close = async {
            self.work.finish().await;
            self.storage.close_replica(self.record.group).await;
        };
        tokio::join!(OptionFuture::from(archiver), close);
    }
}

impl EmbeddedReplica {
    pub fn new(
        storage: &Storage,
        record: ReplicaRecord,
        wake: &watch::Sender<()>,
        cx: &Context<Reconcile>,
    ) -> Self {
        cx.child(scrub::spec(storage, record.group)).keep();
        let (storage, wake, work) = (storage.clone(), wake.clone(), Uninterrupted::default());
        Self { storage, record, wake, work, has_changed: false, open: None, draining_since: None }
    }

    async fn run(
        &mut self,
        step: impl Future<Output = Result<(), Failure>> + Send + 'static,
    ) -> Result<(), StepError> {
        self.has_changed = true;
        Ok(self.work.run(Box::pin(step).in_current_span()).await??)
    }

    /// Whether the deletion of a database replica that has moved away must wait for its readers.
    fn drains_reads(&mut self, change: Option<Placement>, now: &Observed) -> bool {
        let has_moved = change == Some(Placement::Leave)
            && now.state.database(&self.record.database).is_some()
            && shard_of(&self.record, &now.state)
                .is_some_and(|it| it.founded && it.group == self.record.group);
        let Some(open) = self.open.as_ref().filter(|_| has_moved) else {
            self.draining_since = None;
            return false;
        };
        let timeout = if open.shard.status().reading > 0 { MAX_READ_DRAIN } else { MIN_READ_DRAIN };
        self.draining_since.get_or_insert_with(Instant::now).elapsed() < timeout
    }

    /// Reports damage, and lets it stop the replica if the others are a majority.
    fn handle_damage(&self, replica: &LocalReplica, now: &Observed) {
        let host = &self.storage.host;
        let Some(wanted) = shard_of(&self.record, &now.state) else { return };
        let has_peers = now.view.replicas(wanted.group).any(|(node, _)| node != host.id);
        let is_expendable = has_peers && !needs_replica(host.id, wanted, &now.view);
        replica.shard.iter().for_each(|shard| shard.set_expendable(is_expendable));
        let damage = match &replica.problem {
            Some((rung_api::soft::CopyState::Broken, why)) => Some(why.clone()),
            _ => replica.shard.as_ref().and_then(Shard::damage),
        };
        if let Some(what) = damage {
            // The rest is advice that Rung follows automatically.
            let what = what.split(';').next().unwrap_or_default();
            host.report_damage(&self.record.database, what, is_expendable);
        }
    }
}

/// The replicas that may receive entries late. A loss of the data center must cost the others no
/// more writes, and a witness must not have the longest log, because it can serve no client.
fn late_followers(shard: &ShardRecord, me: NodeId, state: &State) -> BTreeSet<NodeId> {
    let dc = |node: &NodeId| state.nodes.get(node).map(|it| &it.dc);
    let mut replicas = copies(shard, state);
    replicas.retain(|node| shard.witness.is_none() && dc(node) == dc(&me));
    replicas
}

impl OpenShard {
    fn new(
        storage: &Storage,
        shard: Shard,
        wake: &watch::Sender<()>,
        cx: &Context<Reconcile>,
    ) -> Self {
        let activity = activity::report(storage.clone(), shard.group().status(), wake.clone());
        let (mut state, replicas) = (shard.state(), storage.replicas.clone());
        // Clients find a new primary through the manager, so this never waits for the actor.
        let role_changes = rung_runtime::spawn(async move {
            state.mark_changed();
            while state.changed().await.is_ok() {
                replicas.send_modify(|_| {});
            }
        });
        Self {
            _compactor: cx.child(compactor::spec(storage, &shard)),
            shard,
            step: None,
            archiver: None,
            analyzer: None,
            fence_check: None,
            backup: ReplicaBackup::default(),
            _role_changes: role_changes,
            _activity: rung_runtime::spawn(activity),
        }
    }

    /// Applies the time limit of migrations, and runs the background work of an SQL database's primary.
    fn maintain_sql(
        &mut self,
        storage: &Storage,
        record: &ReplicaRecord,
        now: &Observed,
        cx: &Context<Reconcile>,
    ) {
        self.shard.set_migrating(now.state.active_runs().any(|run| {
            run.kind == RunKind::Release && run.start.is_some() && run.app == record.database
        }));
        let database = now.state.database(&record.database);
        if database.is_some_and(|it| it.kind == StoreKind::Database && !it.is_inactive())
            && self.shard.state().borrow().is_primary()
        {
            self.analyzer
                .get_or_insert_with(|| cx.child(crate::sqlite::analyzer::spec(self.shard.clone())));
            self.fence_check.get_or_insert_with(|| {
                let state = storage.host.control.watch_state();
                rung_runtime::spawn(move_fence::clear(self.shard.clone(), record.clone(), state))
            });
        } else {
            (self.analyzer, self.fence_check) = (None, None);
        }
    }

    /// Waits for a write in progress. A killed archiver's write would overlap its successor's.
    fn stop_archiver(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let archiver = self.archiver.take();
        async move {
            if let Some((_, archiver)) = archiver {
                archiver.stop(STOP_TIMEOUT).await;
            }
        }
    }

    /// As the primary, takes one step at a time toward the wanted members.
    fn change_members(
        &mut self,
        storage: &Storage,
        record: &ReplicaRecord,
        now: &Observed,
        cx: &Context<Reconcile>,
    ) {
        let Some(wanted) = shard_of(record, &now.state) else { return };
        let is_current = wanted.founded && wanted.group == record.group;
        let is_busy = self.step.as_ref().is_some_and(|step| !step.is_finished());
        // A replica that has only just been elected is not the primary yet.
        let is_primary = self.shard.state().borrow().is_primary();
        if !is_current || wanted.recovery.is_some() || is_busy || !is_primary {
            return;
        }
        let raft = self.shard.group();
        if let Some(step) = group::next_step(storage.host.id, wanted, raft, &now.state, &now.view) {
            self.step = Some(cx.spawn(group::take(step, self.shard.clone())));
        }
    }

    /// Retains the log that is not replicated, archived or uploaded yet, and runs the archiver and
    /// the uploader if this node is the writer.
    fn follow_archive_setting(
        &mut self,
        storage: &Storage,
        record: &ReplicaRecord,
        now: &Observed,
        cx: &Context<Reconcile>,
    ) {
        let setting = now.state.databases.get(&record.database).and_then(|it| it.archive.as_ref());
        let archived = now.view.archive(record.group).map_or(0, |(_, archive)| archive.log_index);
        let uploaded = self.backup.reconcile(storage, (record, &self.shard), now, cx);
        let replicated = lifecycle::retained_log(storage.host.id, record.group, &now.view);
        let needed = [setting.map(|_| archived), uploaded, replicated];
        self.shard.keep_log_after(needed.into_iter().flatten().min());
        let setting = setting.filter(|_| now.view.archiver(record.group) == Some(storage.host.id));
        if self.archiver.as_ref().map(|(running, _)| running) != setting {
            cx.spawn(self.stop_archiver());
            self.archiver = setting.map(|setting| {
                let spec = archive::spec(storage, record, &self.shard, setting);
                (setting.clone(), cx.child(spec))
            });
        }
    }
}
