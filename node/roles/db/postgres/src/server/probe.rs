//! How far a server is, asked by the node that has clients there.

use std::time::Duration;

use rung_runtime::Task;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::Problem;

/// The name under which such sessions are known at the server. They are no clients.
pub const PROBE: &str = "rung";
/// A server that does not answer by then is as good as gone.
const PATIENCE: Duration = Duration::from_secs(2);
/// What a primary has on its disk, or a copy shows to those who read.
const POSITION: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
                        ELSE pg_current_wal_flush_lsn() END - '0/0'";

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
        let begun = begun.map_err(|_| Problem::Timeout("the server does not respond".into()))?;
        let (client, connection) = begun.map_err(Problem::interrupted)?;
        // Whoever asks next is told that it has ended.
        let connection = rung_runtime::spawn(async move { drop(connection.await) });
        Ok(Self { client, _connection: connection })
    }

    /// How many bytes of its log a primary has written, or a copy has replayed.
    ///
    /// # Errors
    /// When the server does not say.
    pub async fn position(&self) -> Result<u64, Problem> {
        let asked =
            timeout(rung_sched::stretch(PATIENCE), self.client.simple_query(POSITION)).await;
        let asked = asked.map_err(|_| Problem::Timeout("the server does not respond".into()))?;
        let said = asked.map_err(Problem::interrupted)?;
        let row = said.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
            _ => None,
        });
        row.ok_or_else(|| Problem::Unexpected("the probe query returned no number".into()))
    }
}
