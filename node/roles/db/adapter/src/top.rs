//! What the databases' clients do, gathered from every node.

use std::cmp::Reverse;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use rung_api::{
    DatabaseTop, HotKey, HotKeys, SlowStatement, SqlNode, StatementTop, UnsupportedStatement,
};
use rung_control_plane::state::DatabaseRecord;
use rung_db::{Server, Unsupported};
use rung_host::cluster::protocol::service;
use rung_postgres_replicas::statements;
use rung_proto::{NodeId, encoding};

use crate::DbRole;

/// Statements that each node tells.
const MOST: usize = 20;
const ASK: Duration = Duration::from_secs(3);

/// Statements that are looked at for advice on keys.
pub const MANY: usize = 300;

/// How many statements another node asks for.
pub fn wanted(body: &[u8]) -> usize {
    encoding::decode::<usize>(body).map_or(MOST, |wanted| wanted.min(MANY))
}

/// What this node has served since it started, with so many statements.
pub async fn here(role: &DbRole, most: usize) -> DatabaseTop {
    let mut top = counted(role, most);
    if let Some(server) = role.port.server() {
        let activity = &server.embedded.activity;
        (top.sessions, top.past_blockers) = (activity.sessions(), activity.past_blockers());
        top.sessions.extend(Box::pin(statements::sessions(&role.postgres)).await);
    }
    top
}

fn counted(role: &DbRole, most: usize) -> DatabaseTop {
    let Some(server) = role.port.server() else { return DatabaseTop::default() };
    let (statistics, name) = (server.statistics(), || role.host.name().to_owned());
    let milliseconds = |duration: Duration| duration.as_secs_f64() * 1e3;
    let counters = statistics.counters();
    let state = role.host.control.state();
    let at_ms = |at: std::time::SystemTime| {
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    };
    DatabaseTop {
        nodes: vec![SqlNode {
            node: name(),
            connections: server.port.connections() as u64,
            writes: counters.writes,
            reads_primary: counters.reads_primary,
            reads_replica: counters.reads_any
                + counters.reads_bounded
                + counters.reads_session
                + counters.reads_current
                + counters.reads_fallback
                + counters.reads_linearizable,
            served_for_others: counters.served_for_others,
            errors: counters.errors,
        }],
        statements: statistics
            .top(most)
            .into_iter()
            .map(|statement| StatementTop {
                node: name(),
                text: statement.text,
                calls: statement.calls,
                errors: statement.errors,
                total_ms: milliseconds(statement.total),
                longest_ms: milliseconds(statement.longest),
            })
            .collect(),
        slow: statistics
            .slow()
            .into_iter()
            .map(|slow| SlowStatement {
                node: name(),
                at_ms: at_ms(slow.at),
                took_ms: milliseconds(slow.took),
                text: slow.text,
                database: slow.database,
                user: slow.user,
                rows: slow.rows,
                executed_on: slow.executed_on.map_or_else(name, |other| state.node_name(other)),
            })
            .collect(),
        unsupported: statistics
            .unsupported()
            .into_iter()
            .filter(|_| state.format >= UnsupportedStatement::FORMAT)
            .map(|Unsupported { database, text, reason, at }| UnsupportedStatement {
                database,
                text,
                reason,
                at_ms: at_ms(at),
            })
            .collect(),
        hot: state.databases.values().filter_map(|database| hot(&server, database)).collect(),
        replica_reads: server.proxy.replica_reads(role.host.name()),
        clients: server.port.connections_by_user(),
        ..DatabaseTop::default()
    }
}

/// The keys of a database whose statements take most time on this node.
fn hot(server: &Server, database: &DatabaseRecord) -> Option<HotKeys> {
    let (keys, spent_ms) = server.embedded.heat.of(&database.name, MOST);
    let told = |it: rung_db::HotKey| HotKey { table: it.table, key: it.key, spent_ms: it.spent_ms };
    let keys: Vec<HotKey> = keys.into_iter().map(told).collect();
    (!keys.is_empty()).then(|| HotKeys { database: database.name.clone(), spent_ms, keys })
}

/// What all nodes that answer have served. One that is silent is left out.
pub async fn everywhere(role: &DbRole) -> DatabaseTop {
    let (top, postgres) =
        tokio::join!(gather(role, MOST), Box::pin(statements::everywhere(&role.postgres, MOST)));
    DatabaseTop { postgres, ..top }
}

/// The same with so many statements of each node.
pub async fn gather(role: &DbRole, most: usize) -> DatabaseTop {
    let members = role.host.membership.view();
    let others = members.active().map(|member| member.node).filter(|other| *other != role.host.id);
    let answers = join_all(others.map(|other| ask(role, other, most)));
    let (mut all, answers) = tokio::join!(here(role, most), answers);
    for answer in answers.into_iter().flatten() {
        all.nodes.extend(answer.nodes);
        all.statements.extend(answer.statements);
        all.slow.extend(answer.slow);
        all.sessions.extend(answer.sessions);
        all.past_blockers.extend(answer.past_blockers);
        for (user, count) in answer.clients {
            *all.clients.entry(user).or_default() += count;
        }
        all.hot.extend(answer.hot);
        all.unsupported.extend(answer.unsupported);
        all.replica_reads.extend(answer.replica_reads);
    }
    all.nodes.sort_by(|a, b| a.node.cmp(&b.node));
    all.statements.sort_by(|a, b| b.total_ms.total_cmp(&a.total_ms));
    all.replica_reads.sort_by(|a, b| (&a.database, &a.node).cmp(&(&b.database, &b.node)));
    all.sessions.sort_by_key(|it| Reverse((it.blocked, it.age_ms)));
    all.past_blockers.sort_by_key(|it| Reverse(it.age_ms));
    all.slow.sort_by_key(|slow| slow.at_ms);
    all.unsupported.sort_by_key(|it| Reverse(it.at_ms));
    all
}

async fn ask(role: &DbRole, other: NodeId, most: usize) -> Option<DatabaseTop> {
    let log =
        |error: &_| tracing::debug!(%other, %error, "a node did not report its client activity");
    role.host.ask(other, service::DATABASE_TOP, &most, ASK).await.inspect_err(log).ok()
}
