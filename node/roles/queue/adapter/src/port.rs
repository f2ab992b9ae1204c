//! The AMQP port of this node: open as soon as an app has queues, whether or not a copy of
//! their store is here.

use std::sync::Arc;
use std::time::Duration;

use rung_amqp::{Limits, Server, ServerConfig, ServerError, UserRecord};
use rung_control_plane::State;
use rung_control_plane::state::StoreKind;
use rung_host::protocol::STREAM_QUEUE;
use rung_runtime::{Shutdown, TaskResult};

use crate::QueueRole;
use crate::brokers::app_of;

/// How soon a port that is taken is tried again.
const LISTEN_AGAIN: Duration = Duration::from_secs(2);
/// How long what clients said may take to reach a quorum when the node stops.
const FINISH: Duration = Duration::from_secs(5);

/// Serves clients until told to stop.
///
/// # Errors
/// When the server cannot be started for a reason that does not pass.
pub async fn run(role: Arc<QueueRole>, mut shutdown: Shutdown) -> TaskResult {
    tokio::select! {
        result = serve(&role) => result,
        () = shutdown.requested() => {
            if let Some(server) = role.port.keep(None).and_then(Arc::into_inner) {
                server.stop(FINISH).await;
            }
            Ok(())
        }
    }
}

async fn serve(role: &QueueRole) -> TaskResult {
    let mut state = role.host.control.watch_state();
    state.wait_for(|state| state.stores(StoreKind::Queue).next().is_some()).await?;
    let server = Arc::new(start(role).await?);
    // A former life of this task may have left one.
    role.port.keep(Some(Arc::clone(&server)));
    loop {
        server.set_users(users(&state.borrow_and_update().clone()));
        state.changed().await?;
    }
}

/// Starts the server. While something else has its port, it tries again.
async fn start(role: &QueueRole) -> Result<Server, Box<dyn std::error::Error + Send + Sync>> {
    loop {
        let config = ServerConfig {
            listen: crate::AMQP_PORT.address(&role.host.settings),
            threads: 0,
            node: role.host.id,
            directory: role.brokers.directory(),
            mesh: Some(role.host.mesh.clone()),
            stream_kind: STREAM_QUEUE,
            limits: Limits::default(),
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

/// Each app has a user of its name, for the virtual host of that name.
fn users(state: &State) -> Vec<UserRecord> {
    let mut users = Vec::new();
    for store in state.stores(StoreKind::Queue) {
        let name = app_of(&store.name).to_owned();
        match store.verifier.parse() {
            Ok(verifier) => users.push(UserRecord { name, verifier }),
            Err(error) => tracing::error!(app = name, %error, "nobody can log in"),
        }
    }
    users
}
