//! Consistent restore points of a sharded database.
//!
//! Each shard has its own chains in `shard-N/`. A *cut*, `cuts/MS.json`, names a WAL position of
//! every shard at which no transaction is half committed. It is written after that WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;

use futures_util::{StreamExt, TryStreamExt, stream};
use rung_api::soft::CitusVersion;
use rung_repository::Repository;
use serde::{Deserialize, Serialize};

use super::layout::{self, ChainId, Point};
use super::restore::{DownloadedBackup, MAX_METADATA_BYTES, download_plan, restorable_ranges};
use super::{CONCURRENCY, OffsiteError, list_chains, plan};
use crate::Problem;
use crate::backup::archive::now_ms;
use crate::failover::lease::Lease;
use crate::server::citus_settings::FIRST_PORT;
use crate::server::home::Home;
use crate::server::sql::Admin;

const CUTS: &str = "cuts/";
/// A time between two cuts restores the earlier one, unless they are further apart than this.
const MAX_GAP_MS: u64 = 120_000;
/// WAL is retained this much longer than cuts, since an idle shard's last point precedes them.
pub const SHARD_RETENTION_MARGIN_MS: u64 = 2 * super::upload::MARKER_INTERVAL_MS;
/// Citus holds a conflicting lock from before it prepares a transaction until it has committed
/// it everywhere. The timeouts bound how long commits wait, even if this node hangs.
const PAUSE_COMMITS: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL ROLE NONE; \
    SET LOCAL lock_timeout = '2s'; SET LOCAL idle_in_transaction_session_timeout = '5s'; \
    LOCK pg_dist_transaction IN EXCLUSIVE MODE";
const POSITION: &str = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8), \
    pg_current_wal_flush_lsn() - '0/0', current_setting('max_prepared_transactions') \
    WHERE NOT EXISTS (SELECT FROM pg_prepared_xacts WHERE gid ^@ 'citus_')";

/// The end of a primary's WAL at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardPoint {
    chain: ChainId,
    end: Point,
    /// A server that replays this WAL needs as many `max_prepared_transactions`.
    max_prepared: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cut {
    /// It has every transaction that was acknowledged before this time.
    pub ms: u64,
    pub citus: CitusVersion,
    pub shards: BTreeMap<u32, ShardPoint>,
}

/// How far a chain that has a base backup is uploaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Uploaded {
    pub(super) chain: ChainId,
    pub(super) end: Point,
}

/// A session on a shard's primary. It is opened in advance, so that commits pause for one query.
pub struct PositionProbe(Admin);

impl PositionProbe {
    /// # Errors
    /// When the server does not respond.
    pub async fn open(home: &Home) -> Result<Self, Problem> {
        let admin = Admin::connect(home).await?;
        // Loads the catalog caches.
        admin.rows(POSITION).await?;
        Ok(Self(admin))
    }

    /// Reads the position of the primary that extends a chain.
    ///
    /// # Errors
    /// When Citus has yet to resolve a transaction there, or the primary may have been replaced.
    pub async fn read(self, uploaded: Uploaded, lease: &Lease) -> Result<ShardPoint, Problem> {
        let parse = |row: Vec<String>| {
            let [timeline, position, max_prepared] = <[String; 3]>::try_from(row).ok()?;
            let timeline = u32::from_str_radix(&timeline, 16).ok()?;
            let end = Point { timeline, position: position.parse().ok()?, ms: 0 };
            Some(ShardPoint {
                chain: uploaded.chain,
                end,
                max_prepared: max_prepared.parse().ok()?,
            })
        };
        let point = self.0.rows(POSITION).await?.pop().and_then(parse);
        let point = point.ok_or(Problem::Unavailable("a distributed transaction is in doubt"))?;
        lease.holds().then_some(point).ok_or(Problem::Unavailable("its primary has no lease"))
    }
}

impl Uploaded {
    pub fn covers(self, ShardPoint { chain, end, .. }: ShardPoint) -> bool {
        (self.chain, self.end.timeline) == (chain, end.timeline)
            && self.end.position >= end.position
    }
}

pub fn shard_folder(folder: &Repository, shard: u32) -> Repository {
    folder.folder(&format!("shard-{shard}"))
}

fn name(ms: u64) -> String {
    format!("{CUTS}{ms:013}.json")
}

pub(super) fn time(name: &str) -> Option<u64> {
    name.strip_prefix(CUTS)?.strip_suffix(".json")?.parse().ok()
}

pub(super) async fn times(folder: &Repository) -> Result<BTreeSet<u64>, OffsiteError> {
    Ok(folder.list(CUTS).await?.iter().filter_map(|entry| time(&entry.name)).collect())
}

pub(super) async fn ranges(folder: &Repository) -> Result<Vec<RangeInclusive<u64>>, OffsiteError> {
    let times = Vec::from_iter(times(folder).await?);
    let runs = times.chunk_by(|earlier, later| later - earlier <= MAX_GAP_MS);
    Ok(runs.map(|run| run[0]..=run[run.len() - 1]).collect())
}

