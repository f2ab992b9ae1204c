//! Forwards cancel requests to a PostgreSQL server, and recognizes terminated sessions.

use std::sync::Arc;
use std::time::Duration;

use rung_postgres::wire::{CancelKey, Startup};
use rung_postgres::{Problem, may_cancel};
use rung_proto::NodeId;
use tokio::time::timeout;

use super::{
    CLIENT, MONITOR, READER, Shared, connect, is_server_full, place_of, progress_of, reach,
};
use crate::protocol::{Begun, log_in};

/// A cancel request reaches the server within this time, or is dropped.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Cancel requests have their own share of streams, so that an app at its limit can send them.
const TENANT: &str = "(cancel)";

/// Cancels the statement of a session on a replica or on the primary.
pub(super) async fn cancel(
    shared: Arc<Shared>,
    database: String,
    on_replica: bool,
    key: CancelKey,
) {
    let forward = async {
        let place = || place_of(&shared, &database);
        let server = if on_replica {
            let place = place()?;
            let socket = place.copy.as_ref().filter(|_| place.reads_at == Some(shared.config.node));
            reach(&shared, TENANT, &place, socket, place.reads_at, READER).await
        } else if is_cancelable(&shared, &database, key).await? {
            let place = place()?;
            let socket = place.socket.as_ref().filter(|_| place.serves);
            reach(&shared, TENANT, &place, socket, place.node, CLIENT).await
        } else {
            return Ok(());
        };
        let (mut server, _) = server?;
        rung_postgres::cancel(&mut server, key).await.map_err(Problem::interrupted)
    };
    if let Ok(Err(why)) = timeout(TIMEOUT, forward).await {
        tracing::debug!(role = "db", database, %why, "a cancel request was not forwarded");
    }
}

/// Distinguishes `pg_terminate_backend` from a shutdown, which sends the same error but refuses
/// logins first.
pub(super) async fn is_still_serving(shared: &Shared, startup: &Startup, node: NodeId) -> bool {
    let login = async {
        let connected = connect(shared, &startup.database).await.ok();
        let (mut server, _) = connected.filter(|(_, primary)| *primary == node)?;
        log_in(&mut server, startup).await.ok()
    };
    match timeout(TIMEOUT, login).await {
        Ok(Some(Begun::Ready { .. })) => true,
        Ok(Some(Begun::Refused(message))) => is_server_full(&message),
        _ => false,
    }
}

/// Uses a connection that is reserved for the superuser, since the app may hold all others.
async fn is_cancelable(shared: &Shared, database: &str, key: CancelKey) -> Result<bool, Problem> {
    let progress = progress_of(shared, database);
    let _only_one = progress.cancel.lock().await;
    let place = place_of(shared, database)?;
    if let Ok((server, _)) =
        reach(shared, TENANT, &place, place.socket.as_ref(), place.node, MONITOR).await
        && let Ok(may) = may_cancel(server, None, key).await
    {
        return Ok(may);
    }
    // The primary's node may run an older version.
    let (server, _) = connect(shared, database).await?;
    may_cancel(server, Some(database), key).await
}
