//! Replaces a database of either engine through a staged store.
//! See `rung_control_plane::databases::staging`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rung_control_plane::queries::databases::staging::{self, Replication};
use rung_control_plane::queries::lifecycle::lost_members;
use rung_control_plane::state::DatabaseRecord;
use rung_control_plane::state::staging::{Layout, Staging, StagingCommand};
use rung_host::Host;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_proto::{Code, Failure, GroupId};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::local::replicas::Storage;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a step may wait for a leader, a primary or a quorum.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Replication may take this long, plus one second for each [`MIN_BYTES_PER_SECOND`].
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;

static NEXT_ATTEMPT: AtomicU64 = AtomicU64::new(0);

/// An attempt to replace a database. Dropping it before the switch removes the staged store.
pub struct Replacement {
    storage: Storage,
    live: DatabaseRecord,
    staging: Staging,
    needs_abort: bool,
}

impl Replacement {
    /// Records the groups to replace, so it must precede the download of a backup.
    pub fn new(storage: &Storage, database: &str) -> Result<Self, Failure> {
        let (host, state) = (&storage.host, storage.host.control.state());
        let live = state.databases.get(database).cloned().ok_or_else(|| {
            Failure::new(Code::Precondition, format!("{database} was removed during its restore"))
        })?;
        let attempt = NEXT_ATTEMPT.fetch_add(1, Ordering::Relaxed);
        let staging = Staging::new(host.id, host.incarnation, attempt, &live);
        Ok(Self { storage: storage.clone(), live, staging, needs_abort: false })
    }

    /// Like [`Self::new`], for a step of `ctl backup restore`.
    pub fn for_step(storage: &Storage, store: &str) -> Result<Self, Failure> {
        let mut replacement = Self::new(storage, store)?;
        replacement.staging.operation = storage.host.control.state().deferring_restore(store);
        Ok(replacement)
    }

    /// Whether an operation switches to the new store later. The old one may then be lost.
    pub fn is_deferred(&self) -> bool {
        self.staging.operation.is_some()
    }

    /// The database as of the start of the attempt.
    pub fn live(&self) -> &DatabaseRecord {
        &self.live
    }

    /// Gives the restored database other shards than it has now.
    pub fn set_layout(&mut self, layout: Layout) {
        self.staging.layout = Some(Box::new(layout));
    }

    /// Creates the staged store. The caller then installs the first replica of each of its groups.
    ///
    /// # Errors
    /// When the control group has no quorum, or the database's groups have changed.
    pub async fn stage(&mut self) -> Result<DatabaseRecord, Failure> {
        self.needs_abort = true;
        if self.is_deferred() {
            let (state, view) = (self.storage.host.control.state(), self.storage.host.view());
            let lost =
                self.live.shards.values().filter(|it| lost_members(it, &state, &view).is_some());
            self.staging.lost = lost.map(|shard| shard.group).collect();
        }
        let begin = StagingCommand::Begin(self.staging.clone());
        commit(&self.storage.host, &self.live.name, begin).await?;
        self.staged()
    }