impl Cut {
    /// Pauses two-phase commits on the coordinator's primary while it reads each shard's position.
    ///
    /// # Errors
    /// When a position is unknown, or the pause did not last.
    pub async fn take<F: Future<Output = Result<ShardPoint, Problem>>>(
        coordinator: &Home,
        database: &str,
        citus: CitusVersion,
        position: impl Fn(u32) -> F,
    ) -> Result<Self, Problem> {
        let admin = Admin::in_database(&coordinator.run(), database).await?;
        let list = format!("SELECT nodeport - {FIRST_PORT} FROM pg_dist_node");
        // The first query of a session is slow.
        admin.rows(&list).await?;
        let query = format!("{PAUSE_COMMITS}; {list}");
        let (ms, rows) = (now_ms(), admin.rows(&query).await?.concat());
        let numbers = rows.iter().map(|number| number.parse()).collect::<Result<Vec<u32>, _>>();
        let mut workers =
            numbers.map_err(|_| Problem::Unexpected("Citus lists an unknown worker".into()))?;
        workers.retain(|number| *number != 0);
        let requests: Vec<F> = workers.iter().map(|number| position(*number)).collect();
        let points = futures_util::future::try_join_all(requests).await?;
        let mut shards: BTreeMap<_, _> = workers.into_iter().zip(points).collect();
        // Last, so that it has the cleanup record of everything that a move has created.
        shards.insert(0, position(0).await?);
        admin
            .ask("COMMIT")
            .await
            .map_err(|why| Problem::Timeout(format!("the shards responded too late: {why}")))?;
        Ok(Self { ms, citus, shards })
    }

    /// # Errors
    /// When the target fails.
    pub async fn upload(&self, folder: &Repository) -> Result<(), OffsiteError> {
        let json = serde_json::to_vec(self).map_err(io::Error::from)?;
        Ok(folder.put(&name(self.ms), json.into()).await?)
    }

    /// The last cut at or before a time, or `None` if the database was not sharded then.
    ///
    /// # Errors
    /// When the time is in a gap, or the cut is damaged.
    pub async fn find(
        folder: &Repository,
        at_ms: Option<u64>,
    ) -> Result<Option<Self>, OffsiteError> {
        let (at_ms, times) = (at_ms.unwrap_or(u64::MAX), times(folder).await?);
        let Some(&first) = times.first() else { return Ok(None) };
        let ranges = restorable_ranges(folder).await?;
        let at_ms = at_ms.min(ranges.last().map_or(first, |range| *range.end()));
        if !ranges.iter().any(|range| range.contains(&at_ms)) {
            return Err(OffsiteError::NotCovered(ranges));
        }
        let Some(&ms) = times.range(..=at_ms).next_back() else { return Ok(None) };
        if plan::ranges(&list_chains(folder).await?).iter().any(|range| range.contains(&at_ms)) {
            return Ok(None);
        }
        let json = folder.get(&name(ms), MAX_METADATA_BYTES).await?;
        serde_json::from_slice(&json).map(Some).map_err(|_| OffsiteError::Damaged(name(ms)))
    }
}

impl ShardPoint {
    /// Downloads a shard from its folder. The WAL ends here, so replay needs no target.
    ///
    /// # Errors
    /// When an object is missing or damaged, or this machine cannot replay it.
    pub async fn download(
        self,
        folder: &Repository,
        scratch: &Home,
    ) -> Result<DownloadedBackup, OffsiteError> {
        let plan = plan::restore_position(&list_chains(folder).await?, self.chain, self.end)?;
        download_plan(folder, plan, self.max_prepared, scratch).await
    }
}

/// Deletes expired cuts, and the expired chains that no uploader extends any more: those of merged
/// shards, and those from before or after the database was sharded.
///
/// # Errors
/// When the target fails.
pub async fn expire_cuts(folder: &Repository, keep_ms: u64) -> Result<(), OffsiteError> {
    if !times(folder).await?.is_empty() {
        // Relative to the newest point, so that a stalled backup retains it.
        let newest = restorable_ranges(folder).await?.last().map_or(0, |range| *range.end());
        let names: Vec<String> = folder.list("").await?.into_iter().map(|it| it.name).collect();
        let expired = expired(&names, newest.min(now_ms()).saturating_sub(keep_ms));
        let deletions = stream::iter(expired).map(|name| async move { folder.delete(&name).await });
        deletions.buffered(CONCURRENCY).try_collect::<()>().await?;
    }
    Ok(())
}

fn expired(names: &[String], from_ms: u64) -> Vec<String> {
    let mut folders = BTreeMap::<&str, Vec<&str>>::new();
    for name in names.iter().filter(|name| !name.starts_with(CUTS)) {
        let end = name.find('/').filter(|_| name.starts_with("shard-")).map_or(0, |at| at + 1);
        folders.entry(&name[..end]).or_default().push(&name[end..]);
    }
    let limit = from_ms.saturating_sub(SHARD_RETENTION_MARGIN_MS);
    let (mut expired, mut has_shards) = (Vec::new(), false);
    for (prefix, files) in folders {
        let chains = layout::chains(files.iter().map(|name| (*name, 0)));
        if chains.iter().all(|it| it.id.ms < limit && it.points().all(|point| point.ms < limit)) {
            expired.extend(files.iter().map(|file| format!("{prefix}{file}")));
        } else {
            has_shards |= !prefix.is_empty();
        }
    }
    let mut cuts: Vec<u64> = names.iter().filter_map(|name| time(name)).collect();
    cuts.sort_unstable();
    // The last cut shows a later pass that there are shards to delete.
    cuts.pop_if(|_| has_shards);
    let old = cuts.into_iter().filter(|ms| *ms < from_ms.saturating_sub(MAX_GAP_MS));
    old.map(name).chain(expired).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_cuts_and_abandoned_folders_expire() {
        let (old, new) = (1000, 9 * SHARD_RETENTION_MARGIN_MS);
        let chunk = |prefix: &str, ms| {
            let chunk = layout::Chunk { end: Point { timeline: 1, position: 9, ms }, start: 0 };
            format!("{prefix}{}", ChainId::default().chunk(chunk))
        };
        let abandoned = [name(old), chunk("", old), chunk("shard-1/", old)];
        let needed = [name(new), chunk("shard-0/", old), chunk("shard-0/", new - 3_600_000)];
        assert_eq!(expired(&[abandoned.clone(), needed].concat(), new), abandoned);
    }
}
