//! The port of this node: open as soon as an app has a cache, whether or not keys are here.

use std::sync::Arc;
use std::time::Duration;

use rung_bundle::{Cache, CacheScope, Eviction};
use rung_cache::Policy;
use rung_control_plane::State;
use rung_host::protocol::STREAM_CACHE;
use rung_proto::soft::CacheStatus;
use rung_proto::{NodeId, Role};
use rung_resp::{AppFigures, AppRecord, Limits, Scope, Server, ServerConfig, ServerError};
use rung_runtime::{Shutdown, TaskResult};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::peers::ClusterPeers;
use crate::{CacheRole, members, messages};

/// How soon a port that is taken is tried again.
const LISTEN_AGAIN: Duration = Duration::from_secs(2);
/// The format of clusters whose nodes take keys from each other.
const MOVES_SINCE: u32 = 6;
/// The format of clusters in which a new owner fetches keys before it serves them.
pub const HANDOVER_SINCE: u32 = 8;
const HANDOVER_POLL: Duration = Duration::from_millis(50);
/// How often a node says what is in its cache.
const TELL: Duration = Duration::from_secs(2);

/// Serves clients until told to stop.
///
/// # Errors
/// When the server cannot be started for a reason that does not pass.
pub async fn run(role: Arc<CacheRole>, mut shutdown: Shutdown) -> TaskResult {
    let result = tokio::select! {
        result = serve(&role) => result,
        () = shutdown.requested() => Ok(()),
    };
    role.port.keep(None);
    result
}

async fn serve(role: &CacheRole) -> TaskResult {
    let mut state = role.host.control.watch_state();
    state.wait_for(|state| state.apps.values().any(|app| app.cache().is_some())).await?;
    let server = Arc::new(start(role).await?);
    loop {
        let now = state.borrow_and_update().clone();
        let directories = members::directories(role.host.id, role.host.dc(), &now);
        if now.format >= HANDOVER_SINCE {
            server.hand_over(&directories, now.index);
        } else if server.directories() != directories {
            let (here, moves) = (Arc::clone(&server), now.format >= MOVES_SINCE);
            // Keys that others have now go there, which may take a while.
            let moving =
                tokio::task::spawn_blocking(move || here.set_directories(&directories, moves));
            until_moved(role, &server, moving, &mut state).await?;
        }
        server.set_apps(apps(&now, memory_for_all(role.host.id, &now)));
        // Nobody finds the server before it knows which keys it has.
        role.port.keep(Some(Arc::clone(&server)));
        tokio::select! {
            biased;
            () = report_holding(role, &server) => state.changed().await?,
            changed = state.changed() => changed?,
        }
    }
}

/// Reports the role as served for as long as this node has keys, so that a drain or the removal
/// of the node waits for the handover.
async fn report_holding(role: &CacheRole, server: &Server) {
    let is_member = server.directories().everywhere.here().is_some();
    while !is_member && server.is_handing_over() {
        tokio::time::sleep(HANDOVER_POLL).await;
    }
    role.host.soft.set_serving(Role::Cache, is_member);
}

/// Waits until keys have gone where they belong, or until they belong elsewhere.
async fn until_moved(
    role: &CacheRole,
    server: &Server,
    mut moving: JoinHandle<()>,
    state: &mut watch::Receiver<Arc<State>>,
) -> TaskResult {
    loop {
        tokio::select! {
            moved = &mut moving => return Ok(moved?),
            changed = state.changed() => changed?,
        }
        let now = state.borrow_and_update().clone();
        if server.directories() != members::directories(role.host.id, role.host.dc(), &now) {
            server.hurry();
            state.mark_changed();
            return Ok(moving.await?);
        }
    }
}

/// Starts the server. While something else has its port, it tries again.
async fn start(role: &CacheRole) -> Result<Server, Box<dyn std::error::Error + Send + Sync>> {
    loop {
        let config = ServerConfig {
            listen: crate::REDIS_PORT.address(&role.host.settings),
            memcached: crate::MEMCACHED_PORT.address(&role.host.settings),
            cluster: crate::CLUSTER_PORT.address(&role.host.settings),
            mesh: Some(role.host.mesh.clone()),
            peers: Some(Arc::new(ClusterPeers(Arc::clone(&role.host)))),
            stream_kind: STREAM_CACHE,
            tell: messages::teller(&role.host),
            threads: 0,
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

/// What the caches of all apps may take on this node: half of the machine's memory if nobody
/// has said how much.
fn memory_for_all(me: NodeId, state: &State) -> u64 {
    let system = rustix::system::sysinfo();
    let half = || system.totalram.saturating_mul(system.mem_unit.into()) / 2;
    state.cache_limits.of(me).unwrap_or_else(half)
}

/// The apps that have a cache, each with a user of its name. Where they ask for more than there
/// is for all of them, each gets its part.
fn apps(state: &State, memory: u64) -> Vec<AppRecord> {
    let wanting = || state.apps.values().filter_map(|app| Some((&app.name, app.cache()?)));
    let wanted: u64 = wanting().map(|(_, (cache, _))| cache.memory_bytes).sum();
    let part = |bytes: u64| {
        let part = u128::from(bytes) * u128::from(memory) / u128::from(wanted.max(memory));
        usize::try_from(part).unwrap_or(usize::MAX)
    };
    let mut apps = Vec::new();
    for (name, (cache, verifier)) in wanting() {
        let policy = match cache.policy {
            Eviction::Default => Policy::Default,
            Eviction::Lru => Policy::Lru,
            Eviction::Lfu => Policy::Lfu,
            Eviction::Fifo => Policy::Fifo,
        };
        match verifier.parse() {
            Ok(verifier) => {
                let memory = part(cache.memory_bytes);
                let scope = scope(cache);
                apps.push(AppRecord { name: name.clone(), verifier, memory, policy, scope });
            }
            Err(error) => tracing::error!(app = name, %error, "nobody can log in"),
        }
    }
    apps
}

/// Among which nodes an app wants its keys.
pub fn scope(cache: Cache) -> Scope {
    match cache.scope {
        CacheScope::DataCenter => Scope::Near,
        CacheScope::Cluster => Scope::Everywhere,
    }
}

/// Tells the other nodes what is in the cache here.
///
/// # Errors
/// None; it ends when it is told to.
pub async fn tell(role: Arc<CacheRole>, mut shutdown: Shutdown) -> TaskResult {
    let mut told = Vec::new();
    loop {
        tokio::select! {
            () = tokio::time::sleep(TELL) => {}
            () = shutdown.requested() => return Ok(()),
        }
        let figures = role.port.server().map(|server| server.figures()).unwrap_or_default();
        let now: Vec<CacheStatus> = figures.iter().map(status).collect();
        if now != told {
            role.host.soft.update(|mine| mine.caches.clone_from(&now));
            told = now;
        }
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
    }
}
