//! Makes a dump consistent across shards, which have no common snapshot.

use std::time::Duration;

use crate::Problem;
use crate::server::{home::Home, sql::Admin};

/// A short `lock_timeout` ends a deadlock with a writer before the writer's own check does. Writes
/// to undistributed tables continue, because the dump's snapshot covers them. The loop waits until
/// Citus has finished the commits that a failover interrupted.
const LOCK: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '500ms'; \
    SET LOCAL statement_timeout = '5s'; SET LOCAL idle_in_transaction_session_timeout = '10s'; \
    DO $$BEGIN EXECUTE coalesce((SELECT 'LOCK ' || string_agg(logicalrelid::text, ',') \
    || ' IN SHARE MODE' FROM pg_dist_partition WHERE logicalrelid::text !~ 'rung_two_phase$'), ''); \
    WHILE EXISTS (TABLE pg_dist_transaction) LOOP PERFORM pg_sleep(0.05); END LOOP; END$$";
const DELAYS_WRITER: &str = "SELECT 1 FROM pg_locks WHERE waitstart < clock_timestamp() - \
    interval '3 s' AND pg_backend_pid() = ANY (pg_blocking_pids(pid))";
const HAS_WRITERS: &str = "a sharded database cannot be dumped consistently while it is written; \
    stop the writers, or use off-site backups (`ctl backup`)";

/// Writes a dump while writes to distributed tables wait.
///
/// # Errors
/// When the dump fails, or is aborted because a write has waited for 3 s.
pub async fn dump(home: &Home, leads: bool, name: &str, to: std::fs::File) -> Result<(), Problem> {
    let admin = Admin::as_superuser_in(&if leads { home.run() } else { home.link() }, name).await?;
    admin.ask(LOCK).await.map_err(|cause| cause.context(HAS_WRITERS))?;
    let mut dump = Box::pin(crate::backup::dump::dump(home, leads, name, to));
    while admin.ask(DELAYS_WRITER).await?.is_none() {
        if let Ok(dumped) = tokio::time::timeout(Duration::from_millis(200), &mut dump).await {
            // This fails if the session, and with it the locks, has ended early.
            return dumped.and(admin.ask("ROLLBACK").await.map(drop));
        }
    }
    Err(Problem::Unavailable(HAS_WRITERS))
}
