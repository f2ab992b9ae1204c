//! Runs the jobs of `ctl shard` as a series of steps, each of which starts from Citus's catalog.

use std::time::Duration;

use rung_control_plane::state::DatabaseRecord;
use rung_control_plane::state::citus::CitusJob;
use rung_postgres::citus::{Login, Placements, Session};
use rung_proto::{Code, Failure};
use tokio::time::{sleep, timeout};

use super::session;
use crate::member::handle::Replicas;

/// Below the default `deadlock_timeout`, so that a deadlock aborts the job and not a client.
const LOCK_TIMEOUT: Duration = Duration::from_millis(400);
/// After this many failures in a row the lock timeout doubles, to outlast long transactions.
const FAILURES_PER_DOUBLING: u32 = 8;
/// Failures in a row that end a job, and how many of them may be of an unknown kind.
const MAX_FAILURES: u32 = 56;
const MAX_UNKNOWN_FAILURES: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Lets reads that were planned before a move reach the source before it is dropped.
const STEP_DELAY: Duration = Duration::from_millis(250);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
/// An undo stores the rows in a temporary table, in their own table, and in the WAL.
const UNDO_SPACE_FACTOR: u64 = 3;

/// Runs on the coordinator's primary. The runner aborts it when that moves.
pub async fn run(replicas: &Replicas, store: &str, job: &CitusJob) -> Result<(), Failure> {
    let (mut failures, mut unknown) = (0, 0);
    loop {
        let state = replicas.host.control.state();
        let database = state
            .database(store)
            .ok_or_else(|| Failure::new(Code::NotFound, format!("{store} was removed")))?;
        let lock_timeout = LOCK_TIMEOUT * (1 << (failures / FAILURES_PER_DOUBLING));
        let failure = match Box::pin(step(replicas, database, job, lock_timeout)).await {
            Ok(true) => return Ok(()),
            Ok(false) => {
                (failures, unknown) = (0, 0);
                sleep(STEP_DELAY).await;
                continue;
            }
            Err(failure) => failure,
        };
        failures += 1;
        unknown += u32::from(failure.code == Code::Internal);
        match failure.code {
            Code::Internal if unknown == MAX_UNKNOWN_FAILURES => {
                return Err(Failure { code: Code::Precondition, ..failure });
            }
            Code::Internal | Code::Unreachable if failures < MAX_FAILURES => {}
            _ => return Err(failure),
        }
        tracing::warn!(role = "db", database = store, %failure, "retrying a change of shards");
        sleep(RETRY_DELAY * (1 + unknown)).await;
    }
}

