//! The source of an import: the connection to it, and every change that Rung makes there.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::time::Duration;

use rung_api::import::ImportOptions;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::session::{Psql, QUERY_TIMEOUT};
use super::{Address, ImportError, hex, literal};
use crate::Problem;
use crate::backup::dump::UNHINDERED;
use crate::server::account::{account, give};
use crate::server::home::Home;
use crate::server::install::{Installation, installed, newest, version_of};
use crate::server::process::command;
use crate::server::running::SERVICE_FILE;

const SYSTEM_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(super) const START_AGAIN: &str = "the copy cannot be finished; cancel the import, which drops \
    its slot on the source, and start it again with --replace";

/// Subqueries that the scripts use by name. Each may use the later ones.
const SUBQUERIES: [(&str, &str); 5] = [
    (":sessions", include_str!("sessions.sql")),
    (
        ":tables",
        "SELECT oid FROM pg_class WHERE relkind = 'r' AND relpersistence = 'p' \
        AND oid IN (:relations)",
    ),
    (
        ":relations",
        "SELECT oid FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't' \
        AND relnamespace NOT IN (:excluded) \
        AND relnamespace::regnamespace::text !~ '^(pg_|information_schema$)' EXCEPT \
        SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'",
    ),
    // Those that this database names, and their members.
    (
        ":roles",
        "WITH RECURSIVE used (id) AS (SELECT refobjid FROM pg_shdepend, pg_database d \
        WHERE dbid = d.oid AND datname = current_database() \
        AND classid <> 'pg_publication'::regclass \
        UNION SELECT member FROM pg_auth_members JOIN used ON roleid = id \
        WHERE pg_get_userbyid(member) <> current_user) TABLE used",
    ),
    // The schemas of `--exclude-schema`.
    (
        ":excluded",
        "SELECT oid FROM pg_namespace WHERE encode(convert_to(nspname, 'UTF8'), 'hex') \
        = ANY (string_to_array(current_setting('rung.excluded', true), ','))",
    ),
];

pub(super) fn expand(script: &str) -> String {
    SUBQUERIES.iter().fold(script.to_owned(), |script, (name, query)| script.replace(name, query))
}

/// What an operator runs on the source to remove the import `name`.
pub fn cleanup_statements(name: &str) -> String {
    format!(
        "BEGIN READ WRITE; SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE slot_name = '{name}'; DROP PUBLICATION IF EXISTS {name}; COMMIT;"
    )
}

/// The files by which libpq reaches the source. They keep the password out of arguments, the
/// environment, the catalog and the WAL.
pub struct Service {
    pub(super) scratch: Home,
    pub(super) version: Installation,
    /// The contents of the service file.
    pub(super) definition: String,
    /// The name of the slot and of the publication.
    pub(super) name: String,
    /// The excluded schemas in hexadecimal, separated by commas.
    excluded: String,
}

impl Service {
    /// Writes the files into a new directory. The programs are those of `target`, or the newest.
    ///
    /// # Errors
    /// When PostgreSQL is not installed, or the disk fails.
    pub fn new(
        scratch: &Home,
        target: Option<&Home>,
        options: &ImportOptions,
        Address(address): &Address,
        password: &str,
    ) -> Result<Self, Problem> {
        let versions = installed();
        let version = match target {
            Some(home) => version_of(home.major()?, &versions)?,
            None => newest(&versions)?,
        };
        scratch.prepare()?;
        let (passfile, account) = (scratch.path().join("passfile"), account()?);
        let write_password = || -> io::Result<()> {
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(&passfile)?;
            writeln!(file, "*:*:*:*:{}", password.replace('\\', r"\\").replace(':', r"\:"))?;
            give(&passfile, account)
        };
        write_password().map_err(|error| Problem::io(passfile.display(), error))?;
        let mut definition = format!(
            "[source]\n{address}passfile={}\ngssencmode=disable\nconnect_timeout=10\n\
             keepalives_idle=10\nkeepalives_interval=5\nkeepalives_count=4\n",
            passfile.display()
        );
        if let Some(ca) = &options.ca {
            scratch.write("ca.pem", ca)?;
            // The first value of a parameter counts, so the URL can override this mode.
            let directory = scratch.path().display();
            definition += &format!("sslmode=verify-full\nsslrootcert={directory}/ca.pem\n");
        } else if address.contains("\nsslmode=verify") {
            definition += &format!("sslrootcert={SYSTEM_CAS}\n");
        }
        scratch.write(SERVICE_FILE, &definition)?;
        Ok(Self {
            scratch: scratch.clone(),
            version: version.clone(),
            definition,
            name: options.slot(),
            excluded: Vec::from_iter(options.excluded_schemas.iter().map(|it| hex(it))).join(","),
        })
    }

