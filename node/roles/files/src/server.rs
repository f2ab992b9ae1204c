//! Executes requests on this node's replica.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_bucket::BucketError;
use rung_shard::{Cancel, Length, ReadLevel, Shard, ShardError, Verdict};
use rusqlite::Connection;

use crate::meta;
use crate::protocol::{Mutation, Query, Refusal, Reply, Request, RequestId, Response};
use crate::state::{BucketState, members, now_ms};

const LOCAL_READ_TIMEOUT: Duration = Duration::from_secs(10);

impl From<ShardError> for Refusal {
    fn from(error: ShardError) -> Self {
        match error {
            ShardError::OutcomeUnknown => Self::Uncertain,
            ShardError::DiskFull => BucketError::DiskFull.into(),
            ShardError::NotPrimary { primary } => Self::Retry { primary, why: error.to_string() },
            _ => Self::retry(error),
        }
    }
}

impl BucketState {
    pub async fn execute(self: &Arc<Self>, request: Request, timeout: Duration) -> Reply {
        match request {
            Request::Query(query) => {
                query_at(&self.local_shard()?, ReadLevel::Current, query, timeout).await
            }
            Request::Write(id, mutation) => {
                let started = Instant::now();
                let _guard = match &mutation {
                    Mutation::WriteFile { write, content, .. } if write.appends => {
                        let prepare = self.prepare_append(&write.file, content);
                        let prepared = tokio::time::timeout(timeout, prepare).await;
                        Some(prepared.map_err(|_| Refusal::retry("an append has timed out"))??)
                    }
                    _ => None,
                };
                self.write(id, mutation, timeout.saturating_sub(started.elapsed())).await
            }
            Request::Holds(ids) => {
                let holds = self.with_store(move |store| {
                    Ok(ids.iter().map(|file| store.holds(*file)).collect())
                });
                holds.await.map(Response::Holds).map_err(Refusal::retry)
            }
            Request::Fetch(blob) => {
                self.fetch(blob).await.map_err(Refusal::retry)?;
                Ok(Response::Done)
            }
        }
    }

    pub fn local_shard(&self) -> Result<Shard, Refusal> {
        self.shard()
            .ok_or_else(|| Refusal::retry(format_args!("node {} has no replica", self.me())))
    }

    async fn write(
        self: &Arc<Self>,
        id: RequestId,
        mutation: Mutation,
        timeout: Duration,
    ) -> Reply {
        let (shard, cancel) = (self.local_shard()?, Cancel::new());
        if self.node.disk.is_stale() {
            let node = Arc::clone(&self.node);
            // The next collection reports an inaccessible directory.
            let _ = self.node.blocking(move || node.disk.measure(&node.config.root)).await;
        }
        let length = length(&mutation);
        let (state, replica) = (Arc::clone(self), shard.clone());
        let generation = shard.position().generation.0;
        let work = move |executor: &mut rung_sql::Executor| {
            let cx = meta::Context {
                now_ms: now_ms(),
                generation,
                members: members(&replica),
                disk_is_full: state.node.disk.is_full(),
                settings: &state.settings(),
                limits: state.limits(),
            };
            match meta::apply_once(executor.connection(), &cx, id, &mutation) {
                Ok(reply) => Verdict::Keep(reply),
                Err(refusal) => Verdict::Undo(Err(refusal)),
            }
        };
        shard.write_short(timeout, &cancel, move |_| length, work).await?.0
    }
}

/// Short mutations run on the caller's thread if the writer is idle.
fn length(mutation: &Mutation) -> Length {
    match mutation {
        Mutation::Delete(keys, _) if keys.len() == 1 => Length::Short,
        Mutation::Reserve(_)
        | Mutation::ReserveWrite(_)
        | Mutation::WriteFile { .. }
        | Mutation::ChangeLocks(..)
        | Mutation::Release(_)
        | Mutation::Put(..)
        | Mutation::Import(..)
        | Mutation::PutPart { .. }
        | Mutation::Rename { .. } => Length::Short,
        _ => Length::Long,
    }
}

/// Runs a linearizable query.
pub(crate) async fn read(shard: &Shard, query: Query, timeout: Duration) -> Reply {
    query_at(shard, ReadLevel::Linearizable, query, timeout).await
}

async fn query_at(shard: &Shard, level: ReadLevel, query: Query, timeout: Duration) -> Reply {
    let (replica, cancel) = (shard.clone(), Cancel::new());
    let read = shard.read(level, timeout, &cancel, move |executor, _| {
        meta::query(executor.connection(), &query, || members(&replica))
    });
    read.await?.0
}

/// Reads what this replica has applied. Returns the default before the bucket's first write.
pub(crate) async fn read_local<T: Default + Send + 'static>(
    shard: &Shard,
    work: impl Fn(&Connection) -> rusqlite::Result<T> + Send + 'static,
) -> Result<T, BucketError> {
    read_at(shard, ReadLevel::Any, LOCAL_READ_TIMEOUT, work).await
}

pub(crate) async fn read_at<T: Default + Send + 'static>(
    shard: &Shard,
    level: ReadLevel,
    timeout: Duration,
    work: impl Fn(&Connection) -> rusqlite::Result<T> + Send + 'static,
) -> Result<T, BucketError> {
    let cancel = Cancel::new();
    let read = shard.read(level, timeout, &cancel, move |executor, _| {
        let db = executor.connection();
        if meta::has_tables(db)? { work(db) } else { Ok(T::default()) }
    });
    Ok(read.await.map_err(Refusal::from)?.0.map_err(Refusal::from)?)
}