/// Returns whether the job is done.
async fn step(
    replicas: &Replicas,
    database: &DatabaseRecord,
    job: &CitusJob,
    lock_timeout: Duration,
) -> Result<bool, Failure> {
    let app = session(replicas, database, 0, Login::App).await?;
    app.begin_job(lock_timeout).await?;
    let superuser = session(replicas, database, 0, Login::Superuser).await?;
    superuser.rows(&format!("SET lock_timeout = {}", lock_timeout.as_millis())).await?;
    let is_done = match job {
        CitusJob::CheckTable(request) => app.plan_table(request).await.map(|_| true)?,
        CitusJob::CheckRoles => app.check_roles().await.map(|()| true)?,
        CitusJob::CheckSchemas => app.check_schemas().await.map(|()| true)?,
        CitusJob::CheckSpace | CitusJob::Undistribute if !app.has_citus().await? => true,
        CitusJob::CheckSpace => {
            check_space(replicas, database, app.distributed_bytes().await?).map(|()| true)?
        }
        CitusJob::Undistribute => Box::pin(app.undistribute(&superuser, &database.name)).await?,
        CitusJob::Install => {
            for shard in database.shards.keys() {
                install(replicas, database, *shard).await?;
            }
            superuser.register(0).await?;
            superuser.allow_conversions(&database.name).await?;
            app.share_objects().await?;
            superuser.enable_two_phase_commit().await.map(|()| true)?
        }
        CitusJob::Distribute(request) => Box::pin(app.distribute(request)).await.map(|()| true)?,
        CitusJob::DistributeSchemas => Box::pin(app.distribute_schemas()).await?,
        CitusJob::Fill { shard, from } => {
            join(replicas, database, &superuser, *shard).await?;
            let shards = begin_move(replicas, database, &app).await?;
            let is_full =
                !app.copy_reference_tables(*shard).await? && app.fill(*shard, *from).await?;
            app.commit_move(&shards).await.map(|()| is_full)?
        }
        CitusJob::Isolate { shard, key } => {
            join(replicas, database, &superuser, *shard).await?;
            let shards = begin_move(replicas, database, &app).await?;
            let has_moved = app.isolate(*shard, key).await?;
            app.commit_move(&shards).await?;
            if has_moved {
                superuser.dedicate(*shard).await?;
            }
            has_moved
        }
        CitusJob::Drain { shard } => {
            let is_empty = Placements::read(&app).await?.slots(*shard) == 0;
            if !is_empty {
                let shards = begin_move(replicas, database, &app).await?;
                app.drain(*shard).await?;
                app.commit_move(&shards).await?;
            } else if app.has_citus().await? {
                superuser.unregister(*shard).await?;
            }
            is_empty
        }
    };
    superuser.wait_for_majority().await?;
    Ok(is_done)
}

fn check_space(replicas: &Replicas, database: &DatabaseRecord, bytes: u64) -> Result<(), Failure> {
    let (view, needed) = (replicas.host.view(), bytes.saturating_mul(UNDO_SPACE_FACTOR));
    let has_replica =
        |node| database.shards.get(&0).is_some_and(|it| view.copy(node, it.group).is_some());
    let mut nodes = view.soft.values().filter(|it| has_replica(it.node));
    let Some(full) = nodes.find(|it| it.host.disk_available < needed) else { return Ok(()) };
    let (node, free) =
        (replicas.host.control.state().node_name(full.node), full.host.disk_available);
    Err(Failure::new(
        Code::DiskFull,
        format!("{node} has no space for all rows of {}", database.name),
    )
    .because(format!("it needs {} MiB of free space, and has {} MiB", needed >> 20, free >> 20))
    .next("free disk space there, then try again"))
}

/// Returns the sessions for [`Session::commit_move`].
async fn begin_move(
    replicas: &Replicas,
    database: &DatabaseRecord,
    app: &Session,
) -> Result<Vec<Session>, Failure> {
    let mut shards = Vec::new();
    for shard in database.shards.keys() {
        if app.is_registered(*shard).await? {
            shards.push(session(replicas, database, *shard, Login::Superuser).await?);
        }
    }
    app.begin_move(&shards).await?;
    Ok(shards)
}

async fn join(
    replicas: &Replicas,
    database: &DatabaseRecord,
    coordinator: &Session,
    shard: u32,
) -> Result<(), Failure> {
    if !coordinator.is_registered(shard).await? {
        install(replicas, database, shard).await?;
        coordinator.register(shard).await?;
    }
    Ok(())
}

async fn install(
    replicas: &Replicas,
    database: &DatabaseRecord,
    shard: u32,
) -> Result<(), Failure> {
    let superuser = session(replicas, database, shard, Login::Superuser).await?;
    let work = async {
        superuser.install(&database.name, shard).await?;
        if shard == 0 {
            return Ok(());
        }
        let worker = session(replicas, database, shard, Login::App).await?;
        session(replicas, database, 0, Login::App).await?.copy_extensions(&worker).await
    };
    timeout(INSTALL_TIMEOUT, Box::pin(work))
        .await
        .map_err(|_| Failure::new(Code::Unreachable, format!("shard {shard} does not respond")))?
}
