//! The apps that have a cache, and their share of this node's memory.

use rung_bundle::{Cache, CacheScope, Eviction};
use rung_cache::Policy;
use rung_cache_server::{AppRecord, Scope};
use rung_control_plane::State;
use rung_proto::NodeId;

/// The memory for all caches on this node. The default is half of the machine's.
fn memory_for_all(me: NodeId, state: &State) -> u64 {
    let system = rustix::system::sysinfo();
    let half = || system.totalram.saturating_mul(system.mem_unit.into()) / 2;
    state.cache_limits.of(me).unwrap_or_else(half)
}

/// Each app has a user of its name. If the apps request more memory than the node has, their
/// limits shrink in proportion.
pub fn records(me: NodeId, state: &State) -> Vec<AppRecord> {
    let memory = memory_for_all(me, state);
    let wanting = || state.apps.values().filter_map(|app| Some((app, app.cache()?)));
    let wanted: u64 = wanting().map(|(_, (cache, _))| cache.memory_bytes).sum();
    let part = |bytes: u64| {
        let part = u128::from(bytes) * u128::from(memory) / u128::from(wanted.max(memory));
        usize::try_from(part).unwrap_or(usize::MAX)
    };
    let mut apps = Vec::new();
    for (app, (cache, verifier)) in wanting() {
        let (name, epoch) = (&app.name, app.cache_epoch.unwrap_or(0));
        let policy = match cache.policy {
            Eviction::Default => Policy::Default,
            Eviction::Lru => Policy::Lru,
            Eviction::Lfu => Policy::Lfu,
            Eviction::Fifo => Policy::Fifo,
            Eviction::NoEviction => Policy::NoEviction,
            Eviction::VolatileLru => Policy::VolatileLru,
        };
        match verifier.parse() {
            Ok(verifier) => {
                let memory = part(cache.memory_bytes);
                let scope = scope(cache);
                apps.push(AppRecord { name: name.clone(), verifier, memory, policy, scope, epoch });
            }
            Err(error) => {
                tracing::error!(app = name, %error,
                    "invalid password verifier; the app cannot log in");
            }
        }
    }
    apps
}

/// The nodes across which an app's keys are distributed.
pub fn scope(cache: Cache) -> Scope {
    match cache.scope {
        CacheScope::DataCenter => Scope::Near,
        CacheScope::Cluster => Scope::Everywhere,
    }
}
