//! Sharded databases: connections to their shards, and the queries of `ctl shard`.

pub(crate) mod jobs;
mod rehearsal;

use std::collections::BTreeMap;
use std::time::Instant;

use futures_util::future::join_all;
use rung_api::{HotShardKeys, KeyPlace, KeyRequest, ShardAdvice, ShardInfo, Shards};
use rung_control_plane::state::DatabaseRecord;
use rung_postgres::citus::{Login, Placements, Schema, Session};
use rung_proto::{Code, Failure};
use tokio::time::sleep;

use crate::inspect::statements;
use crate::member::handle::Replicas;
use crate::member::route::{PRIMARY_TIMEOUT, RETRY_DELAY, connect};

pub use rehearsal::rehearse;

const MAX_STATEMENTS: usize = 500;
const MAX_PROPOSALS: usize = 3;

/// Opens a session on a shard's primary.
pub(crate) async fn session(
    replicas: &Replicas,
    database: &DatabaseRecord,
    shard: u32,
    login: Login,
) -> Result<Session, Failure> {
    let (name, started) = (&database.name, Instant::now());
    loop {
        let route = connect(replicas, name, shard, login, None).await.map_err(|error| {
            Failure::new(Code::Unreachable, format!("shard {shard} of {name} is unavailable"))
                .because(error)
                .next("see `ctl doctor`")
        })?;
        // A remote node that does not serve at this moment refuses only after the stream is open.
        match Box::pin(Session::open(route.server, database.owner(), login)).await {
            Err(it) if it.code == Code::Unreachable && started.elapsed() < PRIMARY_TIMEOUT => {
                sleep(RETRY_DELAY).await;
            }
            opened => return opened,
        }
    }
}

/// The shards of a database, and how its tables are distributed.
pub async fn list(replicas: &Replicas, database: &DatabaseRecord) -> Result<Shards, Failure> {
    let coordinator = session(replicas, database, 0, Login::App).await?;
    let tables = Schema::read(&coordinator).await?.distributions();
    let placements = Placements::read(&coordinator).await?;
    let size = |shard: u32| async move {
        session(replicas, database, shard, Login::App).await?.bytes().await
    };
    let sizes: Vec<_> = database.shards.keys().copied().map(size).collect();
    let sizes = join_all(sizes).await;
    let (state, view) = (replicas.host.control.state(), replicas.host.view());
    let shards = database.shards.iter().zip(sizes).map(|((number, shard), size)| ShardInfo {
        shard: *number,
        slots: placements.slots(*number),
        primary: view.primary(shard.group).map(|(node, _)| state.node_name(node)),
        problem: size.as_ref().err().map(|failure| failure.what.clone()),
        bytes: size.unwrap_or_default(),
        misplaced: 0,
    });
    Ok(Shards { database: database.name.clone(), shards: shards.collect(), tables })
}

/// The top statements of all replicas, with their numbers of calls.
async fn recorded_calls(replicas: &Replicas, database: &DatabaseRecord) -> BTreeMap<String, u64> {
    let mut calls = BTreeMap::new();
    for statement in statements::everywhere(replicas, MAX_STATEMENTS).await {
        if statement.database == database.name {
            *calls.entry(statement.text).or_default() += statement.calls;
        }
    }
    calls
}

/// Shard keys that suit the statements on all replicas.
pub async fn advise(
    replicas: &Replicas,
    database: &DatabaseRecord,
) -> Result<ShardAdvice, Failure> {
    let schema = Schema::read(&session(replicas, database, 0, Login::App).await?).await?;
    let calls = recorded_calls(replicas, database).await;
    let analysis =
        tokio::task::spawn_blocking(move || rung_postgres::citus::advise(&schema, &calls));
    let mut proposals = analysis
        .await
        .map_err(|error| Failure::new(Code::Internal, "the analysis was aborted").because(error))?;
    proposals.truncate(MAX_PROPOSALS);
    Ok(ShardAdvice { database: database.name.clone(), proposals })
}

/// The keys that used the most CPU time recently.
pub async fn hot(replicas: &Replicas, database: &DatabaseRecord) -> Result<HotShardKeys, Failure> {
    let mut keys = Vec::new();
    if database.postgres.citus.is_some() {
        let superuser = session(replicas, database, 0, Login::Superuser).await?;
        keys = session(replicas, database, 0, Login::App).await?.hot_keys(&superuser).await?;
    }
    Ok(HotShardKeys { database: database.name.clone(), keys })
}

/// The shard that has the rows of a key.
pub async fn locate(
    replicas: &Replicas,
    database: &DatabaseRecord,
    key: KeyRequest,
) -> Result<KeyPlace, Failure> {
    session(replicas, database, 0, Login::App).await?.locate(&key).await
}
