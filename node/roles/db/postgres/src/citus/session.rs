//! The node's own SQL sessions in a sharded database.

use std::future::poll_fn;
use std::time::Duration;

use rung_proto::{Code, Failure};
use rung_runtime::Task;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Client, NoTls, SimpleQueryMessage};

use crate::SUPERUSER;
use crate::server::cluster::Connection;
use crate::server::probe::PROBE;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The advisory lock of jobs: "rungjobs" in ASCII.
const JOB_LOCK: i64 = 0x7275_6e67_6a6f_6273;
/// Prefixes of SQLSTATEs that a failover, a lock conflict or a lack of connections causes.
const TRANSIENT: [&str; 6] = ["08", "25006", "40", "53300", "55P03", "57"];

/// The role of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Login {
    /// For everything that touches rows, because constraints and indexes run the app's code.
    App,
    Superuser,
}

/// A session on a shard's primary. Statements have no timeout, so the caller must set one.
///
/// Its methods fail with [`Code::Unreachable`] if a retry is likely to succeed, with
/// [`Code::Internal`] for any other error of the server, and with other codes for a refusal.
#[derive(Debug)]
pub struct Session {
    client: Client,
    /// The last warning. Citus reports some errors of a shard only in that form.
    warning: watch::Receiver<String>,
    _connection: Task<()>,
}

impl Session {
    pub async fn open(server: Connection, database: &str, login: Login) -> Result<Self, Failure> {
        let (user, path) = match login {
            Login::App => (database, "public"),
            Login::Superuser => (SUPERUSER, "pg_catalog"),
        };
        let mut config = tokio_postgres::Config::new();
        config.user(user).dbname(database).application_name(PROBE).options(format!(
            "-c search_path={path} -c statement_timeout=0 -c lock_timeout=0 -c jit=off \
             -c synchronous_commit=on -c default_transaction_read_only=off \
             -c default_transaction_isolation=read\\ committed \
             -c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0 \
             -c client_connection_check_interval=1s"
        ));
        let (client, mut connection) = timeout(LOGIN_TIMEOUT, config.connect_raw(server, NoTls))
            .await
            .map_err(|_| Failure::new(Code::Unreachable, "PostgreSQL does not respond"))?
            .map_err(|error| failure(&error))?;
        let (sender, warning) = watch::channel(String::new());
        let _connection = rung_runtime::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if let AsyncMessage::Notice(notice) = message
                    && notice.parsed_severity() == Some(Severity::Warning)
                {
                    sender.send_replace(notice.message().to_owned());
                }
            }
        });
        Ok(Self { client, warning, _connection })
    }

    /// Runs a query. Returns all rows, with an empty string for NULL.
    pub async fn rows(&self, sql: &str) -> Result<Vec<Vec<String>>, Failure> {
        let mut warning = self.warning.clone();
        warning.mark_unchanged();
        let messages = self.client.simple_query(sql).await.map_err(|error| {
            let (failure, warning) = (failure(&error), warning.borrow());
            let is_vague =
                error.code() == Some(&SqlState::INTERNAL_ERROR) && failure.why.is_empty();
            if is_vague && warning.has_changed() { failure.because(&*warning) } else { failure }
        })?;
        let rows = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((0..row.len()).map(|at| row.get(at).unwrap_or_default().to_owned()).collect())
            }
            _ => None,
        });
        Ok(rows.collect())
    }

    pub(super) async fn execute(&self, sql: &str) -> Result<(), Failure> {
        self.rows(sql).await.map(drop)
    }

    /// Citus cannot propagate DDL from a query with several statements.
    pub(super) async fn execute_each(&self, queries: &[String]) -> Result<(), Failure> {
        for query in queries {
            self.execute(query).await?;
        }
        Ok(())
    }

    /// Fails unless `sql` is a single valid statement.
    pub(super) async fn parameter_types(&self, sql: &str) -> Result<Vec<Type>, Failure> {
        Ok(self.client.prepare(sql).await.map_err(|error| failure(&error))?.params().to_vec())
    }

    /// The first column of the first row.
    pub(super) async fn first(&self, sql: &str) -> Result<Option<String>, Failure> {
        Ok(self.rows(sql).await?.into_iter().flatten().next())
    }

    /// Decodes each row of a query by its column names.
    pub(super) async fn records<T: DeserializeOwned>(&self, sql: &str) -> Result<Vec<T>, Failure> {
        let rows = self.rows(&format!("SELECT to_json(record) FROM ({sql}) record")).await?;
        let records = rows.iter().flatten().map(|row| serde_json::from_str(row));
        records.collect::<Result<_, _>>().map_err(|error| {
            Failure::new(Code::Internal, "PostgreSQL returned an unexpected result").because(error)
        })
    }

    /// Excludes sessions of earlier jobs, and limits how long clients queue behind its locks.
    pub async fn begin_job(&self, lock_timeout: Duration) -> Result<(), Failure> {
        let milliseconds = lock_timeout.as_millis();
        self.execute(&format!(
            "SET lock_timeout = {milliseconds}; SELECT pg_advisory_lock({JOB_LOCK})"
        ))
        .await
    }

    pub async fn has_citus(&self) -> Result<bool, Failure> {
        Ok(self.first("SELECT 1 FROM pg_extension WHERE extname = 'citus'").await?.is_some())
    }

    /// The size of the database on this shard.
    pub async fn bytes(&self) -> Result<u64, Failure> {
        let size = self.first("SELECT pg_database_size(current_database())").await?;
        Ok(size.and_then(|size| size.parse().ok()).unwrap_or_default())
    }
}

fn failure(error: &tokio_postgres::Error) -> Failure {
    let Some(error) = error.as_db_error() else {
        return Failure::new(Code::Unreachable, "the connection to PostgreSQL was lost")
            .because(error)
            .next("see `ctl doctor`, then try again");
    };
    let code = match error.code().code() {
        state if TRANSIENT.iter().any(|prefix| state.starts_with(prefix)) => Code::Unreachable,
        "0A000" => Code::Precondition,
        "22P02" | "22003" => Code::Usage,
        _ => Code::Internal,
    };
    Failure::new(code, error.message())
        .because(error.detail().unwrap_or_default())
        .next(error.hint().unwrap_or("correct the cause, then try again"))
}
