//! The role `cdn` on a node: a port at which every request is asked about in the cache, the
//! purges, and what `ctl cdn` shows.
//!
//! The cache itself is there on every node, since balancers ask it too.

mod disk;
pub mod files;
mod findings;
mod metrics;
mod purges;
mod stored;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_admin::{Answer, RoleRequest};
use rung_api::endpoints::CdnApi;
use rung_api::{CdnOrder, CdnWanted, Finding};
use rung_cdn::{Cache, CacheConfig};
use rung_control_plane::{State, View};
use rung_host::handle::role::{respond, unknown_request};
use rung_host::machine::limits::Usage;
use rung_host::{Host, NodeRole};
use rung_proto::{Failure, Incarnation, NodeId, Role};
use rung_runtime::{ChildSpec, Shutdown, TaskResult};

use crate::disk::DiskTier;
use crate::files::Files;

/// The share of the machine's memory that responses may take, and its bounds.
const SHARE: u64 = 16;
const LEAST: u64 = 32 << 20;
const MOST: u64 = 1 << 30;

/// A cache for this machine.
pub fn cache() -> Arc<Cache> {
    let machine = rustix::system::sysinfo();
    let memory = machine.totalram.saturating_mul(u64::from(machine.mem_unit));
    Cache::new(CacheConfig { memory: (memory / SHARE).clamp(LEAST, MOST) })
}

/// The edge of a node.
pub struct CdnRole {
    host: Arc<Host>,
    cache: Arc<Cache>,
    disk: DiskTier,
    files: Arc<Files>,
    /// Takes requests while the node has the role.
    port: Arc<dyn NodeRole>,
}

impl CdnRole {
    /// # Errors
    /// When there is one already.
    pub fn new(
        host: &Arc<Host>,
        cache: Arc<Cache>,
        files: Arc<Files>,
        port: Arc<dyn NodeRole>,
    ) -> Result<Arc<Self>, Failure> {
        let own = Arc::clone(&files);
        host.bindings.provide(Role::Cdn, move |process| {
            Vec::from_iter(own.url(process.app, process.instance).map(|url| ("CDN_URL", url)))
        });
        let own = Arc::clone(&files);
        host.leader_requests.retained_files.provide(move |purge| {
            let own = Arc::clone(&own);
            Box::pin(async move { own.retained(&purge).await })
        });
        let disk = DiskTier::new(host, &cache);
        let role = Arc::new(Self { host: Arc::clone(host), cache, disk, files, port });
        stored::serve(&role)?;
        Ok(role)
    }
}

impl CdnRole {
    /// Knows the files of the releases that there are.
    async fn follow_files(self: Arc<Self>, mut shutdown: Shutdown) -> TaskResult {
        let mut state = self.host.control.watch_state();
        loop {
            let now = state.borrow_and_update().clone();
            if self.files.follow(&now) {
                let files = Arc::clone(&self.files);
                // Fails only when the runtime ends.
                let _ = tokio::task::spawn_blocking(move || files.clean()).await;
            }
            tokio::select! {
                _ = state.changed() => {}
                () = shutdown.requested() => return Ok(()),
            }
        }
    }
}

impl NodeRole for CdnRole {
    fn role(&self) -> Role {
        Role::Cdn
    }

    fn tasks(self: Arc<Self>) -> Vec<ChildSpec> {
        Arc::clone(&self.port).tasks()
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        let purges = purges::spec(Arc::clone(&self));
        let files = move |shutdown| Arc::clone(&self).follow_files(shutdown);
        vec![purges.role(Role::Cdn), ChildSpec::task("cdn-files", files).role(Role::Cdn)]
    }

    fn routes_by(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        version: u64,
    ) -> BoxFuture<'_, bool> {
        self.port.routes_by(node, incarnation, version)
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(async move {
            let (mut known, unknown) = (request.clone(), || unknown_request(Role::Cdn, &request));
            // Released versions ignore further segments.
            known.path.truncate(2);
            let CdnApi::ListCdnAssets(it) = known.find(Role::Cdn).ok_or_else(unknown)?;
            let order = if it.order == "top" { CdnOrder::Top } else { CdnOrder::Cold };
            let most = it.count.parse().map_err(|_| unknown())?;
            respond(&it, &stored::everywhere(self, CdnWanted { order, most }).await)
        })
    }

    fn closed_ports(&self) -> Vec<Finding> {
        self.port.closed_ports()
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        self.port.findings(state, view)
    }

    fn live_findings(&self) -> BoxFuture<'_, Vec<Finding>> {
        Box::pin(findings::gather(self))
    }

    fn metrics(&self, out: &mut String) {
        metrics::render(&self.cache.counts(), out);
        self.port.metrics(out);
    }

    fn limits(&self) -> Vec<Usage> {
        self.port.limits()
    }

    fn not_ready(&self) -> Option<String> {
        self.port.not_ready()
    }
}
