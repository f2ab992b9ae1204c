//! What a node says to its own servers by SQL.

use std::path::Path;
use std::str::FromStr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rung_runtime::Task;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls, Row, SimpleQueryMessage, Statement};

use crate::server::home::Home;
use crate::server::probe::PROBE;
use crate::{Problem, SUPERUSER};

/// A server that has not answered by then hangs.
const PATIENCE: Duration = Duration::from_secs(10);
const ASK_AGAIN: Duration = Duration::from_millis(2);

/// Sessions that are not the node's own.
const CLIENTS: &str = "backend_type = 'client backend' AND application_name <> 'rung'";

/// A connection as the superuser.
#[derive(Debug)]
pub struct Admin {
    client: Client,
    _connection: Task<()>,
    /// Questions without an answer, also those that nobody waits for any more.
    open: AtomicU32,
    primary_poll: OnceCell<Statement>,
    standby_poll: OnceCell<Statement>,
}

impl Admin {
    pub async fn connect(home: &Home) -> Result<Self, Problem> {
        Self::at(&home.run()).await
    }

    /// A connection to the primary, through the copy's gate.
    pub async fn through_gate(home: &Home) -> Result<Self, Problem> {
        Self::at(&home.link()).await
    }

    pub(crate) async fn at(socket: &Path) -> Result<Self, Problem> {
        Self::open(socket, "postgres", "").await
    }

    /// A connection to an app's database, in which the app's objects shadow no name.
    pub(crate) async fn in_database(socket: &Path, database: &str) -> Result<Self, Problem> {
        Self::open(socket, database, " -c search_path=pg_catalog").await
    }

    /// The same, without the role and the read-only mode that the app may have made its defaults.
    pub(crate) async fn as_superuser_in(socket: &Path, database: &str) -> Result<Self, Problem> {
        let admin = Self::in_database(socket, database).await?;
        admin.ask("SET ROLE NONE; SET default_transaction_read_only = off").await?;
        Ok(admin)
    }

    async fn open(socket: &Path, database: &str, options: &str) -> Result<Self, Problem> {
        let mut config = tokio_postgres::Config::new();
        config.host_path(socket).port(5432).user(SUPERUSER).dbname(database);
        config.application_name(PROBE);
        // The node gets in also when a module has left the machine.
        // The timeouts of `ctl db set` are meant for the app, and so are an import's settings: a
        // replica refuses serializable queries.
        config.options(format!(
            "-c session_preload_libraries= -c statement_timeout=0 -c lock_timeout=0 \
             -c default_transaction_isolation=read\\ committed \
             -c standard_conforming_strings=on{options}"
        ));
        let connected = timeout(PATIENCE, config.connect(NoTls)).await.map_err(|_| hangs())?;
        let (client, connection) = connected.map_err(|error| described(&error))?;
        let connection = rung_runtime::spawn(async move {
            // Whoever asks next is told.
            let _ = connection.await;
        });
        let (open, primary_poll, standby_poll) = Default::default();
        Ok(Self { client, _connection: connection, open, primary_poll, standby_poll })
    }

