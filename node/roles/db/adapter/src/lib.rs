//! The role `db` on a node: the SQL port, open as soon as there is a database, whether or
//! not a copy is here, and what `ctl` asks of databases. The copies themselves are in the
//! care of `rung_storage` and `rung_postgres_replicas`.

// Optimized builds prove `Send` through a shard, down to the syntax trees of its statements.
#![recursion_limit = "256"]

mod app_metrics;
mod backlog;
mod blockers;
mod certificate;
mod dumps;
mod metrics;
mod move_check;
mod pooling;
mod port;
mod rebalance;
mod requests;
mod session_findings;
mod shard_findings;
mod shards;
mod terminate;
mod top;
mod url;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_admin::{Answer, RoleRequest};
use rung_api::soft::CopyStatus;
use rung_api::{Finding, Severity, Status};
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_db::Server;
use rung_host::cluster::protocol::{STREAM_POSTGRES, STREAM_SQL, service};
use rung_host::machine::limits::{Usage, store_usage};
use rung_host::machine::open_files;
use rung_host::{Host, NodeRole, Port, finding};
use rung_postgres_replicas::{Replicas, import};
use rung_proto::run::RunKind;
use rung_proto::{Failure, Role, encoding};
use rung_runtime::{ChildSpec, service as handler};
use rung_storage::Storage;
use rung_storage::usage::{self, Measurement, PostgresUsage};
use rung_transport::IncomingCall;
use tokio::sync::watch;

use crate::certificate::Shown;

/// A peer that knows of no server here opened a stream for statements.
const CODE_NOT_SERVED: u32 = 1;

/// The databases of a node.
pub struct DbRole {
    host: Arc<Host>,
    storage: Storage,
    port: Port<Server>,
    /// Whose certificate clients see.
    shown: watch::Sender<Shown>,
    postgres: Replicas,
    app_metrics: app_metrics::Kept,
}

impl DbRole {
    /// # Errors
    /// When there is one already.
    pub fn new(host: &Arc<Host>, storage: &Storage) -> Result<Arc<Self>, Failure> {
        let role = Arc::new(Self {
            host: Arc::clone(host),
            storage: storage.clone(),
            port: Port::new(Role::Db),
            shown: watch::Sender::new(Shown::Nothing),
            postgres: Replicas::new(host, storage)?,
            app_metrics: app_metrics::Kept::default(),
        });
        let here = Arc::clone(&role);
        host.serve_streams(STREAM_SQL, move |peer, header, mut stream| match here.port.server() {
            Some(server) => server.serve_stream(peer, header, stream),
            None => stream.abort(CODE_NOT_SERVED),
        })?;
        let here = Arc::clone(&role);
        host.serve_streams(STREAM_POSTGRES, move |_, header, mut stream| {
            match here.port.server() {
                Some(server) => server.serve_postgres_stream(header, stream),
                None => stream.abort(CODE_NOT_SERVED),
            }
        })?;
        let here = Arc::clone(&role);
        host.serve_calls(
            service::DATABASE_TOP,
            "database-top",
            handler(move |call: IncomingCall| {
                let (here, most) = (Arc::clone(&here), top::wanted(&call.body));
                async move { Ok(Bytes::from(encoding::encode(&top::here(&here, most).await))) }
            }),
        )?;
        dumps::serve(&role)?;
        terminate::serve(&role)?;
        host.offers.client_ports.register(&role.port, url::local_address(host));
        let state = host.control.watch_state();
        host.bindings.provide(Role::Db, move |process| {
            let Some((password, sql)) = process.password.zip(process.address) else {
                return Vec::new();
            };
            let is_release = state
                .borrow()
                .active_runs()
                .any(|run| run.id == process.instance && run.kind == RunKind::Release);
            let login = process.login.filter(|_| !is_release || process.is_attached);
            let login = login.unwrap_or((process.app, password));
            let (mut url, replica_url) = url::urls(process.app, login, sql);
            if state.borrow().reads_locally(process.instance) {
                url += "?options=-c%20rung.read%3Dsession";
            }
            vec![("DATABASE_URL", url), ("DATABASE_REPLICA_URL", replica_url)]
        });
        Ok(role)
    }
}

