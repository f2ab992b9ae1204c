//! What a primary does for its app besides serving: it watches lock queues and renews statistics.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Problem;
use crate::server::home::Home;
use crate::server::sql::Admin;

/// How often locks are sampled while no release command runs.
const LOCK_INTERVAL: Duration = Duration::from_secs(3);
/// How long other sessions may queue behind a migration that waits for its lock.
const MAX_QUEUE_SECONDS: f64 = 5.0;
/// Long enough for the release command to exit and for its deploy to read the cause.
const RETENTION: Duration = Duration::from_secs(15);
const ANALYZE_DELAY: Duration = Duration::from_secs(15);

const LOCK_WAITS: &str =
    "SELECT DISTINCT wait_event FROM pg_stat_get_activity(NULL) WHERE wait_event_type = 'Lock'";
/// A request for a lock that excludes writers, the longest wait behind it, and its oldest blocker.
/// `CREATE INDEX CONCURRENTLY` and advisory locks cause no such queue.
const QUEUE: &str = "WITH waits AS MATERIALIZED (
        SELECT pid, relation, waitstart, mode ~ '^(Share|ShareRowExclusive|(Access)?Exclusive)Lock$' AS is_strong
        FROM pg_locks WHERE locktype = 'relation' AND NOT granted)
    SELECT w.pid, extract(epoch FROM now() - since), format(
        'queries queued behind a lock request that was blocked by session %s (%s%s, since %s)',
        b.pid, nullif(b.application_name, '') || ', ', b.state, date_trunc('second', b.xact_start))
    FROM (SELECT pid, pg_blocking_pids(pid) AS blockers, (SELECT min(q.waitstart) FROM waits q
            WHERE q.relation = w.relation AND q.waitstart > w.waitstart AND NOT q.is_strong) AS since
          FROM waits w WHERE is_strong) w
    JOIN pg_stat_activity b ON b.pid = ANY (blockers)
    WHERE since < now() - interval '1 s' ORDER BY since, b.xact_start LIMIT 1";
/// A promotion, a crash and a restore lose the counters by which autovacuum selects tables. Those
/// of a small table soon reach their threshold again.
const STALE_TABLES: &str =
    "SELECT relid::regclass FROM pg_stat_user_tables JOIN pg_class ON oid = relid
    WHERE relpersistence = 'p' AND coalesce(last_analyze, last_autoanalyze) IS NULL
        AND relkind <> 'p' AND (relpages > 100 OR reltuples < 0 AND n_tup_ins = 0
            AND (pg_stat_file(pg_relation_filepath(relid), true)).size > 0)
    ORDER BY relpages";

#[derive(Default)]
pub struct LockWatch {
    sampled: Option<Instant>,
    blocker: Option<(String, Instant)>,
    pub has_waits: bool,
}

impl LockWatch {
    /// Describes a recent blocker. While the app `is_migrating`, cancels a request that stalls it.
    pub async fn poll(&mut self, admin: &Admin, is_migrating: bool) -> Option<String> {
        if is_migrating || self.sampled.is_none_or(|at| at.elapsed() >= LOCK_INTERVAL) {
            self.sampled = Some(Instant::now());
            if let Err(problem) = self.sample(admin, is_migrating).await {
                tracing::debug!(role = "db", %problem, "locks were not sampled");
            }
        }
        self.blocker.clone().filter(|(_, at)| at.elapsed() < RETENTION).map(|(text, _)| text)
    }

    async fn sample(&mut self, admin: &Admin, may_cancel: bool) -> Result<(), Problem> {
        let waits = admin.rows(LOCK_WAITS).await?.concat();
        self.has_waits = !waits.is_empty();
        if !waits.iter().any(|it| it == "relation") {
            return Ok(());
        }
        let [pid, seconds, blocker] = &admin.rows(QUEUE).await?.concat()[..] else { return Ok(()) };
        self.blocker = Some((blocker.clone(), Instant::now()));
        if may_cancel && seconds.parse().is_ok_and(|it: f64| it > MAX_QUEUE_SECONDS) {
            tracing::warn!(role = "db", pid, blocker, "canceling a migration's lock request");
            let waiter = format!("pg_stat_get_activity({pid}) WHERE wait_event = 'relation'");
            admin.ask(&format!("SELECT pg_cancel_backend(pid) FROM {waiter}")).await?;
        }
        Ok(())
    }
}

/// Analyzes the tables that autovacuum knows nothing about, once and at its pace.
pub async fn analyze_stale_tables(home: &Home, database: &str) -> Infallible {
    sleep(ANALYZE_DELAY).await;
    let analyze = async {
        let admin = Admin::as_superuser_in(&home.run(), database).await?;
        admin.ask("SET vacuum_cost_delay = 2; SET citus.enable_ddl_propagation = off").await?;
        admin.ask("SET citus.show_shards_for_app_name_prefixes = '*'").await?;
        for table in admin.rows(STALE_TABLES).await?.concat() {
            if let Err(problem) = admin.ask_long(&format!("ANALYZE (SKIP_LOCKED) {table}")).await {
                tracing::debug!(role = "db", table, %problem, "a table was not analyzed");
            }
        }
        Ok::<_, Problem>(())
    };
    if let Err(problem) = analyze.await {
        tracing::warn!(role = "db", database, %problem, "statistics were not renewed");
    }
    std::future::pending().await
}
