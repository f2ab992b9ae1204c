//! What `ctl deploy` needs to know before it uploads an image.

use std::collections::BTreeSet;

use rung_control_plane::State;
use rung_host::Host;
use rung_proto::Digest;

/// The default of `[image] container`. A deployed app keeps its mode.
pub fn container_default(state: &State, app: &str) -> bool {
    let current = state.apps.get(app).and_then(|app| app.releases.get(&app.current?));
    current.is_none_or(|release| release.manifest.container().is_some())
}

/// Returns the layers that need no upload. Like uploaded ones, they have been verified and
/// replicated, and are not collected before the deploy refers to them.
pub async fn reuse(host: &Host, state: &State, app: &str, layers: BTreeSet<Digest>) -> Vec<Digest> {
    let retained: Vec<_> = state.apps.get(app).map_or_else(Vec::new, |app| {
        app.releases.values().flat_map(|release| release.digests()).collect()
    });
    let (leader, mut stored) = (host.control.leadership().leader, Vec::new());
    for layer in layers {
        if retained.contains(&layer) && host.bundles.fetch(layer).await.is_err() {
            continue;
        }
        let store = host.bundles.store();
        let renewed = tokio::task::spawn_blocking(move || store.renew(layer)).await;
        if matches!(renewed, Ok(Ok(()))) && host.bundles.replicate(layer, leader).await.is_ok() {
            stored.push(layer);
        }
    }
    stored
}
