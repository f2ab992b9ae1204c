//! What a node reads from its own server for operators: statement statistics and settings.

use std::collections::BTreeMap;

use rung_api::PostgresStatement;

use crate::Problem;
use crate::server::home::Home;
use crate::server::sql::Admin;

/// Longer statements are truncated to this many characters.
pub(crate) const MAX_TEXT: usize = 1000;

impl Admin {
    /// Installs the view of `pg_stat_statements` in the node's own database. Serving does not
    /// depend on it, so a failure is only logged.
    pub(crate) async fn enable_statement_statistics(&self) {
        let create = "SET LOCAL synchronous_commit = local; \
                      CREATE EXTENSION IF NOT EXISTS pg_stat_statements";
        if let Err(problem) = self.ask(create).await {
            tracing::warn!(role = "db", %problem, "pg_stat_statements is not available");
        }
    }
}

/// The app's statements with the highest total time on the server of `node`.
///
/// # Errors
/// When the server does not respond or has not loaded `pg_stat_statements`.
pub async fn top_statements(
    home: &Home,
    node: &str,
    database: &str,
    limit: usize,
) -> Result<Vec<PostgresStatement>, Problem> {
    // The node's probes and session resets run as the app.
    let query = format!(
        "SELECT left(query, {MAX_TEXT}), calls, rows, total_exec_time, max_exec_time \
         FROM pg_stat_statements JOIN pg_roles ON oid = userid \
         WHERE NOT rolsuper AND query !~ 'pg_last_wal_replay_lsn|rung_reads|rung_reset' \
         AND query !~ 'rung_settings|rung_catalog' \
         ORDER BY total_exec_time DESC LIMIT {limit}"
    );
    let statement = |row: Vec<String>| {
        let [text, calls, rows, total_ms, longest_ms] = <[String; 5]>::try_from(row).ok()?;
        Some(PostgresStatement {
            node: node.to_owned(),
            database: database.to_owned(),
            text,
            calls: calls.parse().ok()?,
            rows: rows.parse().ok()?,
            total_ms: total_ms.parse().ok()?,
            longest_ms: longest_ms.parse().ok()?,
        })
    };
    let rows = Admin::connect(home).await?.rows(&query).await?;
    Ok(rows.into_iter().filter_map(statement).collect())
}

/// The values in effect on a server, by name. Those that the node overrides in its own sessions
/// are absent.
///
/// # Errors
/// When the server does not respond.
pub async fn current_settings(home: &Home) -> Result<BTreeMap<String, String>, Problem> {
    let query = "SELECT name, current_setting(name) FROM pg_settings WHERE source <> 'client'";
    let rows = Admin::connect(home).await?.rows(query).await?;
    let pairs = rows.into_iter().filter_map(|row| <[String; 2]>::try_from(row).ok());
    Ok(pairs.map(|[name, value]| (name, value)).collect())
}

/// The size of all databases of a server, without the WAL.
///
/// # Errors
/// When the server does not respond.
pub async fn data_bytes(home: &Home) -> Result<u64, Problem> {
    let query = "SELECT sum(pg_database_size(oid))::bigint FROM pg_database";
    Admin::connect(home).await?.value(query).await
}