    pub(super) fn program(&self, program: &str, parameters: &str) -> Result<Command, Problem> {
        let mut command = command(&self.version.program(program), account()?, self.scratch.path());
        command.args(["-w", "-d", &format!("service=source {parameters}")]);
        let options = format!(
            "{UNHINDERED} -c search_path=pg_catalog -c role=none -c jit=off \
             -c standard_conforming_strings=on -c rung.import={} -c rung.excluded={}",
            self.name, self.excluded
        );
        command.env("PGSERVICEFILE", self.scratch.path().join(SERVICE_FILE));
        command.env("PGAPPNAME", &self.name).env("PGOPTIONS", options);
        Ok(command)
    }

    pub(super) async fn replication(&self) -> Result<Psql, ImportError> {
        Psql::open(self.program("psql", "replication=database")?).await.map_err(ImportError::Source)
    }

    /// Opens a session that never waits long for a lock.
    pub async fn connect(&self) -> Result<Source<'_>, ImportError> {
        let session = Psql::open(self.program("psql", "")?).await.map_err(ImportError::Source)?;
        let mut source = Source { service: self, session };
        // Autovacuum yields its lock after one second.
        source.run("SET lock_timeout = '3s'; SET statement_timeout = '14s';").await?;
        Ok(source)
    }
}

/// The statements that lock clients out of the source, and those that admit them again.
#[derive(Deserialize)]
pub struct Fence {
    pub apply: String,
    pub undo: String,
}

#[derive(Deserialize)]
pub struct Slot {
    pub active: bool,
    /// The end of the source's WAL.
    pub position: u64,
    pub retained_bytes: u64,
}

/// A session on the source.
pub struct Source<'a> {
    pub(super) service: &'a Service,
    pub(super) session: Psql,
}

