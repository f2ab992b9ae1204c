//! Databases of the embedded engine that go to PostgreSQL.

use std::fs::File;
use std::io::{BufWriter, Seek};
use std::time::{Duration, Instant};

use rung_postgres::{Home, found};
use rung_proto::api::MoveDone;
use rung_proto::{Code, Failure};
use rung_shard::{Cancel, ShardError};
use rung_sql::Executor;
use tokio::runtime::Handle;

use super::backup::{BACKUPS, copy, failed, leads};
use crate::DbRole;

/// How long everybody may wait for a large database.
const PATIENCE: Duration = Duration::from_secs(3600);
const FAILED: &str = "the database was not moved";

/// Copies what a database holds to the server that was made for another one, and lets nobody
/// read or write it here any more. Both happen while all others wait. It may be done again, also
/// to another server: what is here stays as it was.
pub async fn to_server(role: &DbRole, database: &str, to: &str) -> Result<MoveDone, Failure> {
    let state = role.host.control.state();
    if state.database(database).is_some_and(|database| database.shards.len() > 1) {
        let failure = Failure::new(Code::Precondition, format!("{database} has several shards"));
        return Err(failure.next(format!("`ctl shard merge {database}` until there is one")));
    }
    let shard = rung_storage::local_shard(&role.storage, database)?;
    let (member, home) = copy(role, to)?;
    let leads = leads(&member);
    let dir = role.host.data.make_private_dir(BACKUPS)?;
    let script = tempfile::tempfile_in(dir).map_err(|error| failed(FAILED, error))?;
    let (runtime, names) = (Handle::current(), (database.to_owned(), to.to_owned()));
    let move_all = move |executor: &mut Executor| -> Result<MoveDone, Failure> {
        let began = Instant::now();
        if executor.catalog().map_err(|error| failed(FAILED, error))?.has_moved {
            // Nobody was given the copy, or this database would be gone.
            executor.set_moved(false).map_err(|error| failed(FAILED, error))?;
        }
        let (script, bytes) = written(executor, script)?;
        let loading = load(&home, leads, &names, script);
        runtime.block_on(loading)?;
        executor.set_moved(true).map_err(|error| failed(FAILED, error))?;
        let paused_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(MoveDone { bytes, paused_ms })
    };
    match shard.alone(PATIENCE, &Cancel::new(), move_all).await {
        Ok((Ok(done), _)) => {
            tracing::warn!(role = "db", database, bytes = done.bytes, "moved to PostgreSQL");
            Ok(done)
        }
        Ok((Err(failure), _)) => Err(failure),
        Err(ShardError::NotPrimary { .. }) => {
            let next = format!("`ctl promote {}`, or ask that node", role.host.name());
            Err(Failure::new(Code::Precondition, "a move begins at the primary").next(next))
        }
        Err(ShardError::OutcomeUnknown) => {
            Err(Failure::new(Code::OutcomeUnknown, "it is not known whether it was moved")
                .next("give the command again: it goes on where it was"))
        }
        Err(error) => Err(failed(FAILED, error)),
    }
}

/// The database as a script that its owner executes, and how long that is.
fn written(executor: &mut Executor, script: File) -> Result<(File, u64), Failure> {
    let mut out = BufWriter::with_capacity(1 << 20, script);
    executor.write_script(&mut out).map_err(|error| failed(FAILED, error))?;
    let mut script = out.into_inner().map_err(|error| failed(FAILED, error.error()))?;
    let bytes = script.stream_position().map_err(|error| failed(FAILED, error))?;
    Ok((script, bytes))
}

async fn load(
    home: &Home,
    leads: bool,
    (database, to): &(String, String),
    script: File,
) -> Result<(), Failure> {
    let loaded = found(home, leads, (database, to), script).await;
    loaded.map_err(|error| {
        Failure::new(Code::Precondition, FAILED)
            .because(error)
            .next("nothing has changed; change what PostgreSQL refuses, and try again")
    })
}
