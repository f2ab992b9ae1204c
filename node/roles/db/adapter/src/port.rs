//! The SQL port of this node: open as soon as there is a database, whether or not
//! a copy is here.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rung_api::RoleAccess;
use rung_control_plane::State;
use rung_control_plane::queries::passwords;
use rung_control_plane::state::StoreKind;
use rung_db::{
    Engines, FurtherLogin, FurtherLogins, Limits, ScramVerifier, Server, ServerConfig, ServerError,
    UserRecord,
};
use rung_host::cluster::protocol::{STREAM_POSTGRES, STREAM_SQL};
use rung_host::machine::limits::NodeLimits;
use rung_host::machine::open_files;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, Timer};

use crate::DbRole;
use crate::certificate::{self};

/// How soon a port that is taken is tried again.
const LISTEN_AGAIN: Duration = Duration::from_secs(2);
/// How long statements may take to end when the node stops.
const FINISH: Duration = Duration::from_secs(5);
/// Where results go that do not fit into memory, under the data directory.
const SPOOL: &str = "db-spool";

/// The actor that owns the SQL server. Sessions run on the server's own threads.
pub fn spec(role: &Arc<DbRole>) -> ChildSpec {
    let role = Arc::clone(role);
    ChildSpec::actor("sql", move |cx| {
        cx.watch(role.host.control.watch_state(), || PortMessage::Reconcile);
        cx.notify(PortMessage::Reconcile);
        let retry = cx.timer(|| PortMessage::Reconcile);
        SqlPort { role: Arc::clone(&role), server: None, certificate: None, retry }
    })
}

enum PortMessage {
    Reconcile,
}

struct SqlPort {
    role: Arc<DbRole>,
    server: Option<Arc<Server>>,
    certificate: Option<Child>,
    /// Set while another process has the port.
    retry: Timer,
}

pub fn max_connections(limits: &NodeLimits) -> usize {
    open_files::clients(limits.store_connections(Limits::default().connections), limits.open_files)
}

impl Actor for SqlPort {
    type Message = PortMessage;

    async fn handle(
        &mut self,
        PortMessage::Reconcile: PortMessage,
        cx: &Context<PortMessage>,
    ) -> TaskResult {
        let has_databases = self.role.host.control.state().sql_databases().next().is_some();
        if self.server.is_none() && has_databases && !self.retry.is_set() {
            self.listen(cx).await?;
        }
        if let Some(server) = &self.server {
            configure(server, &self.role.host.control.state());
        } else if !has_databases {
            self.role.port.keep(None);
        }
        Ok(())
    }

    /// Releases the port, which a successor needs.
    async fn stopping(&mut self, _: &Context<PortMessage>) {
        self.role.port.keep(None);
        if let Some(certificate) = self.certificate.take() {
            certificate.stop(FINISH).await;
        }
        // If a request still uses the server, the server stops when that request ends.
        if let Some(server) = self.server.take().and_then(Arc::into_inner) {
            server.stop(FINISH).await;
        }
    }
}

impl SqlPort {
    async fn listen(&mut self, cx: &Context<PortMessage>) -> TaskResult {
        let (role, data) = (&self.role, Arc::clone(&self.role.host.data));
        rung_storage::blocking(move || data.make_private_dir(SPOOL)).await?;
        let config = ServerConfig {
            listen: crate::url::local_address(&role.host),
            listen_private: crate::url::private_address(&role.host),
            threads: role.host.limits.data_threads,
            node: role.host.id,
            node_name: role.host.name().to_owned(),
            dc: role.host.dc().to_owned(),
            mesh: Some(role.host.mesh.clone()),
            stream_kind: STREAM_SQL,
            postgres_streams: STREAM_POSTGRES,
            spool: role.host.data.join(SPOOL),
            limits: Limits {
                connections: max_connections(&role.host.limits),
                slow_statement: role.host.settings.slow_statement_ms.map(Duration::from_millis),
                ..Limits::default()
            },
        };
        let state = role.host.control.state();
        let directory = role.storage.directory(StoreKind::Database);
        let engines = Engines::new(config, directory, role.postgres.places());
        match Server::start(engines, &|server| configure(server, &state)).map(Arc::new) {
            Ok(server) => {
                role.port.keep(Some(Arc::clone(&server)));
                self.certificate = Some(cx.child(certificate::spec(role, &server)));
                self.server = Some(server);
            }
            Err(ServerError::Listen { address, source }) => {
                role.port.report_closed(address, source.to_string()).await;
                self.retry.set(LISTEN_AGAIN);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

fn configure(server: &Server, state: &State) {
    server.proxy.set_pool_sizes(crate::pooling::sizes(state));
    server.port.set_imports(imports(state));
    server.set_users(users(state));
    server.port.set_further_logins(further_logins(state));
}

fn further_logins(state: &State) -> FurtherLogins {
    let mut all = FurtherLogins::new();
    for database in state.stores(StoreKind::Postgres).filter(|it| !it.is_inactive()) {
        let logins = &database.postgres.logins;
        let apps = if logins.is_empty() { None } else { state.app_logins(&database.name) };
        let share = crate::pooling::max_connections(database) / 2;
        for (name, login) in logins {
            let Ok(verifier) = login.verifier.parse() else { continue };
            let user = Arc::new(UserRecord {
                name: name.clone(),
                verifier,
                databases: Some(vec![database.name.clone()]),
                is_operator: false,
                read_level: read_level(&database.name, state),
            });
            let password_ids = passwords::ids(&login.verifier).map(str::to_owned).collect();
            let further = FurtherLogin {
                user,
                password_ids,
                timeout_ms: login.limits.timeout_ms.filter(|it| *it > 0),
                max_connections: login.limits.connections.filter(|it| *it > 0),
                shared_connections: apps
                    .clone()
                    .filter(|it| !it.contains(name))
                    .map(|it| (share, it)),
            };
            all.insert((database.name.clone(), name.clone()), further);
        }
    }
    all
}

fn imports(state: &State) -> HashMap<String, Vec<String>> {
    let copies = state.stores(StoreKind::Postgres).filter(|it| it.is_importing()).map(|copy| {
        let readers =
            copy.postgres.logins.iter().filter(|(_, it)| it.access == RoleAccess::ReadOnly);
        (copy.name.clone(), readers.map(|(name, _)| name.clone()).collect())
    });
    copies.collect()
}

fn read_level(database: &str, state: &State) -> &'static str {
    state.apps.get(database).map_or("current", |app| app.consistency().name())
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
                read_level: read_level(&database.name, state),
            }),
            Err(error) => {
                tracing::error!(database = database.name, %error, "clients cannot log in");
            }
        }
    }
    users
}
