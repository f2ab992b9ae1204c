//! Applies the settings of `ctl db set` to one server.
//!
//! PostgreSQL requires some limits of a standby to be at least those of its primary, which it
//! records in `pg_control`. A standby therefore starts with the higher of the two values.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use rung_api::soft::{LoadedSettings, Restart};
use rung_cgroups::{Cgroups, ResourceLimits};
use tokio::sync::watch;

use super::{MAX_CONNECTIONS, limited_buffers, quoted};
use crate::Problem;
use crate::server::account::account;
use crate::server::citus_settings as citus;
use crate::server::home::Home;
use crate::server::install::{has_module, installed, version_of};
use crate::server::process::{command, output};
use crate::server::running::Mode;
use crate::server::sql::Admin;
use crate::server::updates::UpdateWatch;

/// Included at the end of `postgresql.conf`.
pub const FILE: &str = "settings.conf";

/// Each limit's name, its label in the output of `pg_controldata`, and its default.
const LIMITS: [(&str, &str, u32); 4] = [
    ("max_connections", "max_connections setting:", MAX_CONNECTIONS),
    ("max_locks_per_transaction", "max_locks_per_xact setting:", 64),
    ("max_prepared_transactions", "max_prepared_xacts setting:", 0),
    ("max_worker_processes", "max_worker_processes setting:", 8),
];

/// How often the limits of `[db]` are applied.
const LIMITS_INTERVAL: Duration = Duration::from_secs(1);

type Values = BTreeMap<String, String>;

/// The validated settings of a database.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServerSettings {
    pub revision: u64,
    /// Settings that take effect on a reload.
    pub reload: BTreeMap<String, String>,
    /// Settings that take effect on a restart.
    pub restart: BTreeMap<String, String>,
    /// The number of requested restarts.
    pub restarts: u32,
    /// Whether it is this server's turn in a rolling restart.
    pub may_restart: bool,
    /// The memory and CPU of the server.
    pub limits: ResourceLimits,
    /// Whether the app's release command is running.
    pub is_migrating: bool,
    /// Whether every node can take over unlogged tables.
    pub moves_unlogged: bool,
    /// Whether a running operation has the operator's consent to empty them.
    pub may_empty_unlogged: bool,
}

impl ServerSettings {
    pub(crate) fn guards_unlogged(&self) -> bool {
        self.moves_unlogged && !self.may_empty_unlogged
    }
}

/// The values that a server reads only at startup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StartupSettings {
    /// What the operator configured.
    configured: Values,
    /// The same with the primary's limits, on a standby.
    effective: Values,
    /// Further lines of the configuration, if the server loads Citus.
    citus: Option<String>,
    /// The limits at startup. `None` for a temporary server, which is not a replica.
    pub limits: Option<ResourceLimits>,
    restarts: u32,
}

impl StartupSettings {
    async fn new(home: &Home, configured: Values, mode: Mode) -> Self {
        let effective = match mode {
            Mode::Primary => configured.clone(),
            Mode::Standby => with_limits_of_primary(home, configured.clone()).await,
        };
        let loads_citus = configured.contains_key(citus::VERSION_SETTING);
        let citus = loads_citus.then(|| citus::configuration(home.major().unwrap_or_default()));
        Self { configured, effective, citus, limits: None, restarts: 0 }
    }

    pub fn loads_citus(&self) -> bool {
        self.citus.is_some()
    }

    /// Whether a standby with these values cannot replay further.
    pub async fn is_below_primary(&self, home: &Home) -> bool {
        with_limits_of_primary(home, self.effective.clone()).await != self.effective
    }
}

/// The settings of one replica across restarts of its server.
#[derive(Debug)]
pub struct Tuning {
    wanted: watch::Receiver<ServerSettings>,
    /// The configured startup values of the last server that served.
    last_good: Option<Values>,
    /// Startup values with which the server exited, and its error.
    rejected: Option<(Values, String)>,
    /// Of the server that was started last.
    pub updates: UpdateWatch,
}

impl Tuning {
    pub fn new(wanted: watch::Receiver<ServerSettings>) -> Self {
        Self { wanted, last_good: None, rejected: None, updates: UpdateWatch::default() }
    }

    /// Writes the settings for a server that is about to start.
    pub async fn prepare(&self, home: &Home, mode: Mode) -> Result<StartupSettings, Problem> {
        let wanted = self.wanted.borrow().clone();
        let fallback = self.last_good.clone().filter(|_| self.rejection(&wanted).is_some());
        let startup = StartupSettings::new(home, fallback.unwrap_or(wanted.restart), mode).await;
        let startup =
            StartupSettings { limits: Some(wanted.limits), restarts: wanted.restarts, ..startup };
        write(home, &startup, &wanted.reload)?;
        Ok(startup)
    }

