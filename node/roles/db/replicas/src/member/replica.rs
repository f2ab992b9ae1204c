//! The steps of this node's replica of one database. It opens, closes and deletes the replica, and
//! has at most one generation of it open.

use std::sync::Arc;
use std::time::Duration;

use rung_consensus::GroupRole;
use rung_control_plane::queries::databases::postgres as plan;
use rung_control_plane::state::{DatabaseRecord, ShardRecord};
use rung_host::Host;
use rung_postgres::NewDatabase;
use rung_proto::GroupId;
use rung_runtime::Context;
use rung_storage::Uninterrupted;
use rung_storage::supervisor::Observed;
use rung_storage::supervisor::placement::{Facts, Placement, decide, is_removed};
use rung_storage::supervisor::replica::{Next, Reconcile, Replica, StepError};

use super::manager::needed_actors;
use crate::member::claims::Claim;
use crate::member::error::{ReplicaError, blocking};
use crate::member::handle::{Replicas, actor_name, replica_name, shards};
use crate::member::thread::Thread;
use crate::member::{Begin, Member, OpenReplica, open_group, settings, status};

pub struct PostgresReplica {
    pub replicas: Replicas,
    pub name: String,

    /// Runs everything that opens, closes, moves or deletes.
    pub work: Uninterrupted,
    /// The group that this actor last began to open.
    group: Option<GroupId>,
    /// Held for as long as `group` is set.
    claim: Option<Claim>,
    open: Option<OpenReplica>,
}

impl Replica for PostgresReplica {
    /// Longer than a server takes to escalate from a fast shutdown to SIGKILL.
    const STOP_TIMEOUT: Duration = Duration::from_secs(60);
    const RETRY_DELAY: Duration = Duration::ZERO;

    async fn prune(&mut self, now: &Observed) -> Result<(), StepError> {
        self.fail_if_stopped().await?;
        let shard = self.shard(now).map(|(_, shard)| shard);
        let recovery = shard.and_then(|shard| shard.recovery.as_ref());
        let live = [shard.map(|shard| shard.group), recovery.map(|it| it.group)];
        if self.group.is_some() && !live.contains(&self.group) {
            self.stop().await?;
            // After a rename, another actor takes the group over.
            let is_renamed = shards(&now.state).any(|(.., shard)| Some(shard.group) == self.group);
            if is_renamed {
                (self.group, self.claim) = (None, None);
            }
        }
        if recovery.is_none() {
            self.replicas.publish(&self.name, |snapshot| snapshot.accepted.take().is_some());
        }
        let deleted = self.delete_dropped(now).await;
        if let Some(shard) = shard {
            self.retire_generations(shard).await?;
        }
        Ok(deleted?)
    }

    async fn recover(
        &mut self,
        now: &Observed,
        cx: &Context<Reconcile>,
    ) -> Result<bool, StepError> {
        let Some((database, shard)) = self.shard(now) else { return Ok(false) };
        let Some(recovery) = &shard.recovery else { return Ok(false) };
        self.join_recovery(database, shard, recovery, cx).await?;
        Ok(true)
    }

    fn placement(&mut self, now: &Observed) -> Option<Placement> {
        let (_, shard) = self.shard(now)?;
        placement(&self.replicas.host, shard, self.member(shard.group), now)
    }

    async fn open(
        &mut self,
        founds: bool,
        now: &Observed,
        cx: &Context<Reconcile>,
    ) -> Result<(), StepError> {
        let Some((database, shard)) = self.shard(now) else { return Ok(()) };
        let me = self.replicas.host.id;
        let begin = if founds && database.staging.is_some() {
            let home = self.replicas.home(shard.group);
            let Some(ledger) = blocking(move || Ok(home.restored_ledger(me)?)).await? else {
                return Ok(());
            };
            Begin::Resume(ledger)
        } else {
            let best = || plan::best_major(me, &now.state, &now.view).map(|(_, it)| it);
            let major = database.postgres.major.or_else(best);
            Begin::Create(NewDatabase { major, locale: database.postgres.locale })
        };
        Ok(self.start(database, shard.group, founds.then_some(begin), cx).await?)
    }

    async fn delete(&mut self, now: &Observed) -> Result<(), StepError> {
        let Some((_, shard)) = self.shard(now) else { return Ok(()) };
        Ok(self.delete_group(shard.group).await?)
    }

    fn follow(&mut self, now: &Observed, cx: &Context<Reconcile>) -> Next {
        self.replicas.publish(&self.name, |snapshot| snapshot.restarting.take().is_some());
        match (self.shard(now), &mut self.open) {
            (Some((database, shard)), Some(open))
                if shard.recovery.is_none() && shard.group == open.member.group.id() =>
            {
                open.follow(database, shard, now, cx);
            }
            (_, None) if !needed_actors(&self.replicas, now).contains(&self.name) => {
                return Next::Never;
            }
            _ => {}
        }
        Next::OnChange
    }