    /// Waits until the staged store of `bytes` is replicated, and switches the database to it
    /// unless that is deferred.
    ///
    /// # Errors
    /// When it cannot be replicated. The database is unchanged unless the outcome is unknown.
    pub fn switch(mut self, bytes: u64) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(async move {
            let groups = self.replicate(bytes).await?;
            self.flush_backup().await;
            let (host, name) = (&self.storage.host, &self.live.name);
            let index = commit(host, name, StagingCommand::Switch(groups.clone())).await;
            let unknown = |what: &str| {
                Failure::new(Code::OutcomeUnknown, what).next(format!("see `ctl db show {name}`"))
            };
            let index = index.map_err(|failure| match is_transient(&failure) {
                true => unknown("the outcome of the restore is unknown").because(failure),
                false => failure,
            })?;
            self.needs_abort = false;
            match self.is_deferred()
                || wait_until(STEP_TIMEOUT, || self.is_serving(&groups, index)).await
            {
                true => Ok(()),
                false => Err(unknown("the restore is committed, but not all nodes serve it yet")),
            }
        })
    }

    fn staged(&self) -> Result<DatabaseRecord, Failure> {
        let state = self.storage.host.control.state();
        let staged =
            state.databases.get(&rung_control_plane::state::staging::staged_name(&self.live.name));
        let own = staged.filter(|store| store.staging.as_ref() == Some(&self.staging));
        own.cloned().ok_or_else(|| self.not_restored("the attempt was aborted or superseded"))
    }

    fn not_restored(&self, why: &str) -> Failure {
        Failure::new(Code::Precondition, format!("{} was not restored", self.live.name))
            .because(why)
            .next("see `ctl doctor`, then try again")
    }

    async fn replicate(&self, bytes: u64) -> Result<Vec<GroupId>, Failure> {
        let (host, mut unblocked) = (&self.storage.host, Instant::now());
        let deadline = unblocked + COPY_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
        while Instant::now() < deadline {
            let staged = self.staged()?;
            match staging::replication(&staged, &host.control.state(), &host.view()) {
                Replication::Complete => return Ok(staged.groups()),
                Replication::Copying => unblocked = Instant::now(),
                Replication::Blocked(why) if unblocked.elapsed() > STEP_TIMEOUT => {
                    return Err(
                        self.not_restored(&format!("the restored data has no quorum: {why}"))
                    );
                }
                Replication::Blocked(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(self.not_restored("replicating the restored data timed out"))
    }

    /// Uploads the last writes before their log is deleted, so that the restore can be undone. A
    /// failure is no error, since a broken database may be the reason for the restore.
    async fn flush_backup(&self) {
        let (host, database) = (&self.storage.host, &self.live.name);
        let state = host.control.state();
        if state.backup.is_none()
            || !self.staging.lost.is_empty()
            || state.is_incomplete_restore(&self.live)
        {
            return;
        }
        let is_uploaded = |until_ms: u64| {
            let nodes = host.soft.all();
            self.live.shards.keys().all(|shard| {
                nodes.values().flat_map(|node| &node.backups).any(|it| {
                    (&it.store, it.shard) == (database, *shard) && it.complete_ms >= Some(until_ms)
                })
            })
        };
        if let Ok(until_ms) = self.storage.backups.begin_flush().await
            && wait_until(FLUSH_TIMEOUT, || is_uploaded(until_ms)).await
        {
            return;
        }
        tracing::warn!(database, "the last writes before a restore were not backed up");
    }

    /// Whether the new groups serve, and no node that is up routes clients to the previous ones.
    fn is_serving(&self, groups: &[GroupId], index: u64) -> bool {
        let (state, view) = (self.storage.host.control.state(), self.storage.host.view());
        let store = state.databases.get(&self.live.name).filter(|it| it.groups() == groups);
        store.is_some_and(|store| staging::has_switched(store, &state, &view))
            && state.nodes.keys().all(|node| !view.is_up(*node) || view.applied(*node) >= index)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // Without a runtime the process is exiting, and the leader aborts the attempt.
        let (true, Ok(runtime)) = (self.needs_abort, Handle::try_current()) else { return };
        let (host, database) = (Arc::clone(&self.storage.host), self.live.name.clone());
        let abort = StagingCommand::Abort(self.staging.clone());
        #[allow(clippy::disallowed_methods, reason = "it outlives its owner, and has a deadline")]
        runtime.spawn(async move {
            if let Err(failure) = commit(&host, &database, abort).await {
                tracing::warn!(database, %failure, "the staged store of a restore was not removed");
            }
        });
    }
}

/// Commits a command, and returns a control index that includes it once this node has applied it.
async fn commit(host: &Host, database: &str, command: StagingCommand) -> Result<u64, Failure> {
    let request = LeaderRequest::StageRestore { database: database.to_owned(), command };
    let deadline = Instant::now() + STEP_TIMEOUT;
    let index = loop {
        match host.ask_leader(&request).await {
            Ok(LeaderAnswer::Index(index)) => break index,
            Ok(_) => return Err(Failure::new(Code::Internal, "the leader's response is invalid")),
            Err(failure) if is_transient(&failure) && Instant::now() < deadline => {
                sleep(10 * POLL_INTERVAL).await;
            }
            Err(failure) => return Err(failure),
        }
    };
    match wait_until(STEP_TIMEOUT, || host.control.state().index >= index).await {
        true => Ok(index),
        false => Err(Failure::new(Code::Unreachable, "this node's control state is outdated")),
    }
}

fn is_transient(failure: &Failure) -> bool {
    use Code::{NoQuorum, OutcomeUnknown, Overloaded, Unreachable};
    matches!(failure.code, NoQuorum | OutcomeUnknown | Overloaded | Unreachable)
}

/// Returns whether the condition held in time.
async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
