//! The actor of this node's replica of one database. It opens, closes and deletes the replica, and
//! has at most one generation of it open.

use std::sync::Arc;
use std::time::Duration;

use rung_consensus::GroupRole;
use rung_control_plane::queries::databases::postgres as plan;
use rung_control_plane::state::{DatabaseRecord, ShardRecord};
use rung_postgres::NewDatabase;
use rung_proto::GroupId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use rung_storage::Uninterrupted;
use tokio::sync::watch;

use crate::member::claims::Claim;
use crate::member::error::{ReplicaError, blocking};
use crate::member::handle::{Replicas, actor_name, replica_name, shards};
use crate::member::manager::Observed;
use crate::member::placement::{Action, action};
use crate::member::thread::Thread;
use crate::member::{Begin, Member, OpenReplica, open_group};
use crate::member::{settings, status};

/// Longer than a server takes to escalate from a fast shutdown to SIGKILL.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(60);

pub fn spec(
    replicas: &Replicas,
    database: &str,
    observed: watch::Receiver<Arc<Observed>>,
) -> ChildSpec {
    let (replicas, name) = (replicas.clone(), database.to_owned());
    let create = move |cx: &Context<ReplicaMessage>| {
        cx.watch(observed.clone(), || ReplicaMessage::Reconcile);
        cx.watch(replicas.storage.backups.target(), || ReplicaMessage::Reconcile);
        cx.notify(ReplicaMessage::Reconcile);
        ReplicaActor {
            replicas: replicas.clone(),
            name: name.clone(),
            observed: observed.clone(),
            work: Uninterrupted::default(),
            group: None,
            claim: None,
            open: None,
            last_error: None,
        }
    };
    ChildSpec::actor(format!("replica:{database}"), create).never_give_up()
}

pub enum ReplicaMessage {
    Reconcile,
}

pub struct ReplicaActor {
    pub replicas: Replicas,
    pub name: String,
    observed: watch::Receiver<Arc<Observed>>,
    /// Runs everything that opens, closes, moves or deletes.
    pub work: Uninterrupted,
    /// The group that this actor last began to open.
    group: Option<GroupId>,
    /// Held for as long as `group` is set.
    claim: Option<Claim>,
    open: Option<OpenReplica>,
    /// Suppresses repetitions in the log.
    last_error: Option<String>,
}

impl Actor for ReplicaActor {
    type Message = ReplicaMessage;

    const CLEANUP_TIMEOUT: Duration = STOP_TIMEOUT;

    async fn handle(
        &mut self,
        ReplicaMessage::Reconcile: ReplicaMessage,
        cx: &Context<ReplicaMessage>,
    ) -> TaskResult {
        // PostgreSQL would keep running and keep its place as the primary, but never serve again.
        let role = self.open.as_ref().map(|it| it.member.group.status().borrow().role.clone());
        if let Some(GroupRole::Stopped(reason)) = role {
            if let Some(group) = self
                .open
                .as_ref()
                .map(|it| it.member.group.clone())
                .filter(|it| it.divergence().is_some())
            {
                // Both histories may use the same timelines, so the data cannot be rewound.
                self.close().await?;
                let (home, term) = (self.replicas.home(group.id()), group.status().borrow().term);
                blocking(move || Ok(home.has_data().then(|| home.set_aside(term)).transpose()?))
                    .await?;
                self.delete(group.id()).await?;
            }
            return Err(ReplicaError::GroupStopped(reason).into());
        }
        let now = Arc::clone(&self.observed.borrow());
        let error = match self.reconcile(&now, cx).await {
            Err(ReplicaError::Panicked(panic)) => return Err(panic.into()),
            result => result.err().map(|error| error.to_string()),
        };
        if error.is_some() && error != self.last_error {
            tracing::warn!(role = "db", database = self.name, error, "a replica operation failed");
        }
        self.last_error = error;
        self.replicas.publish(&self.name, |snapshot| snapshot.restarting.take().is_some());
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<ReplicaMessage>) {
        // A panic has been logged, and the group is closed below.
        let _ = self.close_as_restarting().await;
        // A crash may have come between opening the group and starting its children.
        if let Some(group) = self.group {
            self.replicas.host.consensus.close(group).await;
        }
    }
}

impl ReplicaActor {
    #[tracing::instrument(skip_all, fields(database = self.name))]
    async fn reconcile(
        &mut self,
        now: &Observed,
        cx: &Context<ReplicaMessage>,
    ) -> Result<(), ReplicaError> {
        let current = shards(&now.state)
            .find(|(database, number, _)| {
                replica_name(actor_name(&database.name), *number) == self.name
            })
            .map(|(database, _, shard)| (database, shard));
        let recovery = current.and_then(|(_, shard)| shard.recovery.as_ref());
        let live = [current.map(|(_, shard)| shard.group), recovery.map(|it| it.group)];
        if self.group.is_some() && !live.contains(&self.group) {
            self.close().await?;
            // After a rename, another actor takes the group over.
            let is_renamed = shards(&now.state).any(|(.., shard)| Some(shard.group) == self.group);
            if is_renamed {
                (self.group, self.claim) = (None, None);
            }
        }
        let deleted = self.delete_dropped(now).await;
        if recovery.is_none() {
            self.replicas.publish(&self.name, |snapshot| snapshot.accepted.take().is_some());
        }
        let Some((database, shard)) = current else { return deleted };
        match recovery {
            Some(recovery) => self.recover(database, shard, recovery, cx).await?,
            None => self.follow_placement(database, shard, now, cx).await?,
        }
        self.retire_generations(shard, now).await.and(deleted)
    }

