//! Opens the cache's disk tier, and serves from it once this node knows the purges that it missed.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use rung_cdn::{Cache, DiskConfig, Policy, PurgePosition};
use rung_control_plane::state::{AppRecord, State};
use rung_host::Host;
use tokio::sync::OnceCell;

/// In the data directory.
const DIRECTORY: &str = "cdn";

/// It outlives restarts of the purge actor, so the directory is opened only once.
pub struct DiskTier {
    host: Arc<Host>,
    cache: Arc<Cache>,
    opened: OnceCell<PurgePosition>,
}

impl DiskTier {
    pub fn new(host: &Arc<Host>, cache: &Arc<Cache>) -> DiskTier {
        if host.settings.cdn_disk_bytes != Some(0) {
            cache.expect_disk();
        }
        DiskTier { host: Arc::clone(host), cache: Arc::clone(cache), opened: OnceCell::new() }
    }

    /// Returns the last purge that was applied to the files before this process started.
    pub async fn open(&self) -> PurgePosition {
        let open = || async {
            let directory = self.host.data.join(DIRECTORY);
            let config = DiskConfig { directory, max_bytes: self.host.settings.cdn_disk_bytes };
            let cache = Arc::clone(&self.cache);
            // Fails only when the runtime ends.
            tokio::task::spawn_blocking(move || open(&cache, config)).await.unwrap_or_default()
        };
        *self.opened.get_or_init(open).await
    }

    /// Whether `state` includes this start of the node, and so every purge issued before it.
    pub fn is_current(&self, state: &State) -> bool {
        self.host.is_current(state)
    }

    /// Call it after applying the purges of a current `state`. Drops the responses of removed apps,
    /// for which clusters before format 11 issue no purge, and of apps whose policy has changed.
    /// `apps` are those of the previous call.
    pub fn follow(&self, state: &State, apps: &mut Option<BTreeMap<String, Policy>>) {
        let policy =
            |app: &AppRecord| Policy::of(app.manifest().is_some_and(|it| it.cdn.is_some()));
        let policy_of = |name: &str| state.apps.get(name).map(policy);
        match apps {
            Some(known) if known.iter().all(|(name, it)| policy_of(name) == Some(*it)) => {
                if known.len() == state.apps.len() {
                    return;
                }
            }
            _ => drop(self.cache.retain_apps(policy_of)),
        }
        *apps = Some(state.apps.iter().map(|(name, app)| (name.clone(), policy(app))).collect());
        self.cache.serve_from_disk();
    }
}

/// Blocks.
fn open(cache: &Cache, config: DiskConfig) -> PurgePosition {
    let path = config.directory.clone();
    if config.max_bytes == Some(0) {
        if let Err(error) = std::fs::remove_dir_all(&path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %path.display(), "cannot delete the disabled disk cache");
        }
        return PurgePosition::default();
    }
    cache.open_disk(config).unwrap_or_else(|error| {
        tracing::warn!(
            %error, path = %path.display(),
            "cannot open the disk cache; responses are cached only in memory until the next start"
        );
        PurgePosition::default()
    })
}
