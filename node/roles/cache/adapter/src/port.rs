//! The actor that owns this node's cache server. The ports open as soon as any app has a cache,
//! whether or not this node has keys.
//!
//! If it crashes, the server is dropped with its keys, as in a restart of the node.

use std::sync::Arc;
use std::time::Duration;

use rung_api::soft::CacheStatus;
use rung_cache_server::{AppFigures, Limits, Server, ServerConfig, ServerError};
use rung_control_plane::state::AppRecord;
use rung_host::cluster::protocol::STREAM_CACHE;
use rung_host::cluster::soft_state::Urgency;
use rung_host::machine::limits::NodeLimits;
use rung_proto::Role;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, Timer};

use crate::peers::ClusterPeers;
use crate::{CacheRole, messages, slots};

/// How soon a port that is in use is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const SLOTS_STOP_TIMEOUT: Duration = Duration::from_secs(3);

enum CacheMessage {
    /// The control state has changed, or a retry is due.
    Listen,
    ReportDue,
}

struct CachePort {
    role: Arc<CacheRole>,
    retry: Timer,
    /// The slot owner, which publishes the server in `role.port` once it knows its slots.
    slots: Option<Child>,
}

pub fn spec(role: Arc<CacheRole>) -> ChildSpec {
    ChildSpec::actor("cache", move |cx| {
        cx.watch(role.host.control.watch_state(), || CacheMessage::Listen);
        cx.notify(CacheMessage::Listen);
        cx.every(REPORT_INTERVAL, || CacheMessage::ReportDue);
        let retry = cx.timer(|| CacheMessage::Listen);
        CachePort { role: Arc::clone(&role), retry, slots: None }
    })
}

pub fn max_connections(limits: &NodeLimits) -> usize {
    limits.store_connections(Limits::default().connections)
}

impl Actor for CachePort {
    type Message = CacheMessage;

    async fn handle(&mut self, message: CacheMessage, cx: &Context<CacheMessage>) -> TaskResult {
        match message {
            CacheMessage::Listen => self.listen(cx).await?,
            CacheMessage::ReportDue => {
                let figures = self.role.port.server().map(|server| server.figures());
                let caches = figures.iter().flatten().map(status).collect();
                self.role.host.soft.report(Urgency::Batched, |mine| mine.caches = caches);
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<CacheMessage>) {
        if let Some(slots) = self.slots.take() {
            slots.stop(SLOTS_STOP_TIMEOUT).await;
            let server = self.role.port.take().await;
            // Dropping it joins its threads and frees its keys.
            let _ = tokio::task::spawn_blocking(move || drop(server)).await;
        }
        self.role.host.soft.set_serving(Role::Cache, false);
        self.role.host.soft.update(|mine| mine.caches.clear());
    }
}

impl CachePort {
    async fn listen(&mut self, cx: &Context<CacheMessage>) -> Result<(), ServerError> {
        if self.slots.is_some() || self.retry.is_set() {
            return Ok(());
        }
        if !self.role.host.control.state().apps.values().any(needs_cache) {
            self.role.port.keep(None);
            return Ok(());
        }
        match Server::start(config(&self.role)) {
            Ok(server) => {
                self.slots = Some(cx.child(slots::spec(Arc::clone(&self.role), Arc::new(server))));
            }
            Err(ServerError::Listen { address, source }) => {
                self.role.port.report_closed(address, source.to_string()).await;
                self.retry.set(RETRY_DELAY);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Includes a release that is being deployed or rolled back to, whose processes need the address.
fn needs_cache(app: &AppRecord) -> bool {
    let targets = app.targets.values().filter_map(|number| app.releases.get(number));
    let mut incoming = targets.chain(app.releases.values().next_back());
    app.cache().is_some() || incoming.any(|release| release.manifest.uses(Role::Cache))
}

fn config(role: &CacheRole) -> ServerConfig {
    ServerConfig {
        listen: crate::REDIS_PORT.address(&role.host.settings),
        memcached: crate::MEMCACHED_PORT.address(&role.host.settings),
        cluster: crate::CLUSTER_PORT.address(&role.host.settings),
        mesh: Some(role.host.mesh.clone()),
        peers: Some(Arc::new(ClusterPeers(Arc::clone(&role.host)))),
        stream_kind: STREAM_CACHE,
        tell: messages::teller(&role.host),
        // Clients run on the same machine. With a thread per CPU, a thread that one of them
        // preempts stalls its connections for a whole time slice.
        threads: role.host.limits.threads_or(|cpus| cpus.div_ceil(2)),
        limits: Limits { connections: max_connections(&role.host.limits), ..Limits::default() },
    }
}

/// What a node says of an app's cache.
pub fn status(figures: &AppFigures) -> CacheStatus {
    CacheStatus {
        app: figures.app.clone(),
        keys: figures.keys as u64,
        bytes: figures.bytes as u64,
        limit: figures.limit as u64,
        hits: figures.store.hits,
        misses: figures.store.misses,
        evicted: figures.store.evicted,
        expired: figures.store.expired,
        evicted_without_ttl: Some(figures.store.evicted_without_ttl).filter(|keys| *keys > 0),
        needs_one_node: figures.needs_one_node,
    }
}
