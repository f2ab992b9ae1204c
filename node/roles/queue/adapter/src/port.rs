//! The actor that owns this node's AMQP server. The port opens as soon as any app has queues,
//! whether or not a replica of their store is here.

use std::sync::Arc;
use std::time::Duration;

use rung_amqp::{Limits, Server, ServerConfig, ServerError, UserRecord};
use rung_api::soft::InstanceState;
use rung_control_plane::State;
use rung_control_plane::state::StoreKind;
use rung_host::cluster::protocol::STREAM_QUEUE;
use rung_host::machine::limits::NodeLimits;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use crate::QueueRole;
use crate::brokers::app_of;

/// How soon a port that is in use is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long the clients' last requests may take to reach a quorum when the server stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The same after a crash, when new clients are waiting for the next server.
const CRASH_STOP_TIMEOUT: Duration = Duration::from_secs(1);

enum AmqpMessage {
    /// The control state has changed, or a retry is due.
    Reconcile,
}

struct AmqpPort {
    role: Arc<QueueRole>,
    retry: Timer,
}

pub fn spec(role: Arc<QueueRole>) -> ChildSpec {
    ChildSpec::actor("amqp", move |cx| {
        cx.watch(role.host.control.watch_state(), || AmqpMessage::Reconcile);
        cx.notify(AmqpMessage::Reconcile);
        AmqpPort { role: Arc::clone(&role), retry: cx.timer(|| AmqpMessage::Reconcile) }
    })
}

pub fn max_connections(limits: &NodeLimits) -> usize {
    limits.store_connections(Limits::default().connections)
}

impl Actor for AmqpPort {
    type Message = AmqpMessage;

    async fn handle(
        &mut self,
        AmqpMessage::Reconcile: AmqpMessage,
        _: &Context<AmqpMessage>,
    ) -> TaskResult {
        let (state, port) = (self.role.host.control.state(), &self.role.port);
        if let Some(server) = port.server() {
            server.set_users(users(&state));
        } else if state.active_stores(StoreKind::Queue).next().is_none() {
            port.keep(None);
        } else if !self.retry.is_set() {
            match Server::start(config(&self.role), users(&state)) {
                Ok(server) => {
                    let server = Arc::new(server);
                    port.keep(Some(Arc::clone(&server)));
                    hold_draining_workers(&self.role, &server);
                }
                Err(ServerError::Listen { address, source }) => {
                    port.report_closed(address, source.to_string()).await;
                    self.retry.set(RETRY_DELAY);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, cx: &Context<AmqpMessage>) {
        if let Some(server) = self.role.port.take().await {
            server.stop(if cx.is_stopping() { STOP_TIMEOUT } else { CRASH_STOP_TIMEOUT }).await;
        }
    }
}

/// A server that replaces a crashed one must not resume deliveries to workers that are stopping.
fn hold_draining_workers(role: &QueueRole, server: &Server) {
    let mine = role.host.soft.mine();
    let workers = mine.instances.iter().filter(|it| it.process.is_some());
    workers.filter(|it| it.state == InstanceState::Draining).for_each(|it| server.hold(it.id));
}

fn config(role: &QueueRole) -> ServerConfig {
    ServerConfig {
        listen: crate::AMQP_PORT.address(&role.host.settings),
        threads: role.host.limits.data_threads,
        node: role.host.id,
        directory: role.brokers.directory(),
        mesh: Some(role.host.mesh.clone()),
        stream_kind: STREAM_QUEUE,
        limits: Limits { connections: max_connections(&role.host.limits), ..Limits::default() },
    }
}

/// Each app has a user of its name, for the virtual host of that name.
fn users(state: &State) -> Vec<UserRecord> {
    let mut users = Vec::new();
    for store in state.active_stores(StoreKind::Queue) {
        let name = app_of(&store.name).to_owned();
        match store.verifier.parse() {
            Ok(verifier) => users.push(UserRecord { name, verifier }),
            Err(error) => {
                tracing::error!(app = name, %error,
                    "invalid password verifier; the app cannot log in");
            }
        }
    }
    users
}
