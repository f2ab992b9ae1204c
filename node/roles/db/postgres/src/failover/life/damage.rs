//! Detects a server that has a damaged page or a truncated file, or lacks an extension, and decides
//! when it can be rebuilt.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{LOOK, Life};
use crate::SUPERUSER;
use crate::failover::protocol::{Defect, Report};
use crate::server::account::account;
use crate::server::extensions::MISSING_EXTENSIONS;
use crate::server::home::Home;
use crate::server::install::{installed, version_of};
use crate::server::process::{command, run_with};
use crate::server::sql::Admin;

const INTERVAL: Duration = Duration::from_secs(5);
/// A slower check does not delay a failover, and is left to the periodic one.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The statistics survive a restart, and the removal of the damaged table.
const HAS_FAILURE: &str = "SELECT 1 FROM pg_stat_database WHERE checksum_last_failure > \
                           greatest(pg_postmaster_start_time(), now() - interval '1 hour')";
const HAS_SPARE: &str = "SELECT 1 FROM pg_stat_replication \
    WHERE state = 'streaming' AND sync_state = 'quorum' HAVING count(*) > \
    coalesce(substring(current_setting('synchronous_standby_names') FROM '[0-9]+')::int, -1)";

/// Keeps the defect in a running server's report current.
pub async fn watch_defects(
    home: &Home,
    database: &str,
    server: &Admin,
    report: &watch::Sender<Report>,
) -> Infallible {
    let (mut inside, mut missing, mut checked) = (None, None, None);
    let (mut began, mut pause, mut position) = (Instant::now(), Duration::ZERO, 0);
    loop {
        // The files' sizes take at most 1% of the time, and 0.1% while the WAL does not advance.
        for _ in 0..INTERVAL.as_secs() {
            let factor = if report.borrow().position == position { 10 } else { 1 };
            if began.elapsed() >= (pause * factor).min(Duration::from_secs(30)) {
                (began, position) = (Instant::now(), report.borrow().position);
                check_files(home, server, report, true).await;
                pause = (began.elapsed() * 100).max(LOOK);
            }
            rung_sched::tick(Duration::from_secs(1)).await;
        }
        if inside.as_ref().is_none_or(Admin::is_closed) {
            inside = Admin::in_database(&home.run(), database).await.ok();
        }
        // The second query reads the control file of every installed extension.
        if let Some(inside) = &inside
            && let Ok(in_use) = inside.ask("SELECT array_agg(oid) FROM pg_extension").await
            && (in_use != checked || missing.is_some())
            && let Ok(names) = inside.ask(MISSING_EXTENSIONS).await
        {
            (missing, checked) = (names, in_use);
        }
        let is_damaged = home.is_damaged() || matches!(server.ask(HAS_FAILURE).await, Ok(Some(_)));
        let defect =
            is_damaged.then_some(Defect::Damage).or(missing.clone().map(Defect::MissingExtensions));
        report.send_if_modified(|it| std::mem::replace(&mut it.defect, defect) != it.defect);
    }
}

async fn check_files(home: &Home, server: &Admin, report: &watch::Sender<Report>, records: bool) {
    if let Err(problem) = Box::pin(home.check_sizes(server, records)).await {
        tracing::warn!(role = "db", %problem, "a check for truncated files failed");
    }
    if home.is_truncated() {
        report.send_if_modified(|it| it.defect.replace(Defect::Damage) != it.defect);
    }
}

impl Life {
    /// Checks for truncated files before the server takes another role.
    pub(super) async fn check_files(&self, server: &Admin) {
        let check = check_files(&self.config.home, server, &self.report, false);
        let _ = timeout(CHECK_TIMEOUT, check).await;
    }

    /// Records the damage of a primary that is about to hand over. Its restart as a replica
    /// erases the server's own record.
    pub(super) async fn record_damage(&mut self, primary: &Admin) {
        let is_damaged = self.report().defect == Some(Defect::Damage)
            || matches!(timeout(LOOK, primary.ask(HAS_FAILURE)).await, Ok(Ok(Some(_))));
        if !is_damaged {
            return;
        }
        // A full disk must not prevent the handover.
        if let Err(problem) = self.config.home.set_damaged(true) {
            tracing::warn!(role = "db", %problem, "cannot record a damaged page");
        }
        if self.health.may_repair_damage() && timeout(LOOK, has_spare(primary)).await == Ok(true) {
            self.health.request_rebuild();
        }
    }
}

/// Whether commits would continue while one server is rebuilt.
pub async fn has_spare(primary: &Admin) -> bool {
    matches!(primary.ask(HAS_SPARE).await, Ok(Some(_)))
}

/// Has the server read all pages periodically. Its statistics omit a file's only damaged page, so
/// the result is read from the log.
pub async fn scrub(home: Home, period: Duration, bytes_per_second: u64) {
    let read_all = || async {
        let program = version_of(home.major()?, &installed())?.program("pg_basebackup");
        let mut backup = command(&program, account()?, home.path());
        backup.arg("-h").arg(home.run()).args(["-U", SUPERUSER, "--no-password", "-c", "fast"]);
        backup.args(["--target=blackhole", "-X", "none", "--no-manifest"]);
        backup.arg(format!("--max-rate={}k", (bytes_per_second >> 10).clamp(32, 1 << 20)));
        let marked = home.clone();
        let mark = move |line: &str| {
            line.contains("checksum verification failed") && marked.set_damaged(true).is_ok()
        };
        run_with(backup, mark).await?;
        home.set_damaged(false)
    };
    loop {
        tokio::time::sleep(period).await;
        if home.is_whole()
            && let Err(problem) = read_all().await
        {
            tracing::warn!(role = "db", %problem, "a scrub failed");
        }
    }
}
