//! Restores into a database that has several shards. The backup replaces shard 0, and the keepers
//! of the shards do the rest: see `rung_sql::sharding::RestoreStep`.

use std::time::{Duration, Instant};

use rung_proto::{Code, Failure};
use rung_shard::{Cancel, ReadLevel, Shard};
use rung_sql::Executor;

use crate::local::replicas::Storage;

/// How long the request waits for the other shards to discard their rows.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The highest shard number of a database.
///
/// # Errors
/// When it has several shards and could not finish a restore now.
pub(crate) fn last_shard(storage: &Storage, database: &str) -> Result<u16, Failure> {
    let (state, view) = (storage.host.control.state(), storage.host.view());
    let Some(record) = state.database(database).filter(|it| it.shards.len() > 1) else {
        return Ok(0);
    };
    let refuse = |why: String, next: String| {
        let what = format!("{database} cannot be restored now");
        Err(Failure::new(Code::Precondition, what).because(why).next(next))
    };
    let subject = format!("database/{database}");
    let mut running = state.operations.values().filter(|it| !it.state.is_finished());
    if let Some(operation) =
        running.find(|it| it.kind.starts_with("shard-") && it.subjects.contains(&subject))
    {
        let (id, summary) = (operation.id, &operation.summary);
        let next = format!("wait for it with `ctl op watch {id}`, or restore into a new database");
        return refuse(format!("operation {id} is running: {summary}"), next);
    }
    if let Some((number, _)) = record.shards.iter().find(|(_, it)| view.primary(it.group).is_none())
    {
        let next = format!("see `ctl db show {database}`, or restore into a new database");
        return refuse(format!("shard {number} has no primary"), next);
    }
    let last = record.shards.keys().next_back().copied().unwrap_or(0);
    Ok(u16::try_from(last).unwrap_or(u16::MAX))
}

pub(crate) fn prepare(
    backup: &mut Executor,
    current: &Executor,
    last_shard: u16,
) -> Result<(), Failure> {
    backup.prepare_as_first_shard(current, last_shard).map_err(|error| {
        Failure::new(Code::Precondition, "the backup cannot be sharded; nothing was changed")
            .because(error.message)
            .next("restore it into a new database, correct the schema there, and split that")
    })
}

/// Waits until the database serves the restored rows.
pub(crate) async fn wait_until_finished(first: &Shard, database: &str) -> Result<(), Failure> {
    let (deadline, cancel) = (Instant::now() + FINISH_TIMEOUT, Cancel::new());
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        let read = first.read(ReadLevel::Linearizable, left, &cancel, |executor, _| {
            executor.is_restoring().unwrap_or(true)
        });
        if let Ok((false, _)) = read.await {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::new(Code::OutcomeUnknown, "the restore is committed but has not finished")
        .because("a shard has not discarded its previous rows yet")
        .next(format!("it finishes automatically; `ctl shard ls {database}` names that shard")))
}