impl PostgresUsage for DbRole {
    fn measure<'a>(&'a self, replica: &'a CopyStatus) -> BoxFuture<'a, Option<Measurement>> {
        Box::pin(self.postgres.measure(replica))
    }

    fn busy_databases(&self) -> Vec<String> {
        self.port.server().map(|server| server.proxy.busy_databases()).unwrap_or_default()
    }
}

impl NodeRole for DbRole {
    fn role(&self) -> Role {
        Role::Db
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        // They stop in reverse order, so clients are notified before their servers stop.
        let actors = [
            self.postgres.actor(),
            self.postgres.upgrade_actor(),
            import::spec(&self.postgres),
            port::spec(&self),
            pooling::spec(&self),
            rebalance::spec(&self),
        ];
        let usage = usage::spec(&self.storage, Arc::<Self>::clone(&self));
        let metrics = app_metrics::spec(&self).never_give_up();
        let observers = [metrics, usage, backlog::spec(&self), blockers::spec(&self)];
        actors.map(|actor| actor.role(Role::Db)).into_iter().chain(observers).collect()
    }

    fn retire(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.postgres.retire())
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(requests::answer(self, request))
    }

    fn status(&self, state: &State, view: &View, status: &mut Status) {
        for kind in [StoreKind::Database, StoreKind::Postgres] {
            status.db.extend(rung_storage::status::shards(kind, state, view));
        }
        status.db.sort_by(|a, b| (&a.database, a.shard).cmp(&(&b.database, b.shard)));
        status.warnings.extend(rung_storage::status::warnings(state, view));
        status.warnings.extend(import::findings(state).into_iter().map(|it| it.message));
        status.warnings.extend(pooling::unused_replica_reads(state));
        status.failures.extend(session_findings::blockers(view));
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        std::iter::once(url::local_address(&self.host))
            .chain(url::private_address(&self.host))
            .collect()
    }

    fn closed_ports(&self) -> Vec<Finding> {
        self.port.findings()
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        let mut findings = rung_storage::findings::stores(StoreKind::Database, state, view);
        findings.extend(rung_storage::findings::stores(StoreKind::Postgres, state, view));
        findings.extend(rung_postgres_replicas::findings(state, view));
        findings.extend(import::findings(state));
        findings.extend(shard_findings::findings(state, view));
        findings.extend(
            self.port.server().iter().flat_map(|it| pooling::pinned(self.host.name(), state, it)),
        );
        findings.extend(few_files(self.host.name(), open_files::limit()));
        findings
    }

    fn live_findings(&self) -> BoxFuture<'_, Vec<Finding>> {
        Box::pin(async {
            let policies = rung_postgres_replicas::roles::findings(&self.postgres);
            let (sessions, policies) = tokio::join!(session_findings::findings(self), policies);
            [sessions, policies].concat()
        })
    }

    /// Also publishes the use of sessions, which changes as often.
    fn limits(&self) -> Vec<Usage> {
        let Some(server) = self.port.server() else { return Vec::new() };
        let refused = server.statistics().counters().connections_refused;
        let max = port::max_connections(&self.host.limits);
        let mut all = vec![store_usage("db-connections", server.port.connections(), max, refused)];
        let state = self.host.control.state();
        all.extend(pooling::usage(&state, &server));
        let sessions = pooling::autoscaled_sessions(&state, &server);
        self.host.soft.update(|mine| mine.sessions = sessions);
        all
    }

    fn metrics(&self, out: &mut String) {
        if let Some(server) = self.port.server() {
            metrics::clients(&server, out);
        }
        rung_storage::metrics::copies(&self.storage, out);
        app_metrics::write(&self.app_metrics, out);
    }
}

/// A limit of open files that keeps clients out.
fn few_files(name: &str, limit: u64) -> Option<Finding> {
    let wanted = rung_db::Limits::default().connections;
    let clients = open_files::clients(wanted, limit);
    (clients < wanted).then(|| {
        finding(
            Severity::Warning,
            "files",
            format!(
                "{name} has an open file limit of {limit}, which lowers its database connection \
                 limit from {wanted} to {clients}"
            ),
            "raise the hard limit of open files (LimitNOFILE of the unit, ulimit -Hn)",
        )
        .on_node(name)
    })
}
