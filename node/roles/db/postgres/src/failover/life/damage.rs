//! Detects a server that has read a damaged page, and decides when it can be rebuilt.

use std::time::Duration;

use tokio::time::Instant;

use crate::SUPERUSER;
use crate::server::account::account;
use crate::server::home::Home;
use crate::server::install::{installed, version_of};
use crate::server::process::{command, run};
use crate::server::sql::Admin;

pub const DAMAGED: &str = "a page is damaged (checksum failure); without an intact replica to \
                           rebuild from, run `ctl backup restore`";
const INTERVAL: Duration = Duration::from_secs(5);

/// The statistics survive a restart, and the removal of the damaged table.
const HAS_FAILURE: &str = "SELECT 1 FROM pg_stat_database WHERE checksum_last_failure > \
                           greatest(pg_postmaster_start_time(), now() - interval '1 hour')";
const HAS_SPARE: &str = "SELECT 1 FROM pg_stat_replication \
    WHERE state = 'streaming' AND sync_state = 'quorum' HAVING count(*) > \
    coalesce(substring(current_setting('synchronous_standby_names') FROM '[0-9]+')::int, -1)";

pub struct DamageWatch {
    checked: Instant,
    is_damaged: bool,
}

impl DamageWatch {
    pub fn new() -> Self {
        Self { checked: Instant::now(), is_damaged: false }
    }

    pub async fn is_damaged(&mut self, server: &Admin) -> bool {
        if self.checked.elapsed() >= INTERVAL {
            self.checked = Instant::now();
            self.is_damaged = matches!(server.ask(HAS_FAILURE).await, Ok(Some(_)));
        }
        self.is_damaged
    }
}

/// Whether commits would continue while one server is rebuilt.
pub async fn has_spare(primary: &Admin) -> bool {
    matches!(primary.ask(HAS_SPARE).await, Ok(Some(_)))
}

/// Has the server read all pages periodically. It counts checksum failures, as for any query.
pub async fn scrub(home: Home, period: Duration, bytes_per_second: u64) {
    let read_all = || async {
        let program = version_of(home.major()?, &installed())?.program("pg_basebackup");
        let mut backup = command(&program, account()?, home.path());
        backup.arg("-h").arg(home.run()).args(["-U", SUPERUSER, "--no-password", "-c", "fast"]);
        backup.args(["--target=blackhole", "-X", "none", "--no-manifest"]);
        backup.arg(format!("--max-rate={}k", (bytes_per_second >> 10).clamp(32, 1 << 20)));
        run(backup).await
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
