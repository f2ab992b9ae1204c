//! The statements and sessions of all servers, for `ctl db top`.

use std::time::Duration;

use futures_util::future::join_all;
use rung_api::{PostgresStatement, SqlSession};
use rung_db_wire::statistics::normal_form;
use rung_host::cluster::protocol::service;
use rung_postgres::{Home, top_statements};
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::member::handle::{Replicas, databases};

const QUERY: Duration = Duration::from_secs(2);
const CALL: Duration = Duration::from_secs(3);

/// Requests this many statements of each server on another node. An older node rejects it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub statements: usize,
}

/// This node's servers, with the names of their databases.
fn servers(replicas: &Replicas) -> Vec<(String, Home)> {
    let state = replicas.host.control.state();
    databases(&state)
        .filter(|(it, shard)| !it.is_inactive() && replicas.member(shard.group).is_some())
        .map(|(database, shard)| (database.name.clone(), replicas.home(shard.group)))
        .collect()
}

/// The blockers and long transactions of this node's servers that respond.
pub async fn sessions(replicas: &Replicas) -> Vec<SqlSession> {
    sessions_of(replicas, &servers(replicas)).await
}

/// The same for the servers on which sessions wait for locks. It connects to no other server.
pub async fn contended_sessions(replicas: &Replicas) -> Vec<SqlSession> {
    let state = replicas.host.control.state();
    let has_waits = |group| replicas.member(group).is_some_and(|it| it.report().has_lock_waits);
    let contended =
        databases(&state).filter(|(it, shard)| !it.is_inactive() && has_waits(shard.group));
    let servers =
        Vec::from_iter(contended.map(|(it, shard)| (it.name.clone(), replicas.home(shard.group))));
    sessions_of(replicas, &servers).await
}

async fn sessions_of(replicas: &Replicas, servers: &[(String, Home)]) -> Vec<SqlSession> {
    let mut queries = Vec::new();
    for (database, home) in servers {
        queries.push(timeout(QUERY, rung_postgres::sessions(home, replicas.host.name(), database)));
    }
    let all = join_all(queries).await.into_iter().flatten().flatten().flatten();
    all.map(|it| SqlSession { text: normal_form(&it.text), ..it }).collect()
}

/// Returns whether a server on this node has terminated the session.
pub async fn terminate(replicas: &Replicas, session: &SqlSession) -> bool {
    for (database, home) in servers(replicas) {
        if database == session.database
            && rung_postgres::terminate(&home, session.pid).await == Ok(true)
        {
            return true;
        }
    }
    false
}

/// The top statements of this node's servers. A server that does not respond is omitted.
pub(crate) async fn here(replicas: &Replicas, limit: usize) -> Vec<PostgresStatement> {
    let servers = servers(replicas);
    let mut queries = Vec::new();
    for (database, home) in &servers {
        queries.push(timeout(QUERY, top_statements(home, replicas.host.name(), database, limit)));
    }
    join_all(queries).await.into_iter().flatten().flatten().flatten().collect()
}

/// The same from every node that responds, by total time, highest first.
pub async fn everywhere(replicas: &Replicas, limit: usize) -> Vec<PostgresStatement> {
    let view = replicas.host.view();
    let others = view.soft.values().filter(|soft| !soft.postgres_servers.is_empty());
    let others =
        others.map(|soft| soft.node).filter(|node| *node != replicas.host.id && view.is_up(*node));
    let calls: Vec<_> = others.map(|node| request(replicas, node, limit)).collect();
    let (mut all, remote) = tokio::join!(here(replicas, limit), join_all(calls));
    all.extend(remote.into_iter().flatten().flatten());
    all.sort_by(|a, b| b.total_ms.total_cmp(&a.total_ms));
    all
}

async fn request(
    replicas: &Replicas,
    node: NodeId,
    limit: usize,
) -> Option<Vec<PostgresStatement>> {
    replicas.host.ask(node, service::POSTGRES, &Request { statements: limit }, CALL).await.ok()
}