    /// Whether the next question is answered at once.
    pub fn is_free(&self) -> bool {
        self.open.load(Ordering::Relaxed) == 0 && !self.is_closed()
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// The first value of the first row, if there is one.
    pub(crate) async fn ask(&self, query: &str) -> Result<Option<String>, Problem> {
        timeout(PATIENCE, self.ask_long(query)).await.map_err(|_| hangs())?
    }

    /// The same, for as long as it takes.
    pub(crate) async fn ask_long(&self, query: &str) -> Result<Option<String>, Problem> {
        self.open.fetch_add(1, Ordering::Relaxed);
        let answer = self.client.simple_query(query).await;
        self.open.fetch_sub(1, Ordering::Relaxed);
        let answer = answer.map_err(|error| described(&error))?;
        Ok(answer.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        }))
    }

    /// All rows of a result, with an empty string for NULL.
    pub(crate) async fn rows(&self, query: &str) -> Result<Vec<Vec<String>>, Problem> {
        let result =
            timeout(PATIENCE, self.client.simple_query(query)).await.map_err(|_| hangs())?;
        let messages = result.map_err(|error| described(&error))?;
        let rows = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((0..row.len()).map(|at| row.get(at).unwrap_or_default().to_owned()).collect())
            }
            _ => None,
        });
        Ok(rows.collect())
    }

    /// A value that there always is.
    pub(crate) async fn value<T: FromStr>(&self, query: &str) -> Result<T, Problem> {
        let value = self.ask(query).await?.and_then(|value| value.parse().ok());
        value.ok_or_else(|| {
            Problem::Unexpected(format!("the server returned no valid result for {query}"))
        })
    }

    /// Makes the database and the user whose it is, who both have its name.
    pub async fn provide(&self, name: &str) -> Result<(), Problem> {
        let (literal, identifier) = (quoted(name, '\''), quoted(name, '"'));
        let has_user = format!("SELECT 1 FROM pg_roles WHERE rolname = {literal}");
        if self.ask(&has_user).await?.is_none() {
            self.ask(&format!("CREATE ROLE {identifier} LOGIN")).await?;
        }
        let has_database = format!("SELECT 1 FROM pg_database WHERE datname = {literal}");
        if self.ask(&has_database).await?.is_none() {
            self.ask(&format!("CREATE DATABASE {identifier} OWNER {identifier}")).await?;
        }
        Ok(())
    }

    /// A moment, in milliseconds since 1970, as the server writes it.
    pub async fn moment(&self, ms: u64) -> Result<String, Problem> {
        self.value::<String>(&format!("SELECT to_timestamp({ms} / 1000.0)")).await
    }

    /// Deletes a database and its user.
    pub async fn withdraw(&self, name: &str) -> Result<(), Problem> {
        let identifier = quoted(name, '"');
        self.ask(&format!("DROP DATABASE IF EXISTS {identifier} WITH (FORCE)")).await?;
        self.ask(&format!("DROP ROLE IF EXISTS {identifier}")).await.map(drop)
    }

    /// How many bytes of its log the server has written since it was made.
    pub async fn position(&self) -> Result<u64, Problem> {
        self.value("SELECT pg_current_wal_flush_lsn() - '0/0'").await
    }

    /// How many of them a standby has replayed.
    pub async fn replayed(&self) -> Result<u64, Problem> {
        self.value("SELECT pg_last_wal_replay_lsn() - '0/0'").await
    }

    /// If a commit is waiting for replicas, the position that `needed` of them have confirmed.
    /// With too few streaming replicas, a number that changes while others are catching up.
    pub async fn unconfirmed(&self, needed: usize) -> Result<Option<u64>, Problem> {
        let Some(skip) = needed.checked_sub(1) else { return Ok(None) };
        let query = format!(
            "SELECT coalesce((SELECT flush_lsn - '0/0' FROM pg_stat_replication \
                 WHERE sync_state = 'quorum' AND state = 'streaming' \
                 ORDER BY 1 DESC NULLS LAST OFFSET {skip} LIMIT 1), \
                 (SELECT sum(flush_lsn - '0/0') FROM pg_stat_replication \
                 WHERE sync_priority > 0 AND state = 'catchup'), 0) \
             FROM pg_stat_activity WHERE wait_event = 'SyncRep' LIMIT 1"
        );
        Ok(self.ask(&query).await?.and_then(|position| position.parse().ok()))
    }

    /// Whether a standby has started a process to receive WAL, which may not be connected yet.
    pub async fn has_wal_receiver(&self) -> Result<bool, Problem> {
        let query = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'walreceiver'";
        Ok(self.ask(query).await?.is_some())
    }

    pub async fn is_in_recovery(&self) -> Result<bool, Problem> {
        Ok(self.value::<String>("SELECT pg_is_in_recovery()").await? == "t")
    }

    /// A standby's replayed position, whether it streams WAL, and whether its replay is paused.
    pub(crate) async fn poll_standby(&self) -> Result<(u64, bool, bool), Problem> {
        let query = "SELECT (pg_last_wal_replay_lsn() - '0/0')::int8, \
            EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'), \
            pg_is_wal_replay_paused()";
        let (position, row) = self.poll(&self.standby_poll, query).await?;
        Ok((position, row.get(1), row.get(2)))
    }

    /// A primary's position, and [`Self::unconfirmed`].
    pub(crate) async fn poll_primary(&self, needed: usize) -> Result<(u64, Option<u64>), Problem> {
        let query = "SELECT (pg_current_wal_flush_lsn() - '0/0')::int8, \
            EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep')";
        let (position, row) = self.poll(&self.primary_poll, query).await?;
        let is_waiting: bool = row.get(1);
        Ok((position, if is_waiting { self.unconfirmed(needed).await? } else { None }))
    }

    /// Runs a query that is prepared once, and whose first column is a WAL position.
    async fn poll(&self, cache: &OnceCell<Statement>, query: &str) -> Result<(u64, Row), Problem> {
        let run = async {
            let statement = cache.get_or_try_init(|| self.client.prepare(query)).await?;
            let row = self.client.query_one(statement, &[]).await?;
            Ok::<_, tokio_postgres::Error>((row.try_get::<_, i64>(0)? as u64, row))
        };
        self.open.fetch_add(1, Ordering::Relaxed);
        let result = timeout(PATIENCE, Box::pin(run)).await.map_err(|_| hangs())?;
        self.open.fetch_sub(1, Ordering::Relaxed);
        result.map_err(|error| described(&error))
    }

    /// How many sessions clients have, and in how many of them something is under way.
    pub async fn clients(&self) -> Result<(u32, u32), Problem> {
        let of =
            |what: &str| format!("SELECT count(*) {what} FROM pg_stat_activity WHERE {CLIENTS}");
        let busy = self.value(&of("FILTER (WHERE state <> 'idle')")).await?;
        Ok((self.value(&of("")).await?, busy))
    }

    /// Ends the sessions of all clients.
    pub async fn end_clients(&self) -> Result<(), Problem> {
        let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE";
        self.ask(&format!("{end} {CLIENTS}")).await.map(drop)
    }

    /// Makes a standby a primary.
    pub async fn promote(&self) -> Result<(), Problem> {
        self.ask("SELECT pg_promote(false)").await?;
        while self.is_in_recovery().await? {
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }

    /// The timeline that a primary writes on.
    pub async fn timeline(&self) -> Result<u32, Problem> {
        let file = self.value::<String>("SELECT pg_walfile_name(pg_current_wal_lsn())").await?;
        let timeline = file.get(..8).and_then(|name| u32::from_str_radix(name, 16).ok());
        timeline.ok_or_else(|| Problem::Unexpected(format!("{file} is not a WAL segment")))
    }

    /// The timeline of the last checkpoint.
    pub async fn checkpoint_timeline(&self) -> Result<u32, Problem> {
        self.value("SELECT timeline_id FROM pg_control_checkpoint()").await
    }

    /// The major version of the server.
    pub async fn major(&self) -> Result<u32, Problem> {
        Ok(self.value::<u32>("SHOW server_version_num").await? / 10_000)
    }

    /// Has the configuration read again, and returns when commits wait for these copies.
    pub async fn reload(&self, synchronous: &str) -> Result<(), Problem> {
        self.ask("SELECT pg_reload_conf()").await?;
        let until = Instant::now() + PATIENCE;
        // Nothing at all is an empty text, which is no value to others.
        while self.ask("SHOW synchronous_standby_names").await?.unwrap_or_default() != synchronous {
            if Instant::now() > until {
                return Err(Problem::Timeout("the server did not reload its configuration".into()));
            }
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }

    /// Returns when everything that anybody could read is on a majority of the copies.
    pub async fn settle(&self, term: u64) -> Result<(), Problem> {
        self.commit_marker(&format!("term {term}")).await
    }

    /// Commits a WAL record with this label. Like any commit, it waits for a quorum until the
    /// server stops.
    pub(crate) async fn commit_marker(&self, label: &str) -> Result<(), Problem> {
        let sql = format!("SELECT pg_logical_emit_message(true, 'rung', {})", quoted(label, '\''));
        self.ask_long(&sql).await.map(drop)
    }

    /// Goes on in a new file of the log, and returns when a majority of the copies has it.
    pub async fn begin_segment(&self, term: u64) -> Result<(), Problem> {
        self.ask_long("SELECT pg_switch_wal()").await?;
        self.settle(term).await
    }

    pub async fn checkpoint(&self) -> Result<(), Problem> {
        self.ask_long("CHECKPOINT").await.map(drop)
    }
}

fn hangs() -> Problem {
    Problem::Timeout(format!("the server has not responded for {} s", PATIENCE.as_secs()))
}

/// The server's own words, if they are its.
fn described(error: &tokio_postgres::Error) -> Problem {
    match error.as_db_error() {
        Some(said) => Problem::Sql(said.message().to_owned()),
        None => Problem::interrupted(error),
    }
}

pub fn quoted(text: &str, mark: char) -> String {
    format!("{mark}{}{mark}", text.replace(mark, &format!("{mark}{mark}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted() {
        assert_eq!(quoted("my-app", '"'), "\"my-app\"");
        assert_eq!(quoted("it's", '\''), "'it''s'");
    }
}
