//! Detects that a package update has replaced the program or the modules of a running server.
//!
//! The server keeps its old program, but each new session loads the new modules, which may need
//! functions that the old program lacks. The WAL receiver is such a module, so a replica may be
//! unable to reconnect.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant, SystemTime};

use rung_api::soft::Outdated;
use tokio::time::timeout;

use crate::Problem;
use crate::server::account::account;
use crate::server::home::Home;
use crate::server::install::{installed, program_files, version_of};
use crate::server::process::{command, run};
use crate::server::sql::{Admin, quoted};

const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// How long the files must stay unchanged. An update may consist of several packages.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a restart waits for a better moment.
const MAX_DELAY: Duration = Duration::from_secs(24 * 3600);

const PROGRAM: &str = "postgres";
/// The file names of the modules that the database's functions or Rung's configuration load.
const USED_MODULES: &str = r"SELECT regexp_replace(probin, '^.*/|\.so$', '', 'g') || '.so'
    FROM pg_proc WHERE probin IS NOT NULL
    UNION VALUES ('libpqwalreceiver.so'), ('pgextwlist.so'), ('pg_stat_statements.so')";
/// Finds a backup, or a transaction that may be a restore or a migration.
const LONG_WORK: &str = "SELECT 1 FROM pg_stat_progress_basebackup UNION ALL
    SELECT 1 FROM pg_stat_activity WHERE application_name = 'pg_dump'
        OR backend_type = 'client backend' AND xact_start < now() - interval '5 s'";

/// The size and modification time of each file. Reinstalling the same package changes neither.
type Stamps = BTreeMap<String, (u64, Option<SystemTime>)>;

/// Compares the installed files with those that one server started with.
#[derive(Debug, Default)]
pub struct UpdateWatch {
    database: String,
    /// Each file as of the server's start, or of its installation after that.
    original: Stamps,
    current: Stamps,
    scanned: Option<Instant>,
    changed: Option<Instant>,
    outdated_since: Option<Instant>,
    /// The result of the probe, until the files change again.
    probed: Option<Option<Outdated>>,
}

impl UpdateWatch {
    /// Call this before the server starts, so that no update goes unnoticed.
    pub fn new(home: &Home, database: &str) -> Self {
        let mut watch = Self { database: database.to_owned(), ..Self::default() };
        watch.scan(home);
        watch
    }

    /// Whether and how urgently the server needs a restart.
    pub async fn poll(&mut self, home: &Home, admin: &Admin) -> Option<Outdated> {
        if self.scanned.is_none_or(|at| at.elapsed() >= SCAN_INTERVAL) {
            self.scan(home);
        }
        self.replaced().next()?;
        if self.scanned?.duration_since(self.changed?) < SETTLE_TIME {
            return Some(Outdated::Installing);
        }
        let outdated = self.probe_once(home).await?;
        if !matches!(outdated, Outdated::Ready | Outdated::Busy) {
            return Some(outdated);
        }
        if self.outdated_since.get_or_insert_with(Instant::now).elapsed() > MAX_DELAY {
            return Some(Outdated::Overdue);
        }
        Some(if admin.ask(LONG_WORK).await == Ok(None) { outdated } else { Outdated::Busy })
    }

    /// Whether a restart would repair the server, without waiting for the files to settle.
    pub async fn is_broken(&mut self, home: &Home) -> bool {
        self.scan(home);
        self.replaced().next().is_some() && self.probe_once(home).await == Some(Outdated::Broken)
    }

    fn scan(&mut self, home: &Home) {
        let current = stamps(home);
        self.scanned = Some(Instant::now());
        if current != self.current {
            for (name, stamp) in &current {
                self.original.entry(name.clone()).or_insert(*stamp);
            }
            (self.current, self.changed, self.probed) = (current, self.scanned, None);
        }
    }

    /// A restart would not bring a removed file back, so those do not count.
    fn replaced(&self) -> impl Iterator<Item = &str> {
        let differing = self.current.iter().filter(|it| self.original.get(it.0) != Some(it.1));
        differing.map(|(name, _)| name.as_str())
    }

    /// A server that does not respond counts as busy, and is probed again.
    async fn probe_once(&mut self, home: &Home) -> Option<Outdated> {
        if self.probed.is_none() {
            let probe = timeout(rung_sched::stretch(PROBE_TIMEOUT), self.probe(home)).await;
            self.probed = probe.ok().and_then(Result::ok);
        }
        self.probed.unwrap_or(Some(Outdated::Busy))
    }

    /// Loads the modules in a new session. `None` if the database uses no replaced file.
    async fn probe(&self, home: &Home) -> Result<Option<Outdated>, Problem> {
        let session = Admin::as_superuser_in(&home.run(), &self.database).await?;
        let used = BTreeSet::from_iter(session.rows(USED_MODULES).await?.concat());
        if !self.replaced().any(|name| name == PROGRAM || used.contains(name)) {
            return Ok(None);
        }
        let program = version_of(home.major()?, &installed())?.program(PROGRAM);
        let mut version = command(&program, account()?, home.path());
        version.arg("--version");
        // All of them, because the server may have started in the middle of the update.
        let modules = used.iter().filter(|name| self.current.contains_key(*name));
        let load: String = modules.map(|name| format!("LOAD {};", quoted(name, '\''))).collect();
        let (outdated, problem) = match (run(version).await, session.ask_long(&load).await) {
            (Err(problem), _) => (Outdated::Unusable, Some(problem)),
            (Ok(()), Err(problem)) => (Outdated::Broken, Some(problem)),
            (Ok(()), Ok(_)) => (Outdated::Ready, None),
        };
        let database = &self.database;
        tracing::warn!(role = "db", database, ?outdated, ?problem, "PostgreSQL was updated");
        Ok(Some(outdated))
    }
}

fn stamps(home: &Home) -> Stamps {
    let files = home.major().map(program_files).unwrap_or_default();
    let stamps = files.iter().filter_map(|path| {
        let file = fs::metadata(path).ok()?;
        Some((path.file_name()?.to_str()?.to_owned(), (file.len(), file.modified().ok())))
    });
    stamps.collect()
}
