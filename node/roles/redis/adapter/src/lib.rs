//! The role `redis` on a node: the key spaces of the local replicas, the port for this node's apps,
//! and the requests of `ctl redis`. `rung_storage` manages the stores themselves.

// Optimized builds prove `Send` through a shard, down to the syntax trees of its statements.
#![recursion_limit = "256"]

mod backlog;
mod keyspaces;
mod loading;
mod reports;
mod requests;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_api::Finding;
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::STREAM_REDIS;
use rung_host::machine::limits::Usage;
use rung_host::{Host, NodeRole, Port, PortSpec};
use rung_proto::{Failure, Role};
use rung_redis::Server;
use rung_runtime::ChildSpec;
use rung_storage::Storage;

/// The cache has 6379 and 6380.
const REDIS_PORT: PortSpec = PortSpec::loopback(6381);

/// The durable Redis of a node.
pub struct RedisRole {
    host: Arc<Host>,
    storage: Storage,
    /// Holds the server, which serves other nodes even while the port is in use.
    server: Port<Server>,
    /// Holds only whether the port is open, or why it is not.
    port: Port<()>,
}

impl RedisRole {
    /// # Errors
    /// When there is one already.
    pub fn new(host: &Arc<Host>, storage: &Storage) -> Result<Arc<Self>, Failure> {
        let role = Arc::new(Self {
            host: Arc::clone(host),
            storage: storage.clone(),
            server: Port::new(Role::Redis),
            port: Port::new(Role::Redis),
        });
        let here = Arc::clone(&role);
        host.serve_streams(STREAM_REDIS, move |_, header, stream| {
            // Otherwise the stream is closed, and the peer retries.
            if let Some(server) = here.server.server() {
                server.serve_stream(&header, stream);
            }
        })?;
        host.offers.client_ports.register(&role.port, REDIS_PORT.address(&host.settings));
        let here = Arc::clone(&role);
        host.bindings.provide(Role::Redis, move |process| {
            let login = process.password.zip(process.address);
            let url = login.map(|(it, at)| requests::url(&here, process.app, it, at));
            Vec::from_iter(url.map(|url| ("REDIS_URL", url)))
        });
        Ok(role)
    }
}

impl NodeRole for RedisRole {
    fn role(&self) -> Role {
        Role::Redis
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        let backlogs = backlog::spec(&self);
        vec![keyspaces::spec(self).role(Role::Redis), backlogs]
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(requests::answer(self, request))
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        vec![REDIS_PORT.address(&self.host.settings)]
    }

    fn closed_ports(&self) -> Vec<Finding> {
        self.port.findings()
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        let mut findings = rung_storage::findings::stores(StoreKind::Redis, state, view);
        findings.extend(reports::findings(state, view));
        findings
    }

    fn limits(&self) -> Vec<Usage> {
        Vec::from_iter(self.server.server().map(|server| server.connections()))
    }

    fn metrics(&self, out: &mut String) {
        reports::metrics(&self.host.soft.mine().redis, out);
    }
}
