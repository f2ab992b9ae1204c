//! Restores of PostgreSQL databases from the cluster's backup target.

use std::ops::RangeInclusive;

use futures_util::future::BoxFuture;
use rung_backup::{RestoredPoint, StoreRestore};
use rung_control_plane::queries::databases::postgres::citus;
use rung_postgres::{
    Cut, DataDirectory, Home, OffsiteError, download, restorable_ranges, shard_folder,
};
use rung_proto::{Code, Failure};
use rung_repository::Repository;

use crate::copies::backup::NOT_RESTORED;
use crate::copies::restore::{Destination, local_failure, unusable};
use crate::member::handle::Replicas;
use crate::member::scratch::Scratch;
use crate::member::thread::on_own_thread;

const NOT_VERIFIED: &str = "the backup of a PostgreSQL database cannot be restored";

pub struct Restorer(pub Replicas);

impl StoreRestore for Restorer {
    fn ranges(
        &self,
        folder: Repository,
    ) -> BoxFuture<'_, Result<Vec<RangeInclusive<u64>>, Failure>> {
        Box::pin(async move { restorable_ranges(&folder).await.map_err(failure(NOT_VERIFIED)) })
    }

    fn verify(&self, folder: Repository, at: Option<u64>) -> BoxFuture<'_, Result<u64, Failure>> {
        Box::pin(async move {
            if let Some(cut) = Cut::find(&folder, at).await.map_err(failure(NOT_VERIFIED))? {
                for shard in cut.shards.keys() {
                    Box::pin(replay_shard(&self.0, &folder, &cut, *shard, None)).await?;
                }
                return Ok(cut.ms);
            }
            let scratch = self.0.scratch.allocate().await;
            let backup =
                download(&folder, at, &scratch.home).await.map_err(failure(NOT_VERIFIED))?;
            let point_ms = backup.point_ms;
            on_own_thread(async move {
                let _scratch = scratch;
                let finished = async { Ok(backup.replay().await?.finish().await?) };
                finished.await.map_err(failure(NOT_VERIFIED))
            })
            .await?;
            Ok(point_ms)
        })
    }

    fn restore<'a>(
        &'a self,
        folder: Repository,
        at: Option<u64>,
        store: &'a str,
    ) -> BoxFuture<'a, Result<RestoredPoint, Failure>> {
        let restored = Box::pin(restore(&self.0, folder, at, store));
        Box::pin(async { restored.await.map(Into::into) })
    }
}

#[tracing::instrument(skip(replicas, folder))]
async fn restore(
    replicas: &Replicas,
    folder: Repository,
    at: Option<u64>,
    database: &str,
) -> Result<u64, Failure> {
    let replacement = rung_storage::Replacement::for_step(&replicas.storage, database)?;
    let destination = Destination::new(replicas, database, replacement)?;
    if let Some(cut) = Cut::find(&folder, at).await.map_err(failure(NOT_RESTORED))? {
        let mut shards = Vec::new();
        for shard in cut.shards.keys() {
            let successor = Some((destination.live.clone(), database.to_owned()));
            shards.push(Box::pin(replay_shard(replicas, &folder, &cut, *shard, successor)).await?);
        }
        let (_scratches, shards): (Vec<_>, _) = shards.into_iter().unzip();
        destination.restore_shards(&cut, shards).await?;
        tracing::warn!(role = "db", point_ms = cut.ms, "restored a sharded database");
        return Ok(cut.ms);
    }
    let scratch = replicas.scratch.allocate().await;
    let backup = download(&folder, at, &scratch.home).await.map_err(failure(NOT_RESTORED))?;
    let point_ms = backup.point_ms;
    let skipped = destination.restore(async { backup.replay().await.map_err(unusable) }).await?;
    tracing::warn!(role = "db", point_ms, ?skipped, "restored a database from an off-site backup");
    Ok(point_ms)
}

/// Rebuilds one shard, as the successor of a live database if one is given.
async fn replay_shard(
    replicas: &Replicas,
    folder: &Repository,
    cut: &Cut,
    shard: u32,
    live: Option<(Option<Home>, String)>,
) -> Result<(Scratch, DataDirectory), Failure> {
    let host = &replicas.host;
    citus::require(&cut.citus, [host.id], &host.control.state(), &host.view())?;
    let (scratch, folder) = (replicas.scratch.allocate().await, shard_folder(folder, shard));
    let backup = cut.shards[&shard].download(&folder, &scratch.home).await;
    let backup = backup.map_err(failure(NOT_VERIFIED))?;
    on_own_thread(Box::pin(async move {
        let mut replayed = backup.replay().await.map_err(unusable)?;
        if let Some((home, database)) = live {
            replayed.succeed(home.as_ref(), &database).await.map_err(local_failure)?;
        }
        Ok((scratch, replayed.finish().await.map_err(local_failure)?))
    }))
    .await
}

fn failure(what: &'static str) -> impl Fn(OffsiteError) -> Failure {
    move |error| {
        let (code, next) = match error {
            OffsiteError::Target(error) => return error.into(),
            OffsiteError::NotCovered(_) => {
                (Code::Precondition, "specify a time that the backup covers".to_owned())
            }
            OffsiteError::Missing(_) | OffsiteError::Damaged(_) => {
                (Code::ArchiveUnusable, "restore an earlier time with --at".to_owned())
            }
            OffsiteError::Version(major) => {
                (Code::Precondition, format!("install PostgreSQL {major}, then try again"))
            }
            OffsiteError::NoSpace { .. } => {
                (Code::DiskFull, "free disk space on this node, then try again".to_owned())
            }
            _ => (Code::Precondition, "see `ctl logs db`, then try again".to_owned()),
        };
        Failure::new(code, what).because(error).next(next)
    }
}
