//! Picks the engine for each client.

use std::sync::Arc;

use futures_util::future::join_all;
use rung_db_embedded::forward_cancel;
use rung_db_wire::statistics::count;
use rung_db_wire::{Admitted, Login, Port, Refused, Request, ServerConfig, WireError, WireStream};
use rung_postgres_proxy::PostgresPlaces;
use rung_shard::Directory;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

/// Both engines, and the port that they share.
#[derive(Clone)]
pub struct Engines {
    pub port: Arc<Port>,
    pub embedded: Arc<rung_db_embedded::Shared>,
    pub proxy: Arc<rung_postgres_proxy::Shared>,
}

impl Engines {
    /// `directory` locates the embedded databases, and `postgres` those on PostgreSQL.
    pub fn new(
        config: ServerConfig,
        directory: watch::Receiver<Arc<Directory>>,
        postgres: watch::Receiver<Arc<PostgresPlaces>>,
    ) -> Self {
        let port = Port::new(config);
        let embedded = rung_db_embedded::Shared::new(port.clone(), directory);
        Self { embedded, proxy: rung_postgres_proxy::Shared::new(port.clone(), postgres), port }
    }

    /// Runs the handshake. Returns `None` after a cancel request or a refusal.
    pub(crate) async fn start(
        &self,
        stream: TcpStream,
        require_tls: bool,
    ) -> Result<Option<(Admitted, WireStream)>, WireError> {
        let (mut wire, request) = rung_db_wire::start(&self.port, stream, require_tls).await?;
        let admitted = match request {
            Request::Session(login) => self.admit(login).await,
            Request::Denied(error) => Err(Refused::ByNode(error)),
            Request::Cancel { process, secret } => {
                self.cancel(process, secret).await;
                // It waits for the end, which TLS has a message for.
                wire.close().await;
                return Ok(None);
            }
        };
        let refusal = match admitted {
            Ok((session, greeting)) => {
                wire.output.extend_from_slice(&greeting);
                wire.flush().await?;
                count(&self.port.statistics.counters.connections);
                return Ok(Some((session, wire)));
            }
            Err(Refused::ByServer(message)) => message,
            Err(Refused::ByNode(error)) => rung_db_wire::fatal(&error),
        };
        wire.output.extend_from_slice(&refusal);
        wire.close().await;
        Ok(None)
    }

    async fn admit(&self, login: Login) -> Result<(Admitted, bytes::BytesMut), Refused> {
        let (database, mut postgres) = (login.database.clone(), self.proxy.postgres.clone());
        if login.user.is_of(&database) {
            self.wait_for_place(&database).await;
        }
        // The embedded engine has no privileges, so a further login must never reach it.
        if login.further.is_some() || postgres.borrow().contains_key(&database) {
            return rung_postgres_proxy::admit(self.proxy.clone(), login).await;
        }
        let moved = Box::pin(async move {
            if postgres.wait_for(|all| all.contains_key(&database)).await.is_err() {
                std::future::pending::<()>().await;
            }
        });
        rung_db_embedded::admit(self.embedded.clone(), login, moved).map_err(Refused::ByNode)
    }

    /// A node that has just started knows users before it knows where their databases are. During
    /// the switch to PostgreSQL, the engine is not known either.
    async fn wait_for_place(&self, database: &str) {
        let (mut here, mut servers) =
            (self.embedded.directory.clone(), self.proxy.postgres.clone());
        let is_known = async {
            tokio::select! {
                Ok(_) = here.wait_for(|all| all.databases.get(database).is_some_and(|it| !it.is_paused)) => {}
                Ok(_) = servers.wait_for(|all| all.contains_key(database)) => {}
                else => {}
            }
        };
        // The rest of the time is for the server.
        let _ = timeout(self.port.config.limits.startup / 4, is_known).await;
    }

    /// Cancels what a connection does, here or on the node that it is on.
    async fn cancel(&self, process: i32, secret: i32) {
        if !self.port.cancel_here(process, secret) {
            let config = &self.port.config;
            let mut nodes = self.embedded.directory.borrow().nodes.clone();
            nodes.retain(|it| *it != config.node && Port::may_have_issued(*it, process, secret));
            join_all(nodes.into_iter().map(|it| forward_cancel(config, it, process, secret))).await;
        }
    }
}