    async fn follow_placement(
        &mut self,
        database: &DatabaseRecord,
        shard: &ShardRecord,
        now: &Observed,
        cx: &Context<ReplicaMessage>,
    ) -> Result<(), ReplicaError> {
        let host = &self.replicas.host;
        match (action(host, shard, self.member(shard.group), now), &mut self.open) {
            (Action::Open { founds: true }, _) if database.staging.is_some() => {
                let (home, me) = (self.replicas.home(shard.group), host.id);
                let Some(ledger) = blocking(move || Ok(home.restored_ledger(me)?)).await? else {
                    return Ok(());
                };
                self.open(database, shard.group, Some(Begin::Resume(ledger)), cx).await
            }
            (Action::Open { founds }, _) => {
                let best = || plan::best_major(host.id, &now.state, &now.view).map(|(_, it)| it);
                let major = database.postgres.major.or_else(best);
                let new = NewDatabase { major, locale: database.postgres.locale };
                self.open(database, shard.group, founds.then_some(Begin::Create(new)), cx).await
            }
            (Action::Leave, _) => self.delete(shard.group).await,
            (Action::TakePart, Some(open)) => {
                if database.postgres.citus.is_some() && open.endpoints.is_none() {
                    let spec =
                        crate::member::endpoints::spec(&self.replicas, database, &open.member);
                    open.endpoints = Some(cx.child(spec));
                }
                open.follow(database, shard, now, cx);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Deletes the replicas of removed databases that had this name.
    async fn delete_dropped(&mut self, now: &Observed) -> Result<(), ReplicaError> {
        for (group, database) in &now.state.dropped {
            let database = actor_name(database);
            if self.group == Some(*group) && self.name.split('#').next() == Some(database) {
                self.delete(*group).await?;
            } else if database == self.name && self.may_have_files(*group, now) {
                // The actor of another shard may still be closing it.
                let Some(_claim) = self.replicas.claims.try_claim(*group) else { continue };
                self.delete(*group).await?;
            }
        }
        Ok(())
    }

    pub fn may_have_files(&self, group: GroupId, now: &Observed) -> bool {
        now.on_disk.contains(&group) || self.group == Some(group)
    }

    /// The replica of a group, if it is the open one.
    pub fn member(&self, group: GroupId) -> Option<&Member> {
        self.open.as_ref().map(|open| &open.member).filter(|member| member.group.id() == group)
    }

    pub async fn open(
        &mut self,
        database: &DatabaseRecord,
        group: GroupId,
        begin: Option<Begin>,
        cx: &Context<ReplicaMessage>,
    ) -> Result<(), ReplicaError> {
        self.close().await?;
        let thread = Thread::start().map_err(ReplicaError::Thread)?;
        let host = &self.replicas.host;
        (self.group, self.claim) = (None, None);
        self.claim = Some(self.replicas.claims.claim(group).await);
        self.group = Some(group);
        if begin.is_some() {
            let (home, reversion) =
                (self.replicas.home(group), host.storage_health.reversions.borrow().own);
            blocking(move || Ok(home.mark_current(reversion)?)).await?;
        }
        let opening = open_group(Arc::clone(host), self.name.clone(), group, begin.is_some());
        let opened = self.work.run(opening).await??;
        let settings =
            settings::wanted(host.id, database, group, &host.control.state(), &host.view());
        // Inside the server, both versions of an upgraded database have the same name.
        let name = database.owner();
        let open = OpenReplica::start(&self.replicas, name, opened, begin, settings, thread, cx);
        self.replicas.publish(&self.name, |it| it.member.replace(open.member.clone()).is_none());
        self.open = Some(open);
        Ok(())
    }

    /// Stops the server and closes the group. The files and the log stay.
    pub async fn close(&mut self) -> Result<(), ReplicaError> {
        // Nothing may be awaited between taking the replica and handing it to `work`.
        self.work.finish().await;
        let Some(open) = self.open.take() else { return Ok(()) };
        self.replicas.publish(&self.name, |snapshot| snapshot.member.take().is_some());
        Ok(self.work.run(open.close()).await?)
    }

    /// Like [`ReplicaActor::close`], and reports the replica until a reconcile pass has ended.
    pub async fn close_as_restarting(&mut self) -> Result<(), ReplicaError> {
        let state = self.replicas.host.control.state();
        if let Some(status) =
            self.open.as_ref().and_then(|it| status::restarting(&state, &it.member))
        {
            self.replicas.publish(&self.name, |it| it.restarting.replace(status).is_none());
        }
        self.close().await
    }

    /// Deletes the log and the files of a group.
    pub async fn delete(&mut self, group: GroupId) -> Result<(), ReplicaError> {
        if self.group == Some(group) {
            self.close().await?;
            (self.group, self.claim) = (None, None);
        }
        let (consensus, home) = (self.replicas.host.consensus.clone(), self.replicas.home(group));
        let deletion = async move {
            if consensus.has_replica(group) {
                consensus.remove(group).await?;
            }
            blocking(move || {
                let existed = home.path().exists();
                home.remove().map(|()| existed).map_err(ReplicaError::Delete)
            })
            .await
        };
        if self.work.run(deletion).await?? {
            tracing::info!(role = "db", database = self.name, %group, "deleted a replica");
        }
        Ok(())
    }
}