impl Source<'_> {
    pub(super) async fn run(&mut self, script: &str) -> Result<Vec<String>, ImportError> {
        self.session.run(&expand(script), QUERY_TIMEOUT).await.map_err(ImportError::Source)
    }

    /// The values of a query with one column.
    pub(super) async fn values<T: DeserializeOwned>(
        &mut self,
        query: &str,
    ) -> Result<Vec<T>, ImportError> {
        let lines = self.run(&format!("SELECT to_jsonb(value) FROM ({query}) q (value);")).await?;
        let values: Result<_, _> = lines.iter().map(|line| serde_json::from_str(line)).collect();
        values.map_err(|error| {
            ImportError::Source(Problem::Unexpected(format!("an invalid result: {error}")))
        })
    }

    pub(super) async fn value<T: DeserializeOwned>(
        &mut self,
        query: &str,
    ) -> Result<T, ImportError> {
        let value = self.values(query).await?.pop();
        value.ok_or_else(|| ImportError::Source(Problem::Unexpected("an empty result".into())))
    }

    /// As [`crate::Origin::restricted`].
    ///
    /// # Errors
    /// When the source does not respond.
    pub async fn restricted_roles(&mut self) -> Result<BTreeSet<String>, ImportError> {
        let query = "SELECT DISTINCT rolname FROM pg_roles r JOIN pg_shdepend ON refobjid = r.oid \
            WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \
            AND deptype IN ('a', 'r') AND rolname NOT IN ('postgres', current_user) \
            AND r.oid <> (SELECT mode() WITHIN GROUP (ORDER BY relowner) FROM pg_class \
                WHERE relkind IN ('r', 'p') AND oid IN (:relations)) \
            AND EXISTS (SELECT FROM pg_class c LEFT JOIN pg_policy ON polrelid = c.oid \
                WHERE relrowsecurity AND (NOT relforcerowsecurity OR polroles <> '{0}') \
                AND c.oid IN (:relations))";
        Ok(self.values(query).await?.into_iter().collect())
    }

    /// Runs statements that the source has generated.
    pub async fn execute(&mut self, statements: &str) -> Result<(), ImportError> {
        self.run(&format!("SELECT {} \\gexec", literal(statements))).await.map(drop)
    }

    /// Repeats a query for sessions until it finds none.
    async fn await_none(&mut self, query: &str) -> Result<(), ImportError> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while let Some(pid) = self.values::<u32>(query).await?.pop() {
            if Instant::now() > deadline {
                return Err(ImportError::Source(Problem::Timeout(format!(
                    "session {pid} did not exit"
                ))));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The outer query keeps the planner from calling the function before a filter.
    async fn terminate(&mut self, pids: &str) -> Result<(), ImportError> {
        let query =
            format!("SELECT pid FROM unnest(ARRAY({pids})) pid WHERE pg_terminate_backend(pid)");
        self.await_none(&query).await
    }

    /// Closes the import's other sessions, so that a delayed node can change nothing.
    pub async fn take_over(&mut self) -> Result<(), ImportError> {
        self.terminate(
            "SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid() \
             AND usename = current_user AND application_name = current_setting('rung.import')",
        )
        .await
    }

    /// Closes the connection that holds the slot, which may be that of a former primary.
    pub(super) async fn release_slot(&mut self) -> Result<(), ImportError> {
        self.terminate(
            "SELECT active_pid FROM pg_replication_slots \
             WHERE slot_name = current_setting('rung.import')",
        )
        .await
    }

    pub(super) async fn publish(&mut self) -> Result<(), ImportError> {
        let create = "SELECT concat('CREATE PUBLICATION ', current_setting('rung.import'), \
            ' FOR TABLE ' || string_agg('ONLY ' || oid::regclass, ', ')) FROM (:tables) t \\gexec";
        self.run(create).await.map(drop)
    }

    /// Drops the slot and the publication, if they exist.
    pub async fn clean_up(&mut self) -> Result<(), ImportError> {
        self.release_slot().await?;
        self.run(&cleanup_statements(&self.service.name)).await.map(drop)
    }

    /// Fails if the slot is lost.
    pub async fn slot(&mut self) -> Result<Slot, ImportError> {
        let query = "SELECT s FROM (SELECT active, pg_current_wal_flush_lsn() - '0/0' AS position, \
            greatest(pg_current_wal_flush_lsn() - restart_lsn, 0) AS retained_bytes \
            FROM pg_replication_slots WHERE slot_name = current_setting('rung.import') \
            AND wal_status <> 'lost') s";
        self.values(query).await?.pop().ok_or_else(|| {
            let why =
                "it was dropped or exceeded max_slot_wal_keep_size, or the source failed over";
            ImportError::refused("the source has lost the replication slot", why, START_AGAIN)
        })
    }

    /// A WAL position after every commit so far. Its own commit flushes the asynchronous ones.
    pub(super) async fn marker(&mut self) -> Result<u64, ImportError> {
        self.value("SELECT pg_logical_emit_message(true, 'rung', 'import') - '0/0'").await
    }

    /// A JSON array of the name, the last value and `is_called` of each sequence.
    pub(super) async fn sequences(&mut self) -> Result<String, ImportError> {
        let script = "SELECT string_agg(format(\
            'SELECT jsonb_build_array(%L, last_value, is_called) FROM %1$s', oid::regclass), ';') \
            FROM pg_class WHERE relkind = 'S' AND oid IN (:relations) \\gexec";
        Ok(format!("[{}]", self.run(script).await?.join(",")))
    }

    pub async fn plan_fence(&mut self) -> Result<Fence, ImportError> {
        self.value(concat!("SELECT f FROM (", include_str!("fence.sql"), ") f")).await
    }

    /// Returns when no client has a session on the source or can open one.
    pub async fn fence(&mut self) -> Result<(), ImportError> {
        let fence = self.plan_fence().await?;
        self.execute(&fence.apply).await?;
        // A session that is logging in holds this lock until it appears in `pg_stat_activity`.
        let logging_in = "SELECT pid FROM pg_locks JOIN pg_database d ON d.oid = objid \
            WHERE classid = d.tableoid AND datname = current_database() \
            AND pid NOT IN (SELECT pid FROM pg_stat_activity)";
        let pids: Vec<u32> = self.values(logging_in).await?;
        self.await_none(&format!("{logging_in} AND pid = ANY (ARRAY{pids:?}::int[])")).await?;
        self.terminate("SELECT pid FROM (:sessions) s").await
    }
}