    async fn close(&mut self) {
        // A panic has been logged, and the group is closed below.
        let _ = self.close_as_restarting().await;
        // A crash may have come between opening the group and starting its children.
        if let Some(group) = self.group {
            self.replicas.host.consensus.close(group).await;
        }
    }
}

/// `member` is the replica, if it is open.
pub fn placement(
    host: &Host,
    shard: &ShardRecord,
    member: Option<&Member>,
    now: &Observed,
) -> Option<Placement> {
    // Once there is a Raft log, the log decides what the replica is.
    if member.is_none() && host.consensus.has_replica(shard.group) {
        let founds = shard.founder == Some(host.id) && !shard.founded;
        return Some(if founds { Placement::Found } else { Placement::Join });
    }
    let is_current = host.is_current(&now.state);
    let is_wanted = plan::copies(shard, &now.state, &now.view).contains(&host.id);
    let is_removed = |it: &Member| is_removed(host.id, shard.group, it.term_number(), &now.view);
    let facts = Facts {
        exists: member.is_some(),
        may_found: is_current,
        may_abandon: is_current,
        may_join: is_wanted && is_current,
        may_leave: !is_wanted && member.is_some_and(is_removed),
    };
    decide(host.id, shard, facts)
}

impl PostgresReplica {
    pub fn new(replicas: &Replicas, name: &str) -> Self {
        let (replicas, name, work) = (replicas.clone(), name.to_owned(), Uninterrupted::default());
        Self { replicas, name, work, group: None, claim: None, open: None }
    }

    fn shard<'a>(&self, now: &'a Observed) -> Option<(&'a DatabaseRecord, &'a ShardRecord)> {
        let mut all = shards(&now.state);
        let own =
            all.find(|(it, number, _)| replica_name(actor_name(&it.name), *number) == self.name);
        own.map(|(database, _, shard)| (database, shard))
    }

    /// Without its group, PostgreSQL would keep running and keep its place as the primary, but
    /// never serve again.
    async fn fail_if_stopped(&mut self) -> Result<(), StepError> {
        let Some(group) = self.open.as_ref().map(|it| it.member.group.clone()) else {
            return Ok(());
        };
        let GroupRole::Stopped(reason) = group.status().borrow().role.clone() else {
            return Ok(());
        };
        let mut error = ReplicaError::GroupStopped(reason);
        if group.divergence().is_some() {
            // Both histories may use the same timelines, so the data cannot be rewound.
            let discarded = async {
                self.stop().await?;
                let (home, term) = (self.replicas.home(group.id()), group.status().borrow().term);
                blocking(move || Ok(home.has_data().then(|| home.set_aside(term)).transpose()?))
                    .await?;
                self.delete_group(group.id()).await
            };
            error = discarded.await.err().unwrap_or(error);
        }
        Err(StepError::Crash(error.into()))
    }

    /// Deletes the replicas of removed databases that had this name.
    async fn delete_dropped(&mut self, now: &Observed) -> Result<(), ReplicaError> {
        for (group, database) in &now.state.dropped {
            let database = actor_name(database);
            if self.group == Some(*group) && self.name.split('#').next() == Some(database) {
                self.delete_group(*group).await?;
            } else if database == self.name && self.may_have_files(*group) {
                // The actor of another shard may still be closing it.
                let Some(_claim) = self.replicas.claims.try_claim(*group) else { continue };
                self.delete_group(*group).await?;
            }
        }
        Ok(())
    }

    pub fn may_have_files(&self, group: GroupId) -> bool {
        self.replicas.on_disk.borrow().contains(&group) || self.group == Some(group)
    }

    /// The replica of a group, if it is the open one.
    pub fn member(&self, group: GroupId) -> Option<&Member> {
        self.open.as_ref().map(|open| &open.member).filter(|member| member.group.id() == group)
    }

    pub async fn start(
        &mut self,
        database: &DatabaseRecord,
        group: GroupId,
        begin: Option<Begin>,
        cx: &Context<Reconcile>,
    ) -> Result<(), ReplicaError> {
        self.stop().await?;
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
    pub async fn stop(&mut self) -> Result<(), ReplicaError> {
        // Nothing may be awaited between taking the replica and handing it to `work`.
        self.work.finish().await;
        let Some(open) = self.open.take() else { return Ok(()) };
        self.replicas.publish(&self.name, |snapshot| snapshot.member.take().is_some());
        Ok(self.work.run(open.close()).await?)
    }

    /// Like [`Self::stop`], and reports the replica until a reconcile pass has ended.
    pub async fn close_as_restarting(&mut self) -> Result<(), ReplicaError> {
        let state = self.replicas.host.control.state();
        if let Some(status) =
            self.open.as_ref().and_then(|it| status::restarting(&state, &it.member))
        {
            self.replicas.publish(&self.name, |it| it.restarting.replace(status).is_none());
        }
        self.stop().await
    }

    /// Deletes the log and the files of a group.
    pub async fn delete_group(&mut self, group: GroupId) -> Result<(), ReplicaError> {
        if self.group == Some(group) {
            self.stop().await?;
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
