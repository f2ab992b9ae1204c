//! Whether a backup or an archive is a part of its store's own history.
//!
//! After a machine is reverted to a snapshot, terms and log indexes repeat with other contents.
//! Only the hash of the history distinguishes them.

use std::time::Duration;

use rung_pages::archive::{ChainEnd, Descent};
use rung_shard::{LoggedEntries, ReadLevel, Shard, ShardError};
use tokio::time::{Instant, sleep};

const READ_BYTES: usize = 4 << 20;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the log may lack entries that the replica has already applied.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ancestry {
    Own,
    /// The chain has commits that the store never had, or has lost.
    Diverged,
    /// The log between the chain and the store is gone.
    Unknown,
}

/// `end` must have been read before the call. The barrier then ensures that a replica which lags,
/// or a primary that was deposed, does not take its successor's work for a divergence.
pub(crate) async fn of(end: ChainEnd, shard: &Shard) -> Result<Ancestry, ShardError> {
    if shard.history() != end.position {
        shard.read_barrier(ReadLevel::Linearizable, BARRIER_TIMEOUT).await?;
    }
    let (own, archived) = (shard.history(), end.position);
    if (own.generation, own.sequence) <= (archived.generation, archived.sequence) {
        return Ok(if own == archived { Ancestry::Own } else { Ancestry::Diverged });
    }
    if own.generation > archived.generation {
        return Ok(Ancestry::Unknown);
    }
    let (mut descent, mut next) = (Descent::from(end), end.log_index + 1);
    let mut deadline = Instant::now() + LOG_TIMEOUT;
    while Instant::now() < deadline {
        let LoggedEntries::Next(entries, after) = shard.read_log(next, READ_BYTES).await? else {
            return Ok(Ancestry::Unknown);
        };
        if entries.iter().any(|it| descent.is_proven_by(it.index, &it.entry, own)) {
            return Ok(Ancestry::Own);
        }
        if std::mem::replace(&mut next, after) == after {
            sleep(POLL_INTERVAL).await;
        } else {
            deadline = Instant::now() + LOG_TIMEOUT;
        }
    }
    Ok(Ancestry::Diverged)
}
