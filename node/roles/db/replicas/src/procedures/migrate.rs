//! Migrates a database from the embedded engine to PostgreSQL while its clients wait. `online`
//! does it under traffic.

pub(crate) mod online;
mod source;

use std::fs::File;
use std::io::{BufWriter, Seek};
use std::time::{Duration, Instant};

use rung_api::MoveDone;
use rung_postgres::{Home, found};
use rung_proto::{Code, Failure};
use rung_shard::{Cancel, ShardError};
use rung_sql::Executor;
use rung_storage::{BLOCKING_FENCE, blocking};
use tokio::runtime::Handle;

use crate::copies::backup::{failed, local_replica, scratch_file};
use crate::member::handle::Replicas;

/// How long clients may be paused for a large database.
const TIMEOUT: Duration = Duration::from_secs(3600);
const FAILED: &str = "the database was not migrated";

/// Loads an embedded database into the PostgreSQL database `to`, and closes the source to clients,
/// who wait meanwhile. The source keeps its data, so the migration can be repeated.
///
/// # Errors
/// When this node is not the source's primary, or PostgreSQL rejects the data.
#[tracing::instrument(skip(replicas))]
pub async fn to_postgres(
    replicas: &Replicas,
    database: &str,
    to: &str,
) -> Result<MoveDone, Failure> {
    let state = replicas.host.control.state();
    if state.database(database).is_some_and(|database| database.shards.len() > 1) {
        let failure = Failure::new(Code::Precondition, format!("{database} has several shards"));
        return Err(
            failure.next(format!("run `ctl shard merge {database}` until one shard remains"))
        );
    }
    if state.inactive_store(database).is_some() {
        let failure = Failure::new(Code::Precondition, format!("{database} is already moving"));
        return Err(failure.next("`ctl op ls` shows that move, and `ctl op cancel` aborts it"));
    }
    let shard = rung_storage::local_shard(&replicas.storage, database)?;
    let (member, host) = (local_replica(replicas, to)?, replicas.host.clone());
    let (is_primary, home) = (member.is_primary(), member.home);
    let script = blocking(move || scratch_file(&host, FAILED)).await?;
    let (runtime, names) = (Handle::current(), (database.to_owned(), to.to_owned()));
    let move_all = move |executor: &mut Executor| -> Result<MoveDone, Failure> {
        let began = Instant::now();
        if executor.catalog().map_err(|error| failed(FAILED, error))?.has_moved {
            // An earlier attempt was never switched to, or the source would be gone.
            executor.set_moved(false, BLOCKING_FENCE).map_err(|error| failed(FAILED, error))?;
        }
        let (script, bytes) = write_script(executor, script)?;
        let loading = load(&home, is_primary, &names, script);
        runtime.block_on(loading)?;
        executor.set_moved(true, BLOCKING_FENCE).map_err(|error| failed(FAILED, error))?;
        let paused_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(MoveDone { bytes, paused_ms })
    };
    match shard.alone(TIMEOUT, &Cancel::new(), move_all).await {
        Ok((Ok(done), _)) => {
            tracing::warn!(
                role = "db",
                database,
                bytes = done.bytes,
                "migrated a database to PostgreSQL"
            );
            Ok(done)
        }
        Ok((Err(failure), _)) => Err(failure),
        Err(ShardError::NotPrimary { .. }) => {
            let next = format!(
                "run `ctl promote {}`, or run the command on the primary's node",
                replicas.host.name()
            );
            Err(Failure::new(Code::Precondition, "a migration must run on the primary").next(next))
        }
        Err(ShardError::OutcomeUnknown) => {
            Err(Failure::new(Code::OutcomeUnknown, "the outcome of the migration is unknown")
                .next("run the command again to resume the migration"))
        }
        Err(error) => Err(failed(FAILED, error)),
    }
}

/// Writes the database as an SQL script. Returns the file and its length.
fn write_script(executor: &mut Executor, script: File) -> Result<(File, u64), Failure> {
    let mut out = BufWriter::with_capacity(1 << 20, script);
    executor.write_script(&mut out).map_err(|error| failed(FAILED, error))?;
    let mut script = out.into_inner().map_err(|error| failed(FAILED, error.error()))?;
    let bytes = script.stream_position().map_err(|error| failed(FAILED, error))?;
    Ok((script, bytes))
}

async fn load(
    home: &Home,
    is_primary: bool,
    (database, to): &(String, String),
    script: File,
) -> Result<(), Failure> {
    let loaded = found(home, is_primary, (database, to), script).await;
    loaded.map_err(|error| {
        Failure::new(Code::Precondition, FAILED)
            .because(error)
            .next("nothing has changed; correct what PostgreSQL rejects, then try again")
    })
}
