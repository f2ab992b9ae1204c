//! Sharded databases: connections to their shards, and the queries of `ctl shard`.

pub(crate) mod endpoints;
pub(crate) mod jobs;
mod rehearsal;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rung_api::{HotShardKeys, KeyPlace, KeyRequest, ShardAdvice, ShardInfo, Shards};
use rung_control_plane::state::DatabaseRecord;
use rung_host::cluster::protocol::STREAM_POSTGRES;
use rung_postgres::citus::{Login, Placements, Route, Schema, Session};
use rung_postgres::{Connection, ServerSocket, connect_as_app};
use rung_postgres_proxy::{PostgresPlace, PostgresPlaces, shard_header};
use rung_proto::{Code, Failure, GroupId};
use rung_transport::Traffic;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::{Replicas, replica_name, statements};

pub use rehearsal::rehearse;

/// How long a connection waits for a shard without a primary.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long responses of a replaced primary may still be in transit.
const LINGER: Duration = Duration::from_millis(100);
const MAX_STATEMENTS: usize = 500;
const MAX_PROPOSALS: usize = 3;

/// Connects to a shard's primary, on behalf of the local replica of `source` if there is one.
async fn connect(
    replicas: &Replicas,
    database: &str,
    shard: u32,
    login: Login,
    source: Option<GroupId>,
) -> io::Result<Route> {
    let name = replica_name(database, shard);
    let attempts = async {
        loop {
            let place = replicas.places.borrow().get(&name).cloned();
            if let Some(place) = place
                && let Some(route) = try_connect(replicas, &name, place, login, source).await
            {
                return route;
            }
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(PRIMARY_TIMEOUT, Box::pin(attempts))
        .await
        .map_err(|_| io::Error::other("it has no reachable primary"))
}

async fn try_connect(
    replicas: &Replicas,
    name: &str,
    place: PostgresPlace,
    login: Login,
    source: Option<GroupId>,
) -> Option<Route> {
    let (host, group, node) = (&replicas.host, place.group, place.node?);
    // Resolves when the shard has another primary, or with `or_none` as soon as it has none.
    let changed = |or_none: bool| {
        let (mut places, name) = (replicas.places(), name.to_owned());
        let has_changed = move |all: &Arc<PostgresPlaces>| {
            all.get(&name)
                .is_none_or(|it| it.group != group || it.node.map_or(or_none, |it| it != node))
        };
        async move { drop(places.wait_for(has_changed).await) }
    };
    let server: Connection = if node == host.id {
        let socket = place.socket.filter(|_| place.serves)?;
        let stream = match login {
            Login::App => connect_as_app(&socket).await,
            Login::Superuser => UnixStream::connect(&socket).await,
        };
        Box::new(stream.and_then(ServerSocket::new).ok()?)
    } else {
        let header = shard_header(group, login, source.map(|source| (source, host.id)));
        // Clients must not use up the streams that their own statements need.
        let tenant = format!("{name} (shards)");
        let open = host.mesh.open(
            Traffic::sessions(&tenant),
            node,
            STREAM_POSTGRES,
            header,
            CONNECT_TIMEOUT,
        );
        tokio::select! {
            stream = open => Box::new(stream.ok()?),
            () = changed(true) => return None,
        }
    };
    let (lease, replaced) = (place.lease.filter(|_| node == host.id), changed(false));
    let watched = lease.clone();
    let lost = async move {
        match watched {
            Some(lease) => tokio::select! {
                () = replaced => {}
                () = lease.lost_for(PRIMARY_TIMEOUT) => {}
            },
            None => replaced.await,
        }
        sleep(LINGER).await;
    };
    Some(Route { server, lease, draining: Box::pin(changed(true)), lost: Box::pin(lost) })
}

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
