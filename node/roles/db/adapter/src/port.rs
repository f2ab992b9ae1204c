//! The SQL port of this node: open as soon as there is a database, whether or not
//! a copy is here.

use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::State;
use rung_control_plane::state::StoreKind;
use rung_db::{Limits, ScramVerifier, Server, ServerConfig, ServerError, UserRecord};
use rung_host::open_files;
use rung_host::protocol::{STREAM_POSTGRES, STREAM_SQL};
use rung_runtime::{Shutdown, TaskResult};

use crate::DbRole;
use crate::certificate::{self};

/// How soon a port that is taken is tried again.
const LISTEN_AGAIN: Duration = Duration::from_secs(2);
/// How long statements may take to end when the node stops.
const FINISH: Duration = Duration::from_secs(5);
/// Where results go that do not fit into memory, under the data directory.
const SPOOL: &str = "db-spool";

/// Serves clients until told to stop.
///
/// # Errors
/// When the server cannot be started for a reason that does not pass.
pub async fn run(role: Arc<DbRole>, mut shutdown: Shutdown) -> TaskResult {
    tokio::select! {
        result = serve(&role) => result,
        () = shutdown.requested() => {
            if let Some(server) = role.port.keep(None).and_then(Arc::into_inner) {
                server.stop(FINISH).await;
            }
            // Only now, so that nobody who is told first is cut off.
            role.servers.stop().await;
            Ok(())
        }
    }
}

async fn serve(role: &Arc<DbRole>) -> TaskResult {
    let mut state = role.host.control.watch_state();
    state.wait_for(|state| state.sql_databases().next().is_some()).await?;
    let server = Arc::new(start(role).await?);
    // A former life of this task may have left one.
    role.port.keep(Some(Arc::clone(&server)));
    let users = async {
        loop {
            let now = state.borrow_and_update().clone();
            server.speak(now.format);
            server.set_users(users(&now));
            if let Err(error) = state.changed().await {
                return Err(error.into());
            }
        }
    };
    tokio::select! {
        ended = users => ended,
        () = certificate::keep(role, &server) => Ok(()),
    }
}

/// Starts the server. While something else has its port, it tries again.
async fn start(role: &DbRole) -> Result<Server, Box<dyn std::error::Error + Send + Sync>> {
    role.host.data.make_private_dir(SPOOL)?;
    loop {
        let config = ServerConfig {
            listen: crate::url::local_address(&role.host),
            listen_private: crate::url::private_address(&role.host),
            threads: 0,
            node: role.host.id,
            node_name: role.host.name().to_owned(),
            dc: role.host.dc().to_owned(),
            directory: role.storage.directory(StoreKind::Database),
            mesh: Some(role.host.mesh.clone()),
            stream_kind: STREAM_SQL,
            postgres: role.servers.places(),
            postgres_streams: STREAM_POSTGRES,
            spool: role.host.data.join(SPOOL),
            limits: Limits {
                connections: open_files::clients(
                    Limits::default().connections,
                    open_files::limit(),
                ),
                slow_statement: role.host.settings.slow_statement_ms.map(Duration::from_millis),
                ..Limits::default()
            },
        };
        match Server::start(config) {
            Ok(server) => return Ok(server),
            Err(error @ ServerError::Listen { .. }) => {
                role.port.complain(error.to_string());
                tokio::time::sleep(LISTEN_AGAIN).await;
            }
            Err(error) => return Err(error.to_string().into()),
        }
    }
}

/// Whether an app's processes hear of rows by jobs: one may come before the copy nearby has
/// the row that it is about.
fn has_jobs(app: &str, state: &State) -> bool {
    let manifest = state.apps.get(app).and_then(|app| app.manifest());
    manifest.is_some_and(|manifest| manifest.queues().is_some())
}

/// Each database has a user of its own name, who may use that one.
fn users(state: &State) -> Vec<UserRecord> {
    let mut users = Vec::new();
    for database in state.sql_databases() {
        match database.verifier.parse::<ScramVerifier>() {
            Ok(verifier) => users.push(UserRecord {
                name: database.name.clone(),
                verifier,
                databases: Some(vec![database.name.clone()]),
                is_operator: false,
                reads_newest: has_jobs(&database.name, state),
            }),
            Err(error) => {
                tracing::error!(database = database.name, %error, "nobody can log in");
            }
        }
    }
    users
}
