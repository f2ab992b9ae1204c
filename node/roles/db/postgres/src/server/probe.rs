//! How far a server is, asked by the node that has clients there.

use std::time::Duration;

use rung_runtime::Task;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::Problem;

/// The name under which such sessions are known at the server. They are no clients.
pub(crate) const PROBE: &str = "rung";
/// A server that does not answer by then is as good as gone.
const PATIENCE: Duration = Duration::from_secs(2);
/// What a primary has on its disk, or a copy shows to those who read.
const POSITION: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
                        ELSE pg_current_wal_flush_lsn() END - '0/0'";

/// The app's functions. Those of extensions have no source here.
pub(crate) const FUNCTIONS: &str = "SELECT p.proname AS name,
        CASE WHEN NOT EXISTS (SELECT FROM pg_catalog.pg_depend d
                              WHERE d.classid = p.tableoid AND d.objid = p.oid AND d.deptype = 'e')
        THEN COALESCE(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc) END AS source
    FROM pg_catalog.pg_proc p WHERE p.oid >= 16384";
/// Matches the source of a function that may change the state of its session.
pub(crate) const CHANGES_STATE: &str = r"$re$(?x)
      \mset_config\M | \mpg_settings\M | \mpg_(try_)?advisory_lock | \mpg_temp\M
    | \mtemp(orary)?\s+(table|view|sequence)\M
    | ((^|;|\m(begin|then|else|loop)\M|--[^\n]*\n|\*/)\s*|['$])
      (set|reset|listen)\s+(?!\s|constraints\M|transaction\M)$re$";

/// Returns 1 if a function of the app may change the state of its session, which the text of
/// the calling statement does not show. Callers may be triggers or other functions, so any such
/// function counts.
pub(crate) fn stateful_functions_query() -> String {
    format!("SELECT (EXISTS (SELECT FROM ({FUNCTIONS}) f WHERE source ~* {CHANGES_STATE}))::int")
}

/// Lists the functions whose changes may outlast a transaction, the tables that have them as
/// triggers, and recursively the functions that name any of these. It runs in a client's session.
pub(crate) fn stateful_names_query() -> String {
    format!(
        r"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0;
        SET LOCAL jit = off; SET LOCAL search_path = pg_catalog, pg_temp;
        WITH RECURSIVE objects AS (
            {FUNCTIONS} UNION ALL
            SELECT relname, proname::text FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid
                JOIN pg_proc p ON p.oid = tgfoid WHERE NOT tgisinternal
        ), rung_stateful AS (
            SELECT name FROM objects WHERE regexp_replace(source,
                $re$set_config\s*\([^;()]*,\s*true\s*\)|\mset\s+local\M$re$, '', 'gi')
                ~* {CHANGES_STATE}
            UNION SELECT o.name FROM objects o, rung_stateful s
            WHERE CASE WHEN strpos(lower(source), lower(s.name)) > 0
                  THEN lower(s.name) = ANY (regexp_split_to_array(lower(source), $re$\W+$re$)) END
        ) SELECT name FROM rung_stateful"
    )
}

/// A session of the node's own.
#[derive(Debug)]
pub struct Probe {
    client: Client,
    _connection: Task<()>,
}

impl Probe {
    /// Begins one as the user of the database, who has its name.
    ///
    /// # Errors
    /// When the server takes none.
    pub async fn begin<S>(server: S, database: &str) -> Result<Self, Problem>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut config = tokio_postgres::Config::new();
        config.user(database).dbname(database).application_name(PROBE);
        let begun = timeout(rung_sched::stretch(PATIENCE), config.connect_raw(server, NoTls)).await;
        let begun = begun.map_err(|_| Problem::new("the server does not respond"))?;
        let (client, connection) = begun.map_err(|error| Problem::new(error.to_string()))?;
        // Whoever asks next is told that it has ended.
        let connection = rung_runtime::spawn(async move { drop(connection.await) });
        Ok(Self { client, _connection: connection })
    }

    /// How many bytes of its log a primary has written, or a copy has replayed.
    ///
    /// # Errors
    /// When the server does not say.
    pub async fn position(&self) -> Result<u64, Problem> {
        self.number(POSITION).await
    }

    /// Whether a function of the app may change the state of the session that calls it.
    ///
    /// # Errors
    /// When the server does not respond.
    pub async fn has_stateful_functions(&self) -> Result<bool, Problem> {
        Ok(self.number(&stateful_functions_query()).await? != 0)
    }

    async fn number(&self, query: &str) -> Result<u64, Problem> {
        let asked = timeout(rung_sched::stretch(PATIENCE), self.client.simple_query(query)).await;
        let asked = asked.map_err(|_| Problem::new("the server does not respond"))?;
        let said = asked.map_err(|error| Problem::new(error.to_string()))?;
        let row = said.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
            _ => None,
        });
        row.ok_or_else(|| Problem::new("the probe query returned no number"))
    }
}
