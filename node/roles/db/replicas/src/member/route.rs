//! Connections to the primaries of a database's shards.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rung_host::cluster::protocol::STREAM_POSTGRES;
use rung_postgres::citus::{Login, Route};
use rung_postgres::{Connection, ServerSocket, connect_as_app};
use rung_postgres_proxy::{PostgresPlace, PostgresPlaces, shard_header};
use rung_proto::GroupId;
use rung_transport::Traffic;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::handle::{Replicas, replica_name};

/// How long a connection waits for a shard without a primary.
pub const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
pub const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long responses of a replaced primary may still be in transit.
const LINGER: Duration = Duration::from_millis(100);

/// Connects to a shard's primary, on behalf of the local replica of `source` if there is one.
pub async fn connect(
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