    /// Records that a server exited before it accepted a connection. If its values were new, the
    /// next one starts with the previous values.
    pub fn start_failed(&mut self, startup: &StartupSettings, problem: &Problem) {
        if self.last_good.as_ref().is_some_and(|good| *good != startup.configured) {
            self.rejected = Some((startup.configured.clone(), problem.to_string()));
        }
    }

    fn rejection(&self, wanted: &ServerSettings) -> Option<&String> {
        self.rejected.as_ref().filter(|(values, _)| *values == wanted.restart).map(|(_, why)| why)
    }

    /// Reloads a running server if the settings have changed, and returns how far it is with
    /// them. `None` if that failed, for example on a full disk, which must not stop the server.
    pub async fn reload(
        &mut self,
        home: &Home,
        admin: &Admin,
        started: &StartupSettings,
        mode: Mode,
    ) -> Option<LoadedSettings> {
        let wanted = self.wanted.borrow().clone();
        self.last_good = Some(started.configured.clone());
        self.rejected.take_if(|(values, _)| *values != wanted.restart);
        let reloaded = async {
            if write(home, started, &wanted.reload)? {
                admin.ask("SELECT pg_reload_conf()").await?;
            }
            Ok::<_, Problem>(())
        };
        if let Err(problem) = reloaded.await {
            tracing::debug!(role = "db", %problem, "settings were not reloaded");
            return None;
        }
        let error = self.rejection(&wanted).cloned();
        let buffers = |it: ResourceLimits| limited_buffers(it.memory_bytes.unwrap_or(u64::MAX));
        let is_oversized = !wanted.restart.contains_key("shared_buffers")
            && buffers(started.limits.unwrap_or_default()) > buffers(wanted.limits);
        let restart = if is_oversized || started.restarts != wanted.restarts {
            Restart::Ready
        } else if started.effective == wanted.restart {
            Restart::NotNeeded
        } else if StartupSettings::new(home, wanted.restart, mode).await.effective
            == started.effective
        {
            Restart::AfterPrimary
        } else {
            Restart::Ready
        };
        let outdated = self.updates.poll(home, admin).await;
        Some(LoadedSettings { revision: wanted.revision, restart, error, outdated })
    }

    /// Whether a server with this result of [`Tuning::reload`] should restart now.
    pub fn is_restart_due(&self, loaded: Option<&LoadedSettings>) -> bool {
        let wanted = self.wanted.borrow();
        let loaded = loaded.filter(|it| it.revision == wanted.revision && it.error.is_none());
        wanted.may_restart
            && loaded.is_some_and(|it| it.restart == Restart::Ready || it.outdated.is_some())
    }
}

/// Applies the limits of `[db]` to the running server, also while it recovers or does not respond.
pub async fn follow_limits(database: String, mut wanted: watch::Receiver<ServerSettings>) {
    if wanted.wait_for(|wanted| !wanted.limits.is_empty()).await.is_err() {
        return;
    }
    loop {
        let (database, limits) = (database.clone(), wanted.borrow().limits);
        let apply = move || Cgroups::get().limit_database(&database, limits);
        let _ = tokio::task::spawn_blocking(apply).await;
        rung_sched::tick(LIMITS_INTERVAL).await;
    }
}

/// Writes the file if it differs, and returns whether it did.
fn write(home: &Home, startup: &StartupSettings, reload: &Values) -> Result<bool, Problem> {
    let mut text = String::new();
    if has_module(home.major()?, "pg_stat_statements") {
        // Utility statements would be recorded with their constants.
        text += "shared_preload_libraries = 'pg_stat_statements'\n\
                 pg_stat_statements.track_utility = off\n";
    }
    if let Some(limit) = startup.limits.and_then(|limits| limits.memory_bytes) {
        text += &format!("shared_buffers = {}MB\n", limited_buffers(limit));
    }
    text += startup.citus.as_deref().unwrap_or_default();
    let values = startup.effective.iter().chain(reload);
    text.extend(values.map(|(name, value)| format!("{name} = {}\n", quoted(value))));
    if fs::read_to_string(home.path().join(FILE)).unwrap_or_default() == text {
        return Ok(false);
    }
    home.write(FILE, text).map(|()| true)
}

/// Raises limits to those in `pg_control`. If that is unreadable, the server reports it at startup.
async fn with_limits_of_primary(home: &Home, mut values: Values) -> Values {
    let control = control_data(home).await.unwrap_or_default();
    for (name, label, default) in LIMITS {
        let primary = control.iter().find_map(|line| line.strip_prefix(label)?.trim().parse().ok());
        let own = values.get(name).and_then(|value| value.parse().ok()).unwrap_or(default);
        if let Some(primary) = primary.filter(|primary: &u32| *primary > own) {
            values.insert(name.to_owned(), primary.to_string());
        }
    }
    values
}

async fn control_data(home: &Home) -> Result<Vec<String>, Problem> {
    let program = version_of(home.major()?, &installed())?.program("pg_controldata");
    let mut command = command(&program, account()?, home.path());
    command.arg(home.data());
    output(command).await
}
