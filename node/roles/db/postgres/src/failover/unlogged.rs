//! Moves unlogged tables through the WAL: the old primary makes them logged, and the next one
//! makes them unlogged again before it accepts clients.

use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;

use crate::Problem;
use crate::server::sql::Admin;

/// Clients wait while the tables and their indexes are rewritten twice.
pub const MAX_BYTES: u64 = 64 << 20;
const REWRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// It takes no locks. Each file counts as at least 64 KiB, which bounds their number. A table
/// cannot become logged while it references one that cannot, as in a cycle of foreign keys.
const MEASURE: &str = "WITH RECURSIVE files AS (
        SELECT oid, relkind, (pg_stat_file(pg_relation_filepath(oid), true)).size
        FROM pg_class WHERE relpersistence = 'u'),
    keys (source, target) AS (
        SELECT conrelid, confrelid FROM pg_constraint JOIN files ON files.oid = conrelid
        WHERE contype = 'f' AND conrelid <> confrelid
        UNION SELECT source, confrelid FROM keys JOIN pg_constraint ON conrelid = target AND contype = 'f')
    SELECT oid::regclass, relkind = 'r' AND size > 0, greatest(size, 65536), oid IN (SELECT source
        FROM keys WHERE source = target OR target IN (SELECT oid FROM files WHERE relkind = 'p'))
    FROM files ORDER BY 3 DESC, 1";

/// The unlogged relations of a database.
#[derive(Clone, Debug, Default)]
pub struct Unlogged {
    /// The tables that are not empty, largest first.
    pub tables: Vec<String>,
    /// Zero only if there are no relations.
    pub bytes: u64,
    /// Whether foreign keys prevent the move.
    pub is_entangled: bool,
}

async fn connect(socket: &Path, database: &str) -> Result<Admin, Problem> {
    let admin = Admin::as_superuser_in(socket, database).await?;
    // No event trigger fires, because the schema ends as it began.
    let settings = "SET session_replication_role = replica; SET synchronous_commit = local; \
        SET citus.enable_ddl_propagation = off; SET citus.enable_manual_changes_to_shards = on; \
        SET citus.show_shards_for_app_name_prefixes = '*'";
    admin.ask(settings).await?;
    Ok(admin)
}

pub async fn measure(socket: &Path, database: &str) -> Result<Unlogged, Problem> {
    let mut found = Unlogged::default();
    for row in connect(socket, database).await?.rows(MEASURE).await? {
        let [name, has_rows, bytes, is_entangled] = &row[..] else { continue };
        found.tables.extend((has_rows == "t").then(|| name.clone()));
        found.bytes += bytes.parse().unwrap_or(0);
        found.is_entangled |= is_entangled == "t";
    }
    Ok(found)
}

pub async fn set_logged(socket: &Path, database: &str) -> Result<(), Problem> {
    rewrite(&connect(socket, database).await?, false).await
}

/// Undoes [`set_logged`], if that has run. After a failure, the tables stay logged until the next
/// term.
pub async fn restore(socket: &Path, database: &str, on_start: impl FnOnce()) {
    let attempt = async {
        let admin = connect(socket, database).await?;
        if admin.ask("SELECT to_regclass('information_schema.rung_unlogged')").await?.is_some() {
            on_start();
            rewrite(&admin, true).await?;
        }
        Ok::<_, Problem>(())
    };
    if let Err(problem) = attempt.await {
        tracing::warn!(role = "db", database, %problem, "unlogged tables may have stayed logged");
    }
}

async fn rewrite(admin: &Admin, restores: bool) -> Result<(), Problem> {
    let ms = REWRITE_TIMEOUT.as_millis();
    admin.ask(&format!("SET statement_timeout = {ms}; SET rung.restore = {restores}")).await?;
    let done = timeout(REWRITE_TIMEOUT, admin.ask_long(include_str!("unlogged.sql"))).await;
    done.map_err(|_| Problem::Timeout("rewriting the unlogged tables timed out".into()))?.map(drop)
}
