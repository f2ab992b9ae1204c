//! The subscription of the copy.
//!
//! A worker that starts confirms its server's last commit to the source, even if no replica has
//! it. So the service file exists only while [`Target::follow`] starts a worker, after a majority
//! has confirmed the WAL. A restarted, promoted or restored server cannot reach the source.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::schema::Schema;
use super::session::{Psql, QUERY_TIMEOUT};
use super::source::{POLL_INTERVAL, Service, Source};
use super::{ImportError, literal};
use crate::Problem;
use crate::backup::dump::{UNHINDERED, program_as};
use crate::server::home::Home;
use crate::server::running::{APPLY_ERROR_FILE, SERVICE_FILE};
use crate::server::sql::Admin;

/// The name of the subscription and of its owner.
const NAME: &str = "rung_import";
const STATE: &str = "information_schema.rung_import_schema";
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3600);

/// Drops the subscription of an import, if the server has one.
///
/// # Errors
/// When the server does not respond.
pub async fn unsubscribe(home: &Home, database: &str) -> Result<(), Problem> {
    let exists = format!("SELECT 1 FROM pg_subscription WHERE subname = '{NAME}'");
    if Admin::connect(home).await?.ask(&exists).await?.is_some() {
        Target::connect(home, database).await?.admin.ask(include_str!("unsubscribe.sql")).await?;
    }
    Ok(())
}

/// Lets the server connect to the source until it is dropped.
struct ServiceFile(PathBuf);

impl Drop for ServiceFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// A superuser's session on the copy's primary. It never runs the source's functions.
pub struct Target<'a> {
    home: &'a Home,
    database: &'a str,
    admin: Admin,
}

impl<'a> Target<'a> {
    pub async fn connect(home: &'a Home, database: &'a str) -> Result<Self, Problem> {
        let admin = Admin::as_superuser_in(&home.run(), database).await?;
        let settings =
            "SET synchronous_commit = on; SET idle_session_timeout = 0; SET lock_timeout = '9s'";
        admin.ask(settings).await?;
        Ok(Self { home, database, admin })
    }

    pub async fn is_empty(&self) -> Result<bool, Problem> {
        let query = "SELECT 1 FROM pg_shdepend JOIN pg_database d ON d.oid = dbid \
            WHERE datname = current_database() AND deptype = 'o' \
            AND classid <> 'pg_default_acl'::regclass LIMIT 1";
        Ok(self.admin.ask(query).await?.is_none())
    }

    /// Closes the sessions of clients, whose locks would block the load.
    pub async fn close_sessions(&self) -> Result<(), Problem> {
        self.admin.end_clients().await
    }

    /// A session of the subscription's owner, for statements that may run the source's functions.
    pub(super) async fn session(&self) -> Result<Psql, Problem> {
        let mut psql = program_as(NAME, self.home.major()?, self.home, "psql", &self.home.run())?;
        psql.args(["-d", self.database]).env("PGOPTIONS", format!("{UNHINDERED} -c role=none"));
        Psql::open(psql).await
    }

    fn service_file(&self, service: &Service) -> Result<ServiceFile, Problem> {
        self.home.write(SERVICE_FILE, &service.definition)?;
        Ok(ServiceFile(self.home.path().join(SERVICE_FILE)))
    }

    pub(super) async fn subscribe(
        &self,
        service: &Service,
        schema: &Schema,
    ) -> Result<(), Problem> {
        let schema = serde_json::to_string(schema).map_err(Problem::interrupted)?;
        let since_16 = match self.home.major()? {
            15 => "",
            _ => ", run_as_owner = true, password_required = false",
        };
        // The server would restart a failing worker every 10 ms, each time with a new connection.
        let script = format!(
            "CREATE SUBSCRIPTION {NAME} CONNECTION 'service=source' PUBLICATION {name} WITH ( \
                 slot_name = {name}, create_slot = false, copy_data = false, enabled = false, \
                 synchronous_commit = on, streaming = off, disable_on_error = true{since_16}); \
             CREATE TABLE information_schema.rung_import_schema AS SELECT {};\n{}",
            literal(&schema),
            include_str!("subscribe.sql"),
            name = service.name,
        );
        let _file = self.service_file(service)?;
        self.admin.ask_long(&script).await.map(drop)
    }

    /// A column of the one row that holds the import's state.
    pub(super) async fn stored<T: DeserializeOwned>(&self, column: &str) -> Result<T, Problem> {
        let json: String = self.admin.value(&format!("SELECT {column} FROM {STATE}")).await?;
        serde_json::from_str(&json)
            .map_err(|error| Problem::Damaged(format!("the stored state: {error}")))
    }

    pub(super) async fn store(&self, column: &str, value: &impl Serialize) -> Result<(), Problem> {
        let json = serde_json::to_string(value).map_err(Problem::interrupted)?;
        let script = format!(
            "ALTER TABLE {STATE} ADD IF NOT EXISTS {column} text; UPDATE {STATE} SET {column} = {}",
            literal(&json)
        );
        self.admin.ask(&script).await.map(drop)
    }

