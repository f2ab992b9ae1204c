//! The role `cache` on a node: the port for the apps of this node, which nodes have which keys,
//! and what `ctl` asks of caches. What an app keeps in it is on no disk.

mod apps;
mod drain;
mod members;
mod messages;
mod metrics;
mod peers;
mod port;
mod requests;
mod slots;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_admin::{Answer, RoleRequest};
use rung_api::{Finding, Severity};
use rung_cache_server::{CODE_REFUSED, Server};
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::{STREAM_CACHE, service};
use rung_host::machine::limits::{Usage, store_usage};
use rung_host::{Host, MEMCACHED_PORT, NodeRole, Port, PortSpec, finding};
use rung_proto::{Failure, Role};
use rung_runtime::{ChildSpec, TaskSet};

const REDIS_PORT: PortSpec = PortSpec::loopback(6379);
/// For clients that expect Redis Cluster.
const CLUSTER_PORT: PortSpec = PortSpec::loopback(6380);

/// How long a peer waits for the server of a node that was given the role as it started.
const START: Duration = Duration::from_secs(6);
/// With a smaller part of requests that hit, among so many, the cache is of little use.
const FEW_HITS: u64 = 20;
const MANY_REQUESTS: u64 = 10_000;

/// The caches of a node.
pub struct CacheRole {
    host: Arc<Host>,
    port: Port<Server>,
}

impl CacheRole {
    /// # Errors
    /// When there is one already.
    pub fn new(host: &Arc<Host>) -> Result<Arc<Self>, Failure> {
        let role = Arc::new(Self { host: Arc::clone(host), port: Port::new(Role::Cache) });
        let here = Arc::clone(&role);
        let waiting = TaskSet::new();
        host.serve_streams(STREAM_CACHE, move |_, header, mut stream| {
            if let Some(server) = here.port.server() {
                return server.serve_stream(&header, stream);
            }
            if here.port.problem().is_some() {
                // Handovers between other nodes need not wait for this one.
                return stream.abort(CODE_REFUSED);
            }
            let here = Arc::clone(&here);
            waiting.spawn(async move {
                match here.port.coming(START).await {
                    Some(server) => server.serve_stream(&header, stream),
                    None => stream.abort(CODE_REFUSED),
                }
            });
        })?;
        let here = Arc::clone(&role);
        host.serve_calls(service::CACHE_MESSAGE, "cache-message", messages::handler(here))?;
        host.offers.client_ports.register(&role.port, REDIS_PORT.address(&host.settings));
        let here = Arc::clone(&role);
        host.bindings.provide(Role::Cache, move |process| {
            let Some((password, address)) = process.password.zip(process.address) else {
                return Vec::new();
            };
            vec![("CACHE_URL", requests::url(&here, process.app, password, address))]
        });
        Ok(role)
    }
}

impl NodeRole for CacheRole {
    fn role(&self) -> Role {
        Role::Cache
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        vec![port::spec(self).role(Role::Cache)]
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(requests::answer(self, request))
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        [REDIS_PORT, CLUSTER_PORT, MEMCACHED_PORT].map(|it| it.address(&self.host.settings)).into()
    }

    fn closed_ports(&self) -> Vec<Finding> {
        self.port.findings()
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        let mut findings = Vec::new();
        if state.apps.values().any(|app| app.cache().is_some())
            && state.role(Role::Cache).owners.is_empty()
        {
            let what = "no node has the role cache, so the apps' cache commands are blocked";
            let next = "`ctl role add NODE cache`";
            findings.push(finding(Severity::Problem, "cache", what.to_owned(), next));
        }
        for (app, percent) in members::rarely_hit(view, FEW_HITS, MANY_REQUESTS) {
            let what = format!("the cache hit rate of {app} is only {percent}%");
            let next = "use longer TTLs, or raise memory in [cache] of its rung.toml";
            findings.push(finding(Severity::Warning, "cache", what, next).of_app(&app));
        }
        for (app, node, taken, free) in members::almost_full(state, view) {
            let node = state.node_name(node);
            let what = format!(
                "{app}'s keys use {taken}% of their memory limit on {node}, but {free}% should be \
                 free"
            );
            let next = "raise memory in [cache] of its rung.toml, or distribute the keys across \
                        more nodes: `ctl scale cache`";
            findings.push(finding(Severity::Warning, "cache", what, next).of_app(app));
        }
        for (app, keys) in members::evicted_without_ttl(state, view) {
            let noun = if keys == 1 { "key" } else { "keys" };
            let what = format!("{app}'s cache has evicted {keys} {noun} that had no TTL");
            let next = "if they were jobs or sessions, add [redis] to its rung.toml and store them \
                        at REDIS_URL, which never evicts; otherwise give them a TTL";
            findings.push(finding(Severity::Warning, "cache", what, next).of_app(app));
        }
        findings
    }

    fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(drain::run(self))
    }

    fn limits(&self) -> Vec<Usage> {
        let Some(server) = self.port.server() else { return Vec::new() };
        let refused = server.connections_refused();
        let max = port::max_connections(&self.host.limits);
        vec![store_usage("cache-connections", server.connections(), max, refused)]
    }

    fn metrics(&self, out: &mut String) {
        if let Some(server) = self.port.server() {
            metrics::write(&server, out);
        }
    }
}
