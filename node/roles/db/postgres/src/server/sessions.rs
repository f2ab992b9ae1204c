//! Lists and terminates the blockers and long transactions of a server. The node connects as the
//! superuser, so this works when waiting clients have filled the app's pool.

use rung_api::SqlSession;

use crate::server::home::Home;
use crate::server::sql::Admin;
use crate::{Problem, SUPERUSER};

/// Each session that waits for no lock, with all sessions that have waited a second behind it.
const SESSIONS: &str = "WITH RECURSIVE
    activity AS MATERIALIZED (
        SELECT *, CASE WHEN wait_event_type = 'Lock' THEN pg_blocking_pids(pid) END AS blockers
        FROM pg_stat_activity WHERE backend_type IN ('client backend', 'autovacuum worker')),
    chain (root, pid, is_late) AS (
        SELECT pid, pid, false FROM activity WHERE blockers IS NULL
        UNION SELECT root, a.pid, a.query_start < now() - interval '1 s'
        FROM chain JOIN activity a ON chain.pid = ANY (a.blockers))
    SELECT pid, application_name, state, age_ms, blocked, query
    FROM (SELECT root AS pid, count(*) FILTER (WHERE is_late) AS blocked FROM chain GROUP BY 1) roots
    JOIN activity USING (pid),
    LATERAL (SELECT greatest(0, extract(epoch FROM now() - coalesce(xact_start, state_change))
        * 1000)::bigint AS age_ms) age";

/// The statements in the result contain their constants.
///
/// # Errors
/// When the server does not respond.
pub async fn sessions(home: &Home, node: &str, database: &str) -> Result<Vec<SqlSession>, Problem> {
    let query = format!(
        "{SESSIONS} WHERE blocked > 0 \
         OR xact_start IS NOT NULL AND age_ms >= {} AND usename <> '{SUPERUSER}' \
         ORDER BY blocked DESC, age_ms DESC LIMIT {}",
        SqlSession::MIN_AGE_MS,
        SqlSession::MAX_REPORTED
    );
    let session = |row: Vec<String>| {
        let [pid, application, state, age_ms, blocked, text] = <[String; 6]>::try_from(row).ok()?;
        Some(SqlSession {
            node: node.to_owned(),
            database: database.to_owned(),
            pid: pid.parse().ok()?,
            application,
            active: state == "active",
            age_ms: age_ms.parse().ok()?,
            blocked: blocked.parse().ok()?,
            text,
            locked_by: None,
        })
    };
    let rows = Admin::connect(home).await?.rows(&query).await?;
    Ok(rows.into_iter().filter_map(session).collect())
}

/// Returns whether the server had such a client. One whose commit waits for replicas is spared,
/// because its writes would become visible before they are durable.
///
/// # Errors
/// When the server does not respond.
pub async fn terminate(home: &Home, pid: i32) -> Result<bool, Problem> {
    let query = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE pid = {pid} AND usename <> '{SUPERUSER}' AND wait_event IS DISTINCT FROM 'SyncRep'"
    );
    Ok(Admin::connect(home).await?.ask(&query).await?.is_some_and(|it| it == "t"))
}