    /// Lets the subscription apply a `TRUNCATE` of partitioned tables. A repetition does nothing.
    pub async fn split_foreign_keys(&self) -> Result<(), Problem> {
        self.admin.ask_long(include_str!("split_keys.sql")).await.map(drop)
    }

    async fn worker(&self) -> Result<Option<String>, Problem> {
        self.admin
            .ask(&format!("SELECT pid FROM pg_stat_subscription WHERE subname = '{NAME}'"))
            .await
    }

    async fn alter(&self, action: &str) -> Result<(), Problem> {
        self.admin.ask(&format!("ALTER SUBSCRIPTION {NAME} {action}")).await.map(drop)
    }

    /// Whether one worker keeps running. If not, this stops the server's attempts to start one.
    pub async fn check_worker(&self) -> Result<bool, Problem> {
        let worker = self.worker().await?;
        sleep(POLL_INTERVAL).await;
        if worker.is_some() && worker == self.worker().await? {
            return Ok(true);
        }
        self.alter("DISABLE").await.map(|()| false)
    }

    /// Starts a worker unless one is streaming. Returns whether one was.
    pub async fn follow(&self, source: &mut Source<'_>) -> Result<bool, ImportError> {
        if self.check_worker().await? && source.slot().await?.active {
            return Ok(true);
        }
        self.alter("DISABLE").await?;
        self.admin.confirm_primary().await?;
        source.release_slot().await?;
        source.slot().await?;
        let (_file, mut first) = (self.service_file(source.service)?, None);
        self.alter("ENABLE").await?;
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let is_enabled =
            format!("SELECT 1 FROM pg_subscription WHERE subname = '{NAME}' AND subenabled");
        while !source.slot().await?.active {
            let worker = self.worker().await?;
            first = first.or_else(|| worker.clone());
            if worker != first
                || Instant::now() > deadline
                || self.admin.ask(&is_enabled).await?.is_none()
            {
                self.alter("DISABLE").await?;
                return Err(self.stopped());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// The error for a worker that has exited.
    pub fn stopped(&self) -> ImportError {
        let file = self.home.path().join(APPLY_ERROR_FILE);
        let why = fs::read_to_string(&file).unwrap_or_else(|_| "see the source's log".to_owned());
        let _ = fs::remove_file(file);
        Problem::Sql(format!(
            "the subscription cannot receive or apply the source's changes: {why}"
        ))
        .into()
    }

    /// The position in the source's WAL up to which all changes are committed here. The worker
    /// handles a keepalive only after the transactions before it.
    pub async fn applied(&self) -> Result<u64, Problem> {
        let query = format!(
            "SELECT greatest(latest_end_lsn, remote_lsn, '0/0') - '0/0' FROM pg_stat_subscription \
             LEFT JOIN pg_replication_origin_status ON external_id = 'pg_' || subid \
             WHERE subname = '{NAME}'"
        );
        self.admin.value(&query).await
    }

    /// Returns when a majority of the replicas has every commit and sequence value of the source.
    /// The result is a position in the source's WAL after those commits.
    pub async fn catch_up(
        &self,
        source: &mut Source<'_>,
        limit: Duration,
    ) -> Result<u64, ImportError> {
        let position = self.await_commits(source, limit).await?;
        self.copy_sequences(source).await?;
        self.admin.confirm_primary().await?;
        Ok(position)
    }

    /// Returns when this server has every commit of the source so far.
    pub(super) async fn await_commits(
        &self,
        source: &mut Source<'_>,
        limit: Duration,
    ) -> Result<u64, ImportError> {
        let (marker, deadline) = (source.marker().await?, Instant::now() + limit);
        while self.applied().await? < marker {
            if !self.check_worker().await? {
                return Err(self.stopped());
            }
            if Instant::now() > deadline {
                let why = format!("it was still behind after {} s", limit.as_secs());
                let next = "try again when --status shows less lag";
                return Err(ImportError::refused("the copy did not catch up", why, next));
            }
        }
        Ok(marker)
    }

    pub async fn copy_sequences(&self, source: &mut Source<'_>) -> Result<(), ImportError> {
        // Without the subscription, clients may be using the sequences.
        let set = format!(
            "SELECT count(setval((s ->> 0)::regclass, (s ->> 1)::int8, (s ->> 2)::bool)) \
             FROM information_schema.rung_import_schema, jsonb_array_elements({}::jsonb) s",
            literal(&source.sequences().await?)
        );
        Ok(self.admin.ask(&set).await.map(drop)?)
    }

    /// Refreshes the materialized views, and returns a warning for each one that fails.
    pub async fn refresh_views(&self) -> Result<Vec<String>, Problem> {
        let mut warnings = Vec::new();
        for view in self.admin.rows(include_str!("views.sql")).await?.concat() {
            let refresh = format!(
                "SET lock_timeout = '10s'; SELECT 'REFRESH MATERIALIZED VIEW ' || {} \\gexec",
                literal(&view)
            );
            if let Err(problem) = self.session().await?.run(&refresh, REFRESH_TIMEOUT).await {
                warnings.push(format!("the materialized view {view} was not refreshed: {problem}"));
            }
        }
        Ok(warnings)
    }
}
