//! Cancels the statement of a session.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use crate::server::probe::PROBE;
use crate::server::wire::CancelKey;
use crate::{Problem, SUPERUSER};

/// Asks a server to cancel what a session does. It has done so when this returns.
///
/// # Errors
/// When the server cannot be told.
pub async fn cancel<S>(server: &mut S, key: CancelKey) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    server.write_all(&key.request()).await?;
    server.flush().await?;
    // The end is its only answer.
    server.read(&mut [0]).await.map(drop)
}

/// Whether a session may be canceled: one whose commit only waits for other copies is done at
/// the primary, and would show to others what may yet be lost.
///
/// The check logs in as the superuser, who has reserved connections, unless `app` names the
/// database whose role it must use.
///
/// # Errors
/// When the server does not say.
pub async fn may_cancel<S>(server: S, app: Option<&str>, key: CancelKey) -> Result<bool, Problem>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut config = tokio_postgres::Config::new();
    config.user(app.unwrap_or(SUPERUSER)).dbname(app.unwrap_or("postgres"));
    config.application_name(PROBE);
    let failed = |error: tokio_postgres::Error| Problem::interrupted(error);
    let (client, connection) = config.connect_raw(server, NoTls).await.map_err(failed)?;
    let query = format!(
        "SELECT 1 FROM pg_stat_activity WHERE pid = {} AND wait_event = 'SyncRep'",
        key.process
    );
    let asked = async { client.simple_query(&query).await };
    tokio::pin!(connection);
    let answer = tokio::select! {
        answer = asked => answer.map_err(failed)?,
        _ = &mut connection => return Err(Problem::Unavailable("the connection to the server was lost")),
    };
    Ok(!answer.iter().any(|message| matches!(message, SimpleQueryMessage::Row(_))))
}
